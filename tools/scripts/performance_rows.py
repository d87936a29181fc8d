"""Which of the benchmarks' results docs/reference/performance.md shows, and under which labels."""

from typing import NamedTuple


class Row(NamedTuple):
    """One figure of a result in `tools/benchmarks/results`, perhaps beside that of a peer."""

    label: str
    case: str
    column: str
    peer: str = ""
    peer_case: str = ""
    """The case of the peer's figure, if that differs from `case`."""
    peer_column: str = ""
    """The column of the peer's figure, if that differs from `column`."""


class Source(NamedTuple):
    """The rows that come from one result, and the module of `benchmarks` that measures it."""

    result: str
    module: str
    rows: list[Row]


def _delivery(label: str, load: str, system: str, peer: str) -> Row:
    return Row(f"{label}: CPU per delivery (µs)", f"{load}: {system}", "cpu_us", peer, f"{load}: {peer.lower()}")


def _beside(peer: str, column: str, peer_column: str, cases: dict[str, str]) -> list[Row]:
    return [Row(label, case, column, peer, peer_column=peer_column) for label, case in cases.items()]


INTERFACES = {
    "nats_us": "NATS (µs)",
    "bus": "`Bus`",
    "sync_bus": "`SyncBus`",
    "group": "`Group`",
    "sync_group": "`SyncGroup`",
    "node": "`causalcast node`",
    "redis": "redis-py",
    "pyzmq": "pyzmq",
}
"""The columns of `breadth` and their headings."""
MEASURED_WITH_LATENCY = {"100 B", "10 kB", "100 B, 200 a second"}
"""The cases of `breadth` that the page omits, because its table of `latency` has the same loads."""

LATENCY_LOADS = {"100 B": "Bursts of 100 B", "10 kB": "Bursts of 10 kB", "200 a second": "100 B, 200 per second"}
LATENCY_SYSTEMS = {
    "bus": "`Bus`",
    "sync_bus": "`SyncBus`",
    "zenoh": "Zenoh",
    "nats_core": "nats-core",
    "nats": "nats-py",
    "redis": "redis-py",
}
LATENCY_FIGURES = {
    "cpu_us": "CPU (µs)",
    "per_second": "Deliveries/s",
    "median_us": "Median latency (µs)",
    "p99_us": "99th percentile (µs)",
}
"""The loads, systems and columns of `latency`, and their labels."""
README_REQUESTS = {
    "Requests of 100 B, one at a time": "2 members, 100 B, sequential",
    "Requests of 100 B, 64 in flight": "2 members, 100 B, 64 in flight",
}
"""The cases of `requests` that follow these loads in the README, by their labels."""
SIZES = ("1 kB", "10 kB", "100 kB", "1 MB")
"""The payloads of `latency_sizes` and `store_values`."""

DEMONSTRATION = {
    "verdict": "Verdict",
    "replies_early": "Replies seen too early",
    "median_ms": "Median latency (ms)",
    "redundancy": "Redundancy",
    "metadata_bytes": "Metadata (bytes)",
}
"""The columns of `demo` and their headings."""

FIVE_PROTOCOLS = {
    "TCB": "tcb-dynamic",
    "PC-broadcast": "pc",
    "CPTCast": "cptcast",
    "VCube-PS": "vcube-ps",
    "LoCaMu": "locamu",
}
FLOOD = "flooding, 10,000 nodes, 20 messages: "
KEYSTROKE = "text, typing, 1 a batch: "

# fmt: off
PROTOCOLS = [
    Source("peers_mesh", "bench_peers", [
        _delivery("TCB, bursts", "bursts", "tcb-dynamic", "NATS"),
        _delivery("TCB with a journal, bursts", "bursts", "tcb-dynamic, journal", "NATS"),
        _delivery("TCB, 20 messages/s", "20 a second", "tcb-dynamic", "NATS"),
        _delivery("TCB with a journal, 20 messages/s", "20 a second", "tcb-dynamic, journal", "NATS"),
    ]),
    Source("peers_overlays", "bench_peers", [
        _delivery("PC-broadcast, bursts", "settled, bursts", "pc", "memberlist"),
        _delivery("PC-broadcast, 20 messages/s", "settled, 20 a second", "pc", "memberlist"),
        _delivery("CPTCast, bursts", "settled, bursts", "cptcast", "memberlist"),
        _delivery("CPTCast, 20 messages/s", "settled, 20 a second", "cptcast", "memberlist"),
    ]),
    Source("peers_topics", "bench_peers", [
        _delivery("VCube-PS, bursts", "bursts", "vcube-ps", "NATS"),
        _delivery("VCube-PS, 20 messages/s", "20 a second", "vcube-ps", "NATS"),
        _delivery("LoCaMu, bursts", "bursts", "locamu", "NATS"),
        _delivery("LoCaMu, 20 messages/s", "20 a second", "locamu", "NATS"),
    ]),
    Source("groups", "bench_groups", [
        Row(f"{title}, 50 members: messages/s in bursts", f"50 members, {stack}", "messages_a_second")
        for title, stack in FIVE_PROTOCOLS.items()
    ]),
    Source("hub", "bench_hub", [
        Row("LoCaMu hub, 500 children that each send every 5 s: CPU per message (µs)",
            "locamu, 500 sites, each sends up every 5 s", "hub_us_a_message"),
    ]),
    Source("absence", "bench_absence", [
        Row("TCB with journals, catching up on 500,000 messages (s)",
            "500,000 messages of 100 bytes, journals", "catching_up_s"),
    ]),
    Source("join", "bench_join", [
        Row("TCB with journals, joining with 1 GiB of state (s)", "1,024 MiB in 1,048,576 rows, journals", "joining_s"),
    ]),
]

REQUESTS = [
    Source("requests", "bench_requests", [
        Row(f"`{interface}`, {case}", f"{case}: {interface}", "cpu_us", "nats-py", f"{case}: nats-py")
        for interface, case in (
            ("Bus", "2 members, 100 B, sequential"),
            ("Bus", "32 members, 100 B, sequential"),
            ("Bus", "2 members, 100 B, 64 in flight"),
            ("Bus", "32 members, 100 B, 64 in flight"),
            ("Bus", "2 members, 500 kB, sequential"),
            ("SyncBus", "2 members, 100 B, sequential"),
            ("SyncBus", "2 members, 100 B, 64 in flight"),
        )
    ]),
]

CHANNEL_LAYER = [
    Source("bus_channels", "bench_bus", _beside("channels_redis", "layer_us", "channels_redis_us", {
        "3 workers, a burst to 3 consumers": "3 consumers",
        "3 workers, a burst to 300 consumers": "300 consumers",
    })),
    Source("bus_workers", "bench_bus", _beside("channels_redis", "layer_us", "channels_redis_us", {
        "12 workers, to a channel of the same worker": "to a channel of the same worker",
        "12 workers, to a group at all workers": "to a group at all workers",
        "12 workers, to one other worker": "to one other worker",
        "12 workers, from a background task to one worker": "from a task, to a group at one worker",
    })),
]

MQTT = [
    Source("mqtt", "bench_mqtt", [
        Row("QoS 1 in bursts: broker's CPU per delivery (µs)", "causalcast", "broker_us", "Mosquitto", "Mosquitto"),
        Row("Messages lost of 2,000 when the hub is killed", "causalcast", "lost_at_a_kill", "Mosquitto", "Mosquitto"),
    ]),
    Source("mqtt_disk", "bench_mqtt", _beside("Mosquitto", "mqtt_node", "mosquitto", {
        "Five local messages/s: disk writes (MB/day)": "the readings stay at the site (MB a day)",
        "Five messages/s to the hub: disk writes (MB/day)": "they go to the hub (MB a day)",
    })),
    Source("mqtt_homes", "bench_mqtt", _beside("Mosquitto", "line_bytes", "mosquitto_line_bytes", {
        "2 sites with prefixes: bytes per message on a site's link": "2 homes",
        "50 sites with prefixes: bytes per message on a site's link": "50 homes",
    }) + _beside("Mosquitto", "hub_us", "mosquitto_hub_us", {
        "50 sites with prefixes: hub's CPU per message (µs)": "50 homes",
    })),
]

DATA_TYPES = [
    Source("datatypes", "bench_datatypes", [
        Row("A keystroke: CPU at the writer (µs)", KEYSTROKE + "causalcast", "writer_us",
            "pycrdt", KEYSTROKE + "pycrdt"),
        Row("A keystroke: CPU at another member (µs)", KEYSTROKE + "causalcast", "other_member_us",
            "pycrdt", KEYSTROKE + "pycrdt"),
        Row("Bytes left after 20,000 keys are set and deleted", "20,000 set and delete: causalcast", "bytes_left",
            "pycrdt", "20,000 set and delete: pycrdt"),
    ]),
    Source("editing_trace", "editing_trace", _beside("pycrdt", "causalcast_s", "pycrdt_s", {
        "259,778 recorded edits, one per batch (s)": "259,778 edits, 1 a batch",
    })),
    Source("blocking", "bench_blocking", _beside("redis-py", "call_us", "redis_us", {
        "`SyncReplica`, reading a field: CPU (µs)": "read a field",
        "`SyncReplica`, an increment: CPU (µs)": "increment in a map",
    })),
    Source("large_map", "large_map", [
        Row("Filling a map with 1,000,000 entries: longest pause (ms)",
            "1,000,000 entries written, 200 a batch", "longest_step_ms"),
    ]),
]

FOLLOWERS = [
    Source("followers", "bench_followers", [
        Row("1,000 idle followers: member's CPU (% of a core)", "1,000 followers, 0 writes a second", "core_%"),
        Row("1,000 followers, 100 writes/s: member's CPU (% of a core)",
            "1,000 followers, 100 writes a second", "core_%"),
    ]),
]

STORE = [
    Source("store", "bench_store", _beside("Redis", "store_us", "redis_us", {
        "`GET`: CPU (µs)": "GET, pipeline 1",
        "`SET`: CPU (µs)": "SET, pipeline 1",
        "`SET` in pipelines of 16: CPU (µs)": "SET, pipeline 16",
        "`LPUSH`: CPU (µs)": "LPUSH, pipeline 1",
        "`PFADD` to small keys in pipelines of 16: CPU (µs)": "PFADD to small keys, pipeline 16",
        "A rate limiter's script: CPU (µs)": "a rate limiter's script, pipeline 1",
        "A BullMQ job: CPU (µs)": "a BullMQ job, pipeline 1",
    })),
    Source("store", "bench_store", [Row("`SET`: CPU at each other site (µs)", "SET, pipeline 1", "other_site_us")]),
    Source("store_values", "bench_store", _beside("Redis", "store_us", "redis_us", {
        f"`SET` of {size}: CPU (µs)": f"SET of {size}, pipeline 1" for size in SIZES
    })),
    Source("store_durable", "bench_store", _beside("Redis", "store_us", "redis_us", {
        "Durable `SET`: CPU (µs)": "SET, pipeline 1",
    })),
    Source("store_memory", "bench_store", _beside("Redis", "store_bytes", "redis_bytes", {
        "Memory per string of 100 bytes (bytes)": "100,000 strings of 100 bytes",
    }) + _beside("Redis", "store_restart_s", "redis_restart_s", {
        "Restart with 100,000 strings: CPU (s)": "100,000 strings of 100 bytes",
        "Restart with a list of 1,000,000 elements: CPU (s)": "1,000,000 elements of one list",
    })),
    Source("wait", "bench_wait", _beside("Redis", "store_ms", "redis_ms", {
        "Durable `SET` with `WAIT 1`: latency (ms)": "one client",
    })),
    Source("homes", "bench_homes", [
        Row("A write through a leader at another site: latency (ms)",
            "a write at another site, every-message", "median_ms"),
    ]),
    Source("backup", "bench_backup", [
        Row("`SAVE` of 1,000,000 keys: CPU (s)", "1,000,000 keys, a fifth of them hashes", "cpu_s"),
    ]),
]

LONG_LINKS = [
    Source("wide_area", "bench_wide_area", _beside("Redis", "wall_s", "redis_seconds", {
        "Joining with 50 MB (s)": "50 MB, join",
        "Replicating 50 MB (s)": "50 MB, live",
        "Catching up on 50 MB (s)": "50 MB, catch-up",
    })),
    Source("wide_area_bytes", "bench_wide_area", _beside("Redis", "bytes", "bytes_of_redis", {
        "An idle second (bytes on all links)": "an idle second",
        "One `SET` (bytes on all links)": "a single SET",
    })),
]

AUDIT = [
    Source("audit_sizes", "bench_audit", [
        Row("10 million events without Spark: CPU (s)", "10 M events, 10 processes", "local_cpu_seconds"),
        Row("10 million events on Spark: CPU (s)", "10 M events, 10 processes", "spark_cpu_seconds"),
    ]),
    Source("raw_logs", "bench_logs", [
        Row(f"A million lines of {what}: CPU (s)", case, "audit_cpu_s", peer, peer_column="peer_cpu_s")
        for what, peer, case in (
            ("text", "Polars", "text, beside Polars"),
            ("JSON", "DuckDB", "JSON, beside DuckDB"),
            ("JSON on Spark", "PySpark", "JSON on Spark, beside a PySpark job"),
        )
    ]),
]

SIMULATION = [
    Source("simulate", "bench_simulate", [
        Row("Flooding 10,000 nodes: CPU (s)", FLOOD + "causalcast", "cpu_seconds", "SimPy", FLOOD + "simpy"),
        Row("TCB with 128 members: events per CPU second",
            "tcb, 128 members, 2 broadcasts each", "events_per_cpu_second"),
    ]),
]
# fmt: on

COMPONENTS = {
    "protocols": PROTOCOLS,
    "requests": REQUESTS,
    "the channel layer": CHANNEL_LAYER,
    "MQTT": MQTT,
    "data types": DATA_TYPES,
    "followers": FOLLOWERS,
    "the store": STORE,
    "long links": LONG_LINKS,
    "the audit": AUDIT,
    "simulation": SIMULATION,
}
"""The page's mark for each table says `the results of` and one of these names."""
