"""Fewer deliveries never turn a loss into a pass, and a pass says what it has not judged."""

import json
import tomllib

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from causalcast.audit import InputUnusable
from causalcast.audit.mapping.guess.sample import MOST_RECORDS
from causalcast.audit.queues import seen_groups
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
    "fallback": ("{pod}.log", {"patterns": QUEUE, "fields": {"group": ["of-{consumer}", "$service"]}}),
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


@pytest.mark.sampled(2)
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


@pytest.mark.sampled(4)
@pytest.mark.parametrize("has_banner", [True, False])
@pytest.mark.parametrize("form", FORMS)
def test_whole_logs_pass_also_with_idle_pods_of_a_queue(tmp_path, form, has_banner):
    idle = {"mail-2": []} if form in QUEUES else {}
    assert audited(tmp_path, form, {"billing-1": ALL, "mail-1": ALL} | idle, has_banner=has_banner).verdict == "pass"


@pytest.mark.sampled(2)
@pytest.mark.parametrize("form", QUEUES)
def test_an_idle_publisher_is_no_group(tmp_path, form):
    assert audited(tmp_path, form, {"api-2": [], "mail-1": ALL}).verdict == "pass"


def test_a_log_of_which_the_mapping_makes_no_group_is_only_named(tmp_path):
    result = audited(tmp_path, "field of events", {"billing-1": ALL, "rabbitmq-1": []})
    assert (result.verdict, result.queue.silent_logs) == ("pass", ("rabbitmq-1",))


@pytest.mark.sampled(3)
@pytest.mark.parametrize("text", ["", "2026-03-02 09:00:00 ERROR Connection refused\n"])
@pytest.mark.parametrize("name", ["orders-s3.log", "orders-2.log", "mail-b.log", "mail2.log"])
def test_a_group_of_the_mapping_counts_whatever_its_name(tmp_path, name, text):
    mapping = {"patterns": QUEUE, "fields": {"group": "$file"}, "options": {"grace": 0}}
    for log, word in ("orders.log", "Sent"), ("mail.log", "Got"):
        (tmp_path / log).write_text("".join(f"2026-03-02 09:00:1{n} INFO {word} m{n}\n" for n in ALL))
    (tmp_path / "README").write_text("The logs of Monday.\n")
    assert run_audit(tmp_path, mapping=mapping).verdict == "pass"
    (tmp_path / name).write_text(text)
    result = run_audit(tmp_path, mapping=mapping)
    assert result.verdict == "inconclusive"
    assert name.removesuffix(".log") in result.doubts[0]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("ending", [".log", ""])
@pytest.mark.parametrize("group", ["$file", "$service", "$folder"])
def test_a_stray_file_changes_no_verdict_and_a_dead_log_counts_also_without_an_ending(tmp_path, ending, group):
    mapping = {"patterns": QUEUE, "fields": {"group": group}, "options": {"grace": 0}}

    def write(path, text):
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_text(text)

    for name, word in ("orders", "Sent"), ("mail", "Got"):
        write(f"{name}/{name}{ending}", "".join(f"2026-03-02 09:00:1{n} INFO {word} m{n}\n" for n in ALL))
    for name in "DONE", "Makefile", *(["done"] if ending else []):
        write(name, "")
    for name in "NOTES", *(["notes"] if ending else []):
        write(name, "Monday's alert\n09:00:05 the pager went off\n")
    result = run_audit(tmp_path, mapping=mapping)
    assert (result.verdict, result.queue.silent_logs) == ("pass", ())
    for text in "", "Connection refused\n":
        write(f"archive/archive{ending}", text)
        assert "archive" in run_audit(tmp_path, mapping=mapping).doubts[0]


def write_orders(folder, readers, *, names_topics, dead=()):
    """Write the logs of a publisher and of `readers`, which gives the topics of each group."""
    folder.mkdir()
    topics = ["orders", "refunds"] if names_topics else ["orders"]
    orders = [(n, topics[n % len(topics)]) for n in range(120)]

    def line(n, milliseconds, text, topic, *, is_publisher=False):
        named = f" topic={topic}" * (names_topics == "both" or (names_topics == "publisher" and is_publisher))
        return f"2026-03-02 09:{n // 60:02}:{n % 60:02},{milliseconds} INFO {text} message order-{1000 + n}{named}\n"

    (folder / "api.log").write_text("".join(line(n, 100, "Sent", topic, is_publisher=True) for n, topic in orders))
    for group, own in readers.items():
        lines = [line(n, 200, f"group={group} Processed", topic) for n, topic in orders if topic in own]
        (folder / f"{group}.log").write_text("ERROR Connection refused\n" if group in dead else "".join(lines))
    return folder


@pytest.mark.sampled(1)
@pytest.mark.parametrize("names_topics", [None, "both", "publisher"])
def test_a_saved_proposal_notices_a_dead_group(tmp_path, names_topics):
    readers = {"billing": {"orders", "refunds"}, "mail": {"orders"}}
    healthy = write_orders(tmp_path / "healthy", readers, names_topics=names_topics)
    later = write_orders(tmp_path / "later", readers, names_topics=names_topics, dead={"mail"})
    with pytest.raises(InputUnusable) as refusal:
        run_audit(healthy)
    guessed = run_audit(healthy, mapping="guess")
    assert (guessed.verdict, guessed.guess.mapping) == ("pass", refusal.value.offer)
    saved = tomllib.loads(guessed.guess.mapping)

    both = ["billing", "mail"]
    assert saved["promise"]["groups"] == ({"orders": both, "refunds": "billing"} if names_topics else both)
    assert run_audit(healthy, mapping=saved).verdict == "pass"
    assert run_audit(later, mapping=saved).verdict == "inconclusive"
    assert run_audit(later, mapping=saved, grace=0).verdict == "fail"


def test_a_proposal_lists_a_group_beyond_its_sample_or_says_that_it_cannot(tmp_path, monkeypatch):
    logs = write_orders(tmp_path / "logs", {"billing": {"orders"}, "mail": {"orders"}}, names_topics=None)
    with (logs / "mail.log").open("a") as log:
        log.write("2026-03-02 09:02:00,000 DEBUG Waiting\n" * MOST_RECORDS)
        log.write("2026-03-02 09:02:01,000 INFO group=late Processed message order-1119\n")

    def promise():
        with pytest.raises(InputUnusable) as refusal:
            run_audit(logs)
        return tomllib.loads(refusal.value.offer)["promise"].get("groups"), "name them all" in refusal.value.offer

    assert promise() == (["billing", "late", "mail"], False)
    monkeypatch.setattr(seen_groups, "MOST_BYTES", 1000)
    assert promise() == (None, True)


@pytest.mark.sampled(1)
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
    assert 'Not judged: order, because none is guaranteed: set order to "key", "partition" or "topic"' in said
    assert "Checking the order" not in said


@pytest.mark.parametrize("consumers", [["billing"], ["billing", "mail"]])
def test_a_guess_passes_beside_logs_without_events_and_names_them_in_its_verdict(tmp_path, capsys, consumers):
    for name, word, milliseconds in ("api", "Sent", 100), *((each, "Processed", 200) for each in consumers):
        lines = [f"2026-03-02 09:00:{n:02},{milliseconds} INFO {word} message order-{1000 + n}\n" for n in range(60)]
        for pod in range(2):
            (tmp_path / f"{name}-{pod}.log").write_text("".join(lines[pod::2]))
    (tmp_path / "rabbitmq.log").write_text("2026-03-02 09:00:00,000 INFO Starting\n")
    (tmp_path / "error.log").touch()
    assert run_command(["audit", str(tmp_path), "--engine", "local", "--guess", "--grace", "0"]) == 0
    verdicts = [line for line in capsys.readouterr().out.splitlines() if line.lower().startswith("pass:")]
    assert [line.rpartition(". ")[2] for line in verdicts] == ["Logs without events: error, rabbitmq."] * 2


@pytest.mark.sampled(6)
@pytest.mark.parametrize("consumers", [["billing"], ["billing", "archive"]])
@pytest.mark.parametrize(
    ("silent", "verdict"),
    [
        *((name, "inconclusive") for name in ("mail", "mail-7d9f8c6b5-x2x4z", "kafka-consumer", "api-mail")),
        *((name, "pass") for name in ("billing-2", "billing-error", "api-1", "redis-server", "shop-kafka-0")),
    ],
)
def test_a_guess_does_not_pass_beside_the_log_of_a_dead_group(tmp_path, consumers, silent, verdict):
    logs = write_orders(tmp_path / "logs", {name: {"orders"} for name in consumers}, names_topics=None)
    (logs / f"{silent}.log").write_text("2026-03-02 09:00:00,000 ERROR Connection refused\n")
    assert run_audit(logs, mapping="guess").verdict == verdict
