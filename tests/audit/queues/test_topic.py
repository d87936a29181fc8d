"""The topic may explain a gap, and never hides one. The logs' times bound what is read of it."""

import random

import pytest
import trustme

from causalcast.audit import InputUnusable
from causalcast.audit.kafka_settings import for_java, for_librdkafka
from causalcast.audit.queues import stages, topic
from tests.audit.local import run_audit
from tests.audit.queues.fake_broker import FakeTopic
from tests.audit.queues.runs import START, mapping, story
from tests.effort import examples

MAPPING = mapping({"partition": "partition", "offset": "offset"}, grace=None, tolerance=1)
del MAPPING["events"]["published"]


def logs_of(offsets, takes=lambda _: 0.1, *, has_receipts: bool = False) -> list[dict]:
    """Return the lines about records that were published one a second."""
    steps = [(n + 0.1 + takes(n), "acknowledged", n) for n in offsets]
    steps += [(n + 0.1, "received", n) for n in offsets if has_receipts]
    return story(*(f"{at} billing-a {event} m{n} partition=0 offset={n}" for at, event, n in sorted(steps)))


def records(number: int, late: int = 0) -> dict[int, int]:
    return {n: START + 1000 * (n + late) for n in range(number)}


@pytest.fixture
def audit(monkeypatch):
    def with_topic(logs: list[dict], fake: FakeTopic, **options):
        monkeypatch.setattr(topic, "connected", fake.connected)
        return run_audit(logs, topic="kafka://unused:1/orders", group="billing", **{"mapping": MAPPING} | options)

    return with_topic


@pytest.mark.parametrize("seed", range(examples(gate=2, full=200)))
def test_a_gap_that_fails_alone_fails_with_its_records_whatever_the_brokers_state(audit, seed: int) -> None:
    chance = random.Random(seed)
    first = chance.randrange(10, 190)
    handled = [n for n in range(200) if not first <= n < first + chance.choice([1, 5])]
    slowest = chance.choice([0, 3])
    logs = logs_of(handled, lambda _: chance.uniform(0, slowest), has_receipts=chance.random() < 0.5)
    fake = FakeTopic(
        records(chance.choice([200, 400]), late=chance.choice([0, 0, -500, 500])),
        committed=chance.choice([-1, 0, first, 200]),
        open_at=chance.choice([None, 5, first]),
    )
    grace = chance.choice([None, 0, 5])

    alone = run_audit(logs, mapping=MAPPING, grace=grace)
    with_topic = audit(logs, fake, grace=grace)

    if alone.verdict == "fail":
        assert with_topic.verdict == "fail"
        assert with_topic.counts.get("lost", 0) >= alone.counts.get("lost", 0)


def test_markers_and_aborted_records_explain_their_gaps(audit) -> None:
    fake = FakeTopic({n: time for n, time in records(100).items() if n % 10 != 5}, 100, aborted={20, 21})

    assert audit(logs_of(fake.times.keys() - fake.aborted), fake).verdict == "pass"


@pytest.mark.sampled(1)
@pytest.mark.parametrize("committed", [195, 200])
def test_what_a_parallel_consumer_has_under_way_at_the_end_is_not_lost(audit, committed: int) -> None:
    logs = logs_of(range(200), lambda n: 8 if n % 5 == 0 else 0.1, has_receipts=True)

    result = audit([each for each in logs if each["time"] < START + 200_000], FakeTopic(records(200), committed))

    assert (result.verdict, result.queue.groups[0].not_judged) == ("pass", 1)


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("fake", "doubt"),
    [
        (FakeTopic(records(100), -1), "the broker has no commit of it"),
        (FakeTopic(records(100), 10), "it was rewound"),
        (FakeTopic(records(100, late=500), 100), "the topic was recreated, or the clocks differ"),
    ],
)
def test_logs_that_the_broker_contradicts_get_no_pass(audit, fake: FakeTopic, doubt: str) -> None:
    result = audit(logs_of(range(100)), fake)

    assert result.verdict == "inconclusive"
    assert doubt in result.doubts[0]


def test_a_record_that_was_begun_long_ago_is_not_just_waiting(audit) -> None:
    logs = logs_of(range(50), has_receipts=True)[:-1] + story("90 billing-a subscribed -")

    assert audit(logs, FakeTopic(records(50), 49)).verdict == "inconclusive"


@pytest.mark.sampled(1)
@pytest.mark.parametrize("unstored", [0, 1])
def test_the_topic_does_not_hide_what_never_reached_it(audit, unstored: int) -> None:
    sent = story(*(f"{n} api published m{n}" for n in range(100)), *["50 api published gone"] * unstored)
    logs = sorted(sent + logs_of(range(95)), key=lambda each: each["time"])

    result = audit(logs, FakeTopic(records(100), 95), mapping=MAPPING | {"events": mapping()["events"]})

    assert result.verdict == ("inconclusive" if unstored else "pass")


def test_logs_beyond_the_end_of_the_topic_are_refused(audit) -> None:
    with pytest.raises(InputUnusable, match=r"the logs have the offset 0/99, but .* ends before 50"):
        audit(logs_of(range(100)), FakeTopic(records(50), 50))


def test_only_records_of_the_logs_time_are_read(audit) -> None:
    fake = FakeTopic(records(5000), 5000)

    result = audit(logs_of(range(1000, 1100)), fake, grace=5)

    assert result.verdict == "pass"
    assert fake.fetched < 110


@pytest.mark.sampled(1)
@pytest.mark.parametrize("open_at", [None, 100])
def test_the_records_of_a_stopped_or_blocked_group_are_overdue(audit, limits, open_at: int | None) -> None:
    limits(stages, BUCKET_ROWS=200)

    assert audit(logs_of(range(100)), FakeTopic(records(600), 100, open_at), grace=5).counts == {"overdue": 500}


def test_a_drained_backlog_has_its_charts(audit, tmp_path) -> None:
    result = audit(logs_of(range(100)), FakeTopic(records(100, late=-500), 100), out=tmp_path, report=True)

    assert result.verdict == "pass"
    assert sum(result.queue.flows[0].messages.columns["handled"]) == 100
    assert max(filter(None, result.queue.groups[0].lag.columns["max_ms"])) > 500_000


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-512"])
def test_a_login_is_the_same_in_both_dialects(mechanism: str) -> None:
    login = {"security.protocol": "SASL_SSL", "sasl.mechanism": mechanism, "ssl.ca.pem": "-----BEGIN"}
    login |= {"sasl.username": "ada", "sasl.password": 'a "b" \\ username=c;'}

    of_java = for_java(login)

    assert mechanism[:5].capitalize() in of_java["sasl.jaas.config"]
    assert of_java.keys().isdisjoint(("sasl.password", "ssl.ca.pem"))
    assert for_librdkafka(of_java | {"key.serializer": "a.B"}) == for_librdkafka(login) == login
    assert for_java(of_java) == of_java


@pytest.mark.parametrize("line_end", ["\n", "\\n", " ", ""])
@pytest.mark.parametrize("setting", ["ssl.ca.pem", "ssl.truststore.certificates"])
def test_pem_gets_back_the_line_ends_that_a_file_of_settings_cannot_have(setting: str, line_end: str) -> None:
    bundle = "".join(trustme.CA().cert_pem.bytes().decode() for _ in range(2))
    given = {setting: bundle.replace("\n", line_end)}

    assert for_librdkafka(given)["ssl.ca.pem"] == for_java(given)["ssl.truststore.certificates"] == bundle


def test_an_absent_file_of_the_ca_is_named(tmp_path) -> None:
    for dialect in (for_librdkafka, for_java):
        with pytest.raises(InputUnusable, match=r"does not exist|No such file"):
            dialect({"ssl.ca.location": str(tmp_path / "absent.pem")})


@pytest.mark.parametrize("setting", ["sasl.jaas.config", "ssl.truststore.location"])
def test_a_login_that_only_java_has_is_refused_without_its_values(setting: str) -> None:
    with pytest.raises(InputUnusable, match=setting) as refusal:
        for_librdkafka({setting: "Krb5LoginModule required keyTab=secret;"})

    assert "secret" not in str(refusal.value)
