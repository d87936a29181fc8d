"""Results of audits for the report to show."""

from causalcast.audit.report import (
    MEANINGS,
)
from causalcast.audit.result import (
    AuditResult,
    Distribution,
    Finding,
    PictureEvent,
    ProcessSummary,
    Quarantined,
    SpaceTime,
    TimeSeries,
    Transport,
)

HOSTILE = "</script><script>alert(1)</script><img src=x onerror=alert(2)>\x1b[31m\u202egnp\x00\ud800&\"' [bold]"
OVERTAKEN = SpaceTime(
    ("paris", "london"),
    (
        PictureEvent("paris", 1, 0, "broadcast", "paris:1", "cause"),
        PictureEvent("paris", 2, 1, "broadcast", "paris:2", "message"),
        PictureEvent("london", 1, 2, "deliver", "paris:2", "message"),
        PictureEvent("london", 2, 3, "deliver", "paris:1", "cause"),
    ),
    ((0, 3), (1, 2)),
)
ROOT = Finding(
    "P3",
    "causal-order",
    "london",
    "paris:2",
    "paris:1",
    "london delivered paris:2 before paris:1",
    True,
    OVERTAKEN,
    culprit="paris:1",
    explains=1_232,
)
DERIVED = Finding(
    "P3",
    "causal-order",
    "london",
    "paris:3",
    "paris:1",
    "london delivered paris:3 before paris:1",
    False,
    culprit="paris:1",
)
ORPHAN = Finding(
    "P3",
    "fifo-order",
    "tokyo",
    "rome:5",
    "rome:4",
    "tokyo delivered rome:5 before rome:4",
    False,
    culprit="rome:4",
)
TWICE = Finding("P1", "duplicate", "paris", "london:9", None, "paris delivered london:9 twice", culprit="london:9")
TIMELINE = TimeSeries(
    0,
    10**9,
    {
        "latency_p50_ms": (3.0, None, 4.0, *(3.5,) * 57),
        "latency_p99_ms": (9.0, None, 12.5, *(10.0,) * 57),
        "members": (*(2.0,) * 30, *(3.0,) * 30),
        "redundancy": (0.25,) * 60,
    },
    ("mars",),
)
PASS = AuditResult(
    "pass",
    45_600,
    (ProcessSummary("paris", 9_000, 800, 3_200, 790, "member"), ProcessSummary("rome", 10, 1, 2, 0, "crashed")),
    4_000,
    16_000,
    0,
    {},
    (),
    latency=Distribution("ms", 16_000, 4.12, 3.3, 8.25, 21.7, 2_034.1),
    payload_bytes=Distribution("B", 4_000, 64, 64, 64, 64, 64),
    overhead_bytes=Distribution("B", 4_000, 31.4, 29, 41, 48, 77),
    notes=("rome crashed after event 10",),
    sources=("trace/paris.jsonl",),
    timeline=TIMELINE,
    transport=Transport(20_000, 20_000, 4_000, 0.25, Distribution("ms", 16_000, 0.5, 0.4, 0.9, 1.5, 2.0)),
)
FAIL = AuditResult(
    "fail",
    45_600,
    tuple(ProcessSummary(name, 100, 10, 80, 10, "member") for name in ("paris", "london", "tokyo")),
    4_000,
    16_000,
    1,
    {"causal-order": 1_233, "duplicate": 1, "fifo-order": 1},
    (ROOT, TWICE, DERIVED, ORPHAN),
    (Quarantined("trace/rome.jsonl", 17, "not JSON", '{"process": "ro'),),
    roots={"causal-order": 1, "duplicate": 1},
    suspects=(("london", 1), ("paris", 1)),
)


def large(processes: int) -> AuditResult:
    return AuditResult(
        "fail",
        100_000_000,
        tuple(
            ProcessSummary(f"node-{i:04}", 50_000, 50, 49_000, 50, "member" if i % 97 else "absent")
            for i in range(processes)
        ),
        100_000,
        99_000_000,
        1_000_000,
        dict.fromkeys(MEANINGS, 1_000_000),
        tuple(
            Finding("P3", kind, f"node-{i:04}", f"node-{i:04}:7", None, f"{kind} {i}", i < 25, OVERTAKEN)
            for kind in MEANINGS
            for i in range(50)
        ),
        tuple(Quarantined("trace.jsonl", line, "not JSON", "x" * 100_000) for line in range(1_000)),
        roots=dict.fromkeys(MEANINGS, 1_000_000),
        suspects=tuple((f"node-{i:04}", 100_000) for i in range(10)),
        timeline=TIMELINE,
    )


def hostile() -> AuditResult:
    picture = SpaceTime((HOSTILE,), (PictureEvent(HOSTILE, 1, 0, HOSTILE, f"{HOSTILE}:1", "message"),), ())
    return AuditResult(
        "fail",
        1,
        (ProcessSummary(HOSTILE, 1, 1, 1, 1, HOSTILE),),
        1,
        1,
        1,
        {"causal-order": 1, HOSTILE: 2},
        (Finding(HOSTILE, "causal-order", HOSTILE, HOSTILE, HOSTILE, HOSTILE, True, picture),),
        (Quarantined(HOSTILE, 1, HOSTILE, HOSTILE),),
        notes=(HOSTILE,),
        sources=(HOSTILE,),
    )


RESULTS = {"pass": PASS, "fail": FAIL, "large": large(2_000), "hostile": hostile()}
