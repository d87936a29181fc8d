"""Fewer deliveries never turn a loss into a pass, and a pass says what it has not judged."""

import json

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from causalcast.audit import InputUnusable
from tests.audit.internals import run_command
from tests.audit.local import run_audit
from tests.effort import examples

ALL = range(6)
QUEUE = {"published": "Sent {id}", "acknowledged": "Got {id}"}
BROADCAST = {"broadcast": "Sent {id}", "deliver": "Got {id}"}
FORMS = {
    "service": ("{pod}.log", {"patterns": QUEUE, "fields": {"group": "$service"}}),
    "folder": (
        "{service}/{number}.log",
        {"patterns": QUEUE, "fields": {"process": "{$folder}/{$file}", "group": "$folder"}},
    ),
    "field of events": ("{pod}.log", {"patterns": QUEUE, "fields": {"group": "consumer"}}),
    "one file": ("all.log", {"patterns": QUEUE, "fields": {"process": "pod", "group": "app"}}),
    "broadcast": ("{pod}.log", {"patterns": BROADCAST}),
}
QUEUES = [name for name in FORMS if name != "broadcast"]


def audited(folder, form, got, *, has_banner=True, **promise):
    """Audit a publisher of `ALL`, and pods that each `got` some messages."""
    pattern, mapping = FORMS[form]
    for pod, numbers in ({"api-1": ALL} | got).items():
        service, number = pod.split("-")
        word = "Sent" if service == "api" else "Got"
        lines = [{"time": "2026-03-02T09:00:00Z", "msg": "Starting"}] * (has_banner or form == "one file")
        lines += [{"time": f"2026-03-02T09:00:1{n}Z", "msg": f"{word} m{n}", "consumer": service} for n in numbers]
        path = folder / pattern.format(pod=pod, service=service, number=number)
        path.parent.mkdir(exist_ok=True)
        with path.open("a") as file:
            file.writelines(json.dumps(line | {"pod": pod, "app": service}) + "\n" for line in lines)
    options = {"members_throughout": True} if form == "broadcast" else {"grace": 0}
    return run_audit(folder, mapping=mapping | {"options": options} | ({"promise": promise} if promise else {}))


@pytest.mark.parametrize("form", FORMS)
@given(st.permutations(ALL), st.integers(0, len(ALL) - 1), st.sets(st.sampled_from(ALL)), st.booleans())
@example(ALL, 1, set(), True)
@example(ALL, 1, set(), False)
@settings(max_examples=examples(gate=2, full=30), deadline=None)
def test_removing_deliveries_from_logs_with_a_loss_never_gives_a_pass(
    tmp_path_factory, form, order, kept, also_lost, has_banner
):
    for number in {kept, 0}:
        got = {"billing-1": [n for n in ALL if n not in also_lost], "mail-1": sorted(order[:number])}
        try:
            assert audited(tmp_path_factory.mktemp("logs"), form, got, has_banner=has_banner).verdict != "pass"
        except InputUnusable:
            assert not any(got.values())


@pytest.mark.parametrize("has_banner", [True, False])
@pytest.mark.parametrize("form", FORMS)
def test_whole_logs_pass_also_with_idle_pods_of_a_queue(tmp_path, form, has_banner):
    idle = {"mail-2": []} if form in QUEUES else {}
    assert audited(tmp_path, form, {"billing-1": ALL, "mail-1": ALL} | idle, has_banner=has_banner).verdict == "pass"


def test_an_idle_publisher_is_no_group(tmp_path):
    assert audited(tmp_path, "service", {"api-2": [], "mail-1": ALL}).verdict == "pass"


@pytest.mark.parametrize(
    ("promise", "verdict"),
    [({}, "inconclusive"), ({"groups": ["billing"]}, "pass"), ({"groups": ["billing", "mail"]}, "fail")],
)
def test_a_list_of_groups_settles_the_doubt(tmp_path, promise, verdict):
    result = audited(tmp_path, "service", {"billing-1": ALL, "mail-1": []}, **promise)
    assert result.verdict == verdict
    assert any(each.startswith("mail logged no event") for each in result.doubts) == (not promise)


def test_a_guess_that_passes_disorder_says_how_to_have_order_judged(tmp_path, capsys):
    for name, word, minute, numbers in ("api", "Sent", 10, range(60)), ("worker", "Processed", 11, range(59, -1, -1)):
        lines = [
            f"2026-03-02 09:{minute}:{second:02},000 INFO {word} message order-{1000 + n}\n"
            for second, n in enumerate(numbers)
        ]
        (tmp_path / f"{name}.log").write_text("".join(lines))
    assert run_command(["audit", str(tmp_path), "--engine", "local", "--guess", "--grace", "0"]) == 0
    said = " ".join("".join(capsys.readouterr()).split())
    assert 'Not judged: order, since none is promised: set order to "key", "partition" or "topic"' in said
    assert "Checking the order" not in said


@pytest.mark.parametrize(("silent", "status"), [("mail-1", 4), ("billing-2", 0)])
def test_a_guess_of_one_group_passes_only_if_the_silent_log_is_a_replicas(tmp_path, silent, status):
    for name, word, milliseconds in ("api", "Sent", 100), ("billing-1", "Processed", 200):
        lines = [f"2026-03-02 09:00:{n:02},{milliseconds} INFO {word} message order-{1000 + n}\n" for n in range(60)]
        (tmp_path / f"{name}.log").write_text("".join(lines))
    (tmp_path / f"{silent}.log").write_text("2026-03-02 09:00:00,000 INFO Starting\n")
    assert run_command(["audit", str(tmp_path), "--engine", "local", "--guess", "--grace", "0"]) == status
