"""Workloads that a user supplies: a class, a table of messages, and the trace of a real group."""

import asyncio
import pickle
import random
import warnings
from datetime import UTC, datetime

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from causalcast import Delivered, lab
from causalcast.lab.deployed import hosts
from causalcast.lab.errors import ExperimentInvalidError
from causalcast.lab.model.recording import shelved
from causalcast.lab.recordings.files import shelve_file
from causalcast.lab.sweeps import task
from causalcast.simulation import InvalidModelError
from causalcast.testing import Cluster
from tests.lab.scenes import FIVE, REGIONS, S, measured, runs_of, saved

SCENE = f"""
[run]
stack = "STACK"
nodes = 3
deployed = true
workload = WORKLOAD
until_ns = 30_000_000_000
[run.network]
{REGIONS}
[probes]
latency = {{}}
traffic = {{}}
"""
TABLE = """\
id,time,sender,bytes,topic,after
q,100.5,ann,10,news,
a,100.51,bob,20,news,q
x,100.52,bob,30,chat,
b,100.53,cho,40,chat,q a
"""
CHAT = """
from causalcast import Delivered

class Chat:
    def __init__(self, rounds, wait):
        self.rounds, self.wait, self.sent = rounds, wait, 0

    def application(self, name, roster, seed):
        return Talker(self, name == roster.names[0], name == roster.names[1])

class Talker:
    def __init__(self, chat, asks, answers):
        self.chat, self.asks, self.answers = chat, asks, answers

    def start(self, host):
        if self.asks:
            host.call_after(3_000_000_000, lambda: host.broadcast(b"?"))

    def receive(self, host, event):
        if isinstance(event, Delivered) and (self.asks or self.answers) and self.chat.sent < self.chat.rounds:
            self.chat.sent += 1
            host.call_after(self.chat.wait.delay_ns, lambda: host.broadcast(host.filler(9)))
"""
ENGINES = pytest.mark.parametrize("measuring", [task.measure, hosts.measure], ids=["simulator", "hosts"])


def scene(workload, stack="tcb-dynamic"):
    return SCENE.replace("STACK", stack).replace("WORKLOAD", workload)


def written(folder, text=TABLE, name="messages.csv", encoding="utf-8"):
    (folder / name).write_text(text, encoding=encoding, newline="")
    return folder / name


@ENGINES
@pytest.mark.parametrize("stack", FIVE)
def test_a_row_waits_for_what_it_answers_and_holds_back_no_other(tmp_path, stack, measuring):
    written(tmp_path)
    found, rows = measured(*runs_of(tmp_path, scene('"messages.csv"', stack)), measuring)
    sent = {row.payload_bytes: (row.process, row.time_ns / S) for row in rows.of("broadcast")}
    got = {(row.process, row.payload_bytes): row.time_ns / S for row in rows.of("deliver")}
    assert sent == {
        10: ("p0", pytest.approx(5, abs=1e-3)),
        20: ("p1", pytest.approx(got["p1", 10], abs=1e-3)),
        30: ("p1", pytest.approx(5.02, abs=1e-3)),
        40: ("p2", pytest.approx(max(got["p2", 10], got["p2", 20]), abs=1e-3)),
    }
    assert found["deliveries"] == 8


@pytest.mark.parametrize("stack", FIVE)
def test_those_who_send_or_answer_subscribe(tmp_path, stack):
    written(tmp_path)
    (run,) = runs_of(tmp_path, scene('{ file = "messages.csv", subscribers = "senders" }', stack))
    assert measured(run)[0]["deliveries"] == 2 * 2 + 2 * 1


@pytest.mark.parametrize("seed", range(5))
def test_any_table_is_sent_whole_and_in_its_causal_order(tmp_path, seed):
    draw = random.Random(seed)
    causes = {size: draw.sample(range(10, size), min(size - 10, draw.randrange(3))) for size in range(10, 110)}
    lines = [
        f"{size},{draw.random()},u{draw.randrange(7)},{size},{' '.join(map(str, after))}"
        for size, after in causes.items()
    ]
    draw.shuffle(lines)
    written(tmp_path, "\n".join(["id,time,sender,bytes,after", *lines]))
    text = scene('{ file = "messages.csv", share_members = true }', FIVE[seed]).replace(
        "nodes", 'roles = "random"\nnodes'
    )
    _, rows = measured(*runs_of(tmp_path, text))
    assert sorted(row.payload_bytes for row in rows.of("broadcast")) == list(causes)
    had = set()
    for row in rows:
        if row.event == "broadcast":
            assert {(row.process, cause) for cause in causes[row.payload_bytes]} <= had
        had.add((row.process, row.payload_bytes))


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        (TABLE.replace(",", ";").replace(".", ",").replace("\n", "\r\n"), "utf-8-sig"),
        (TABLE.replace(",", "\t"), "utf-16"),
        ("Messages of May\n\n" + TABLE.replace("time,sender", "Time (s),Sender") + ",,,,,\n", "utf-8"),
        (TABLE.replace("100.", "2026-05-01T12:00:00."), "utf-8"),
        (
            'time_ms,bytes,sender,after,topic,text\n0,10,ann,,news,"two\nlines"\n10,20,bob,1.0,news,\n'
            '20,30.0,bob,,chat,\n30,40,cho,"[1, 2]",chat,\n',
            "utf-8",
        ),
    ],
)
def test_a_table_as_people_save_it_is_the_same_workload(tmp_path, text, encoding):
    assert shelve_file(written(tmp_path, text, "other.CSV", encoding)) == shelve_file(written(tmp_path))


@pytest.mark.parametrize(
    ("separator", "times", "last_ns"),
    [
        (";", ("0", "1.305", "0.25"), 1_305_000_000),
        (";", ("0", "1,305", "0,25"), 1_305_000_000),
        (";", ("0", "1,305", "2"), 2 * S),
        ("\t", ("0", "1,305", "0,25"), 1_305_000_000),
        (";", ("0", "1.305", "900"), None),
        (";", ("0", "1.305", "0,25"), None),
        (";", ("0", "1,305", "0.25"), None),
        ("\t", ("0", "1.305", "0,25"), None),
    ],
)
def test_a_column_decides_its_decimal_mark_as_a_whole(tmp_path, separator, times, last_ns):
    rows = [("time", "sender", "bytes"), *((time, "ann", "9") for time in times)]
    file = written(tmp_path, "\n".join(map(separator.join, rows)))
    if last_ns is None:
        with pytest.raises(InvalidModelError, match=r"csv:3: '1.305' is ambiguous"):
            shelve_file(file)
    else:
        assert shelved(shelve_file(file).digest).time_ns[-1] == last_ns


@pytest.mark.parametrize("suffix", ["csv", "parquet"])
@pytest.mark.parametrize(
    ("others", "says"),
    [
        (("channel", "reply_to"), "ignored: 'channel', 'reply_to'. If one has them, call it `after` or `topic`"),
        (("topic", "reply_to"), "no causes, and these columns are ignored: 'reply_to'"),
        (("after", "channel"), "no topics, and these columns are ignored: 'channel'"),
        (("topic", "after", "text"), None),
        (("id",), None),
    ],
)
def test_ignored_columns_are_named_if_they_may_have_the_causes_or_topics(tmp_path, suffix, others, says):
    table = pd.DataFrame({"time": 1, "sender": "ann", "bytes": 9} | dict.fromkeys(others, ""), index=["first"])
    getattr(table, f"to_{suffix}")(file := tmp_path / f"messages.{suffix}")
    with warnings.catch_warnings(record=True, action="always", category=UserWarning) as caught:
        shelve_file(file)
    assert [says in str(each.message) for each in caught] == ([True] if says else [])


@pytest.mark.parametrize(
    ("workload", "more", "fits"),
    [
        ('"1001.csv"', "", False),
        ('"1000.csv"', "", True),
        ('"1001.csv"', "until_ns = 2_000_000_000_000", True),
        ('"1001.csv"', "warmup_ns = 100_000_000_000", True),
        ('{ workload = "broadcasts", messages = 1001, interval = "constant:3000" }', "", False),
        ('{ workload = "broadcasts", messages = 1000, interval = "constant:3000" }', "", True),
    ],
)
def test_a_timeline_is_refused_before_any_run_if_its_probe_would_fail(tmp_path, workload, more, fits):
    for rows in (1000, 1001):
        written(tmp_path, "\n".join(["time,sender,bytes", *(f"{3 * n},ann,9" for n in range(rows))]), f"{rows}.csv")
    text = f'[run]\nstack = "vv"\nnodes = 2\nworkload = {workload}\n{more}\n[probes]\ntimeline = {{ every_ms = 1000 }}'
    if fits:
        assert any(name.startswith("latency_ns_at.") for name in task.measure(*runs_of(tmp_path, text)).measured)
    else:
        with pytest.raises(ExperimentInvalidError, match="more than 1,000 periods of 1,000 ms"):
            runs_of(tmp_path, text)


def test_parquet_is_the_same_workload(tmp_path):
    times = [datetime(2026, 5, 1, 12, 0, 0, 10_000 * step, tzinfo=UTC) for step in range(4)]
    columns = {"time": times, "sender": ["ann", "bob", "bob", "cho"], "bytes": [10, 20, 30, 40]}
    columns |= {"topic": ["news", "news", "chat", "chat"], "after": [None, [1], [], [1, 2]]}
    (tmp_path / "parts").mkdir()
    pq.write_table(pa.table(columns), tmp_path / "parts" / "0.parquet")
    assert (
        shelve_file(tmp_path / "parts")
        == shelve_file(tmp_path / "parts" / "0.parquet")
        == shelve_file(written(tmp_path))
    )


@pytest.mark.parametrize(
    ("change", "says"),
    [
        (("sender", "from"), "must name the columns time, sender and bytes"),
        (("q a", "q z"), "csv:5: this message comes after 'z', which is not there"),
        (("10,news,", "10,news,b"), "comes after itself"),
        (("x,100", "a,100"), "csv:4: an earlier message has the id 'a'"),
        (("100.5,", "noon,"), "csv:2: 'noon' is no time"),
        (("100.5,", "1767225600000,"), "call it time_ms"),
        (("100.5,", "2026-05-01,"), "mixes dates and numbers"),
        ((",20,", ",2 kB,"), "csv:3: '2 kB' is no number of bytes"),
        ((",20,", ",99999999,"), "csv:3: a message has 0 to"),
        ((",cho,", ",,"), "csv:5: the sender is missing"),
        (("x,100.52,bob", "x,100.52,dee"), "need 4 members, and there are 3"),
        ((TABLE.partition("\n")[2], ""), "has no messages"),
    ],
)
def test_a_mistake_is_named_before_any_run(tmp_path, change, says):
    written(tmp_path, TABLE.replace(*change))
    with pytest.raises(ExperimentInvalidError, match=says):
        runs_of(tmp_path, scene('"messages.csv"'))


def test_a_large_table_travels_beside_the_runs_and_a_changed_one_repeats_them(spark, tmp_path):
    rows = [f"{number / 10},p{number % 3},{number % 50}" for number in range(100_000)]
    written(tmp_path, "\n".join(["time,sender,bytes", *rows]))
    text = scene('"messages.csv"')
    (run,) = runs_of(tmp_path, text)
    assert len(pickle.dumps(task.JobOrder.of([run], task.Wishes()))) < 5_000
    results = lab.run(spark, saved(tmp_path, text), tmp_path / "out [1]")
    assert results.where("metric = 'broadcasts'").first().value == 251
    written(tmp_path, "\n".join(["time,sender,bytes", *rows[1:]]))
    assert runs_of(tmp_path, text)[0].key != run.key


@pytest.fixture(scope="module")
def trace(tmp_path_factory):
    """The trace of a real group, in which `bob` answers each of three questions of `ann`, and `cho` only reads."""
    folder = tmp_path_factory.mktemp("production")

    async def talk(ann, bob, cho):
        for group in (ann, bob, cho):
            await group.topic("talk").subscribe()
        for size in (10, 11, 12):
            await ann.broadcast(bytes(size), "talk")
            while not isinstance(await anext(bob), Delivered):
                pass
            await bob.broadcast(bytes(size + 10), "talk")
            while not isinstance(await anext(ann), Delivered):
                pass
        for _ in range(6):
            while not isinstance(await anext(cho), Delivered):
                pass
        await asyncio.sleep(1)

    with Cluster(1) as cluster:
        cluster.run(
            talk(
                *(cluster.group(name, journal=False, stack="vcube-ps", trace=folder) for name in ("ann", "bob", "cho"))
            )
        )
    return folder


@ENGINES
@pytest.mark.parametrize("stack", FIVE)
def test_the_trace_of_a_real_group_is_replayed_in_its_causal_order(tmp_path, trace, stack, measuring):
    assert shelved(shelve_file(trace).digest).topics == ["talk"]
    found, rows = measured(*runs_of(tmp_path, scene(f'"{trace}"', stack)), measuring)
    sent = rows.of("broadcast")
    assert [row.payload_bytes for row in sent] == [10, 20, 11, 21, 12, 22]
    assert sent[-1].time_ns - sent[0].time_ns >= 5 * 45_000_000
    assert found["deliveries"] == 12


def test_a_trace_that_lacks_a_member_is_refused(tmp_path, trace):
    with pytest.raises(ExperimentInvalidError, match="give the traces of all members"):
        runs_of(tmp_path, scene(f'"{trace / "bob.jsonl"}"'))


@pytest.mark.usefixtures("empty_folder")
@pytest.mark.parametrize("on_hosts", [False, True])
def test_a_class_travels_with_its_runs_and_is_made_anew_for_each(spark, tmp_path, on_hosts):
    (tmp_path / "chatter.py").write_text(CHAT)
    text = "repetitions = 2\ngrid = { rounds = [2, 5] }" + scene(
        '{ workload = "chatter:Chat", rounds = "$rounds", wait = "constant:7" }'
    )
    results = lab.run(spark, saved(tmp_path, text), tmp_path, hosts=on_hosts).where("metric = 'broadcasts'")
    assert sorted(results.select("rounds", "value", "verdict").collect()) == [(2, 3, "pass")] * 2 + [(5, 6, "pass")] * 2
    before = runs_of(tmp_path, text)[0].key
    (tmp_path / "chatter.py").write_text(CHAT.replace("filler(9)", "filler(8)"))
    assert runs_of(tmp_path, text)[0].key != before


@pytest.mark.usefixtures("empty_folder")
@pytest.mark.parametrize(
    ("workload", "says"), [('"chatter:Talker"', "is no workload"), ('"chatter.py:Chat"', "'rounds'")]
)
def test_a_class_that_cannot_be_used_is_refused(tmp_path, workload, says):
    (tmp_path / "chatter.py").write_text(CHAT)
    with pytest.raises(ExperimentInvalidError, match=says):
        runs_of(tmp_path, scene(workload))
