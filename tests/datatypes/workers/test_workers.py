"""Workers in the slots of a folder, on the network of a cluster. `tools/conformance/test_web.py` has real servers."""

import asyncio
import contextlib
import inspect
import logging
import shutil
import signal

import pytest

import causalcast
from causalcast import GroupClosedError, JournalError, NoRoomError, datatypes
from causalcast.datatypes.core.options import OWN_OPTIONS, GroupOptions
from tests.datatypes import internals


@pytest.fixture
def start(cluster, tmp_path):
    """`start("aab")` enters two workers of machine a and one of b at once."""
    made = []

    def start(machines: str, join: str = "", **options) -> list[datatypes.Worker]:
        new = [
            datatypes.worker(
                tmp_path / each, machine=each, listen=f"{each}:7400", join=[f"{x}:7400" for x in join], **options
            )
            for each in machines
        ]
        made.extend(new)
        together(cluster, (each.__aenter__() for each in new))
        return new

    yield start
    together(cluster, (each.close() for each in made))


def together(cluster, work) -> None:
    async def gathered() -> None:
        await asyncio.gather(*work)

    cluster.run(gathered())


def count(cluster, workers) -> int:
    for each in workers:
        each.counter("n").increment()
    together(cluster, (each.replicated() for each in workers))
    return len(workers)


def test_machines_that_start_at_once_found_one_group(cluster, start) -> None:
    workers = start("aabbc", join="abc")
    count(cluster, workers)
    cluster.advance(2)
    assert sorted(workers[0].group.members) == ["a-0", "a-1", "b-0", "b-1", "c-0"]
    assert [each["n"] for each in workers] == [5] * 5


def test_nothing_is_lost_and_no_slot_stays_vacant_as_workers_come_and_go(cluster, start, tmp_path) -> None:
    workers, total, chance = start("aaa"), 0, cluster.random
    for _ in range(8):
        total += count(cluster, workers)
        going = chance.sample(workers, chance.randint(0, len(workers)))
        coming = "a" * chance.randint(len(going) == len(workers), 2)
        overlap = start(coming) if chance.random() < 0.5 else []  # as at SIGHUP
        together(cluster, (each.close() for each in going))
        workers = [each for each in workers if each not in going] + (overlap or start(coming))
        cluster.advance(chance.choice((0, 1, 6, 6.1, 7)))
    cluster.advance(20)
    assert [each["n"] for each in workers] == [total] * len(workers)
    names = {"a-0", *(each.group.name for each in workers)}
    assert sorted(map(causalcast.member_name, workers[0].group.members)) == sorted(names)
    assert {f"a-{path.parent.name}" for path in tmp_path.glob("a/*/journal")} == names
    assert not workers[0].group.status().unstable


def test_writes_that_only_a_vacant_slot_has_arrive(cluster, start) -> None:
    first, second = start("aa")
    cluster.run(first.close())
    count(cluster, [second])
    token = second.token()
    cluster.run(second.close())
    (alone,) = start("a")
    assert "n" not in alone
    cluster.run(alone.wait_for(token))
    assert alone["n"] == 1


def test_vacant_slots_are_taken_over_by_workers_that_live_for_one_request(cluster, start, tmp_path) -> None:
    workers = start("aaa")
    cluster.run(workers.pop(0).close())
    total = count(cluster, workers)
    together(cluster, (each.close() for each in workers))
    for _ in range(4):
        (worker,) = start("a")
        cluster.run(worker.close())
        cluster.advance(3)
    assert (worker["n"], len(list(tmp_path.glob("a/*/journal")))) == (total, 1)


def test_a_new_machine_joins_through_slot_0_when_no_worker_has_it(cluster, start) -> None:
    first, second = start("aa")
    count(cluster, [second])
    cluster.run(first.close())
    assert start("b", join="ab")[0]["n"] == 1


def test_containers_that_share_a_folder_replace_each_other(cluster, tmp_path) -> None:
    old: list[datatypes.Worker] = []
    for container in range(3):
        new = [datatypes.worker(tmp_path, listen=f"container{container}-{each}:7400") for each in range(2)]
        together(cluster, (each.__aenter__() for each in new))
        count(cluster, new)
        together(cluster, (each.close() for each in old))
        old = new
        cluster.advance(8)
    assert [each["n"] for each in old] == [6, 6]
    together(cluster, (each.close() for each in old))


@pytest.mark.parametrize("fate", ["lost", "restored"])
def test_a_machine_whose_folder_is_lost_or_restored_gets_the_data_back(cluster, start, tmp_path, fate: str) -> None:
    a, *workers = start("abb", join="ab")
    total = count(cluster, workers)
    together(cluster, (each.close() for each in workers))
    shutil.copytree(tmp_path / "b", tmp_path / "backup")
    workers = start("bbb", join="ab")
    total += count(cluster, workers)
    cluster.advance(1)
    together(cluster, (each.close() for each in workers))
    shutil.rmtree(tmp_path / "b")
    if fate == "restored":
        (tmp_path / "backup").rename(tmp_path / "b")
    (b,) = start("b", join="ab")
    total += count(cluster, [b])
    cluster.advance(25)
    assert (a["n"], b["n"], len(a.group.members)) == (total, total, 2)
    assert not any(each.certain for each in b.lost)


def evict(cluster, judge, write) -> None:
    """Cut machine b off, have `write` write there, and evict its members."""
    cluster.network.divide({"b": 1})
    write()
    cluster.advance(0.1)
    for each in judge.group.members:
        if each.startswith("b"):
            judge.group.evict(each)
    cluster.advance(0.1)


def test_an_evicted_worker_opens_again_and_applies_what_only_it_had(cluster, start) -> None:
    a, b, other = start("abb", join="ab")
    hits, changes = b.counter("n"), []
    b.presence()["here"] = True

    def write() -> None:
        hits.increment(5)
        other.counter("n").increment(10)
        with b.batch():
            b.map("m")["x"] = [1]
            b.set("s").add("e")
            b.expiring("e").set("k", 1, seconds=1000)
        a.counter("n").increment(100)
        a.map("cart")["tea"] = 1
        b.map("cart")["milk"] = 1
        del b["cart"]

    evict(cluster, a, write)
    b.subscribe(changes.append)
    member = b.group  # the worker can replace it between two looks
    cluster.heal()

    async def until_refused() -> None:
        while not member.evicted:
            await asyncio.sleep(0.0001)
        with pytest.raises(NoRoomError, match="opening again"):
            hits.increment()
        assert hits.value in (15, 115)
        await b.wait_for_room()
        # The worker may have joined through its neighbour, which is evicted too and learns that later.
        await asyncio.sleep(5)
        hits.increment(1000)

    cluster.run(until_refused())
    cluster.advance(10)
    assert a.value == b.value == other.value
    assert (hits.value, a["m"], a["s"], a.expiring("e")["k"]) == (1115, {"x": [1]}, {"e"}, 1)
    assert a["cart"] == {"milk": 1, "tea": 1}
    assert [each.writes[0].method for each in b.lost if each.dot.origin == "b-0"] == ["clear"]
    assert a.presence().value == {"here": True}
    assert any(("cart",) in change.paths and ("n",) in change.paths for change in changes)


def test_lost_edits_of_texts_and_sequences_find_their_places(cluster, start) -> None:
    a, b = start("ab", join="ab")
    a.text("t").append("one three four")
    a.sequence("s").extend(["x", "y"])
    cluster.run(a.replicated(2))

    def write() -> None:
        a.text("t").insert(0, "zero ")
        a.sequence("s").insert(0, "w")
        for offset, letter in enumerate("twoo "):
            b.text("t").insert(4 + offset, letter)
        del b.text("t")[7]
        del b.text("t")[-5:]
        b.sequence("s").append("z")
        card = b.sequence("s").append_map({"title": "card"})
        card.text("note").append("later")
        b.sequence("s").move(0, 1)

    evict(cluster, a, write)
    cluster.heal()
    cluster.advance(10)
    assert (
        a.value == b.value == {"t": "zero one two three", "s": ["w", "y", "x", "z", {"title": "card", "note": "later"}]}
    )
    assert not b.lost


@pytest.mark.parametrize("is_back", [True, False])
def test_wait_closed_outlasts_an_eviction_and_ends_with_the_close(cluster, start, is_back: bool) -> None:
    a, b = start("ab", join="ab")
    waiting = internals.loop_of(cluster).create_task(b.wait_closed())
    evict(cluster, a, b.counter("n").increment)
    member = b.group
    cluster.heal()

    async def close() -> None:
        while not member.evicted:
            await asyncio.sleep(0.0001)
        if is_back:
            await b.replicated(2)
        assert not waiting.done()
        await b.close()
        await asyncio.wait_for(waiting, 1)

    cluster.run(close())


def test_replicated_waits_through_an_eviction(cluster, start) -> None:
    a, b = start("ab", join="ab")
    evict(cluster, a, b.counter("n").increment)
    internals.loop_of(cluster).call_later(1, cluster.heal)
    cluster.run(b.replicated(2))
    assert a["n"] == 1


@pytest.mark.parametrize("taken_over", ["before the eviction", "after it"])
def test_the_lost_writes_of_a_slot_without_a_worker_count_once(cluster, start, taken_over: str) -> None:
    a, *stay, gone = start("abbb", join="ab")

    def write() -> None:
        if taken_over == "after it":
            together(cluster, (each.close() for each in stay))
        count(cluster, [gone])
        cluster.run(gone.close())
        cluster.advance(15 if taken_over == "before the eviction" else 0)

    evict(cluster, a, write)
    cluster.heal()
    if taken_over == "after it":
        stay = start("bb", join="ab")
    cluster.advance(30)
    assert [each["n"] for each in (a, *stay)] == [1] * 3
    assert len(a.group.members) == 3


def test_a_worker_can_be_entered_again_with_its_handles(cluster, start) -> None:
    (worker,) = start("a")
    hits = worker.counter("n")
    hits.increment()
    worker.presence()["here"] = 1
    cluster.run(worker.close())
    with pytest.raises(GroupClosedError):
        hits.increment()
    cluster.run(worker.__aenter__())
    hits.increment()
    assert (hits.value, worker.presence().value) == (2, {})


def test_a_wait_for_a_missing_machine_ends_at_its_limit_and_at_sigterm(cluster, start, tmp_path) -> None:
    with pytest.raises(TimeoutError, match=r"after 3 s: no group yet: b:7400"):
        start("a", join="ab", timeout=3)
    with pytest.raises(TimeoutError, match=r"after 3 s: no group yet: b:7400"):
        cluster.run(datatypes.open("x", listen="x:1", join=["x:1", "b:7400"], timeout=3).__aenter__())
    caught = []
    before = signal.signal(signal.SIGTERM, handler := lambda *_: caught.append(True))
    try:
        internals.loop_of(cluster).call_later(2, signal.raise_signal, signal.SIGTERM)
        with pytest.raises(GroupClosedError, match="told to stop"):
            start("a", join="ab")
        internals.loop_of(cluster).call_later(0.01, signal.raise_signal, signal.SIGTERM)
        assert [each.group.name for each in start("ab", join="ab")] == ["a-0", "b-0"]  # a short wait is not ended
        internals.loop_of(cluster).call_later(2, signal.raise_signal, signal.SIGTERM)
        with pytest.raises(GroupClosedError, match="told to stop"):  # only a worker's wait goes on after the signal
            cluster.run(datatypes.open("x", listen="x:1", join=["x:1", "y:1"], timeout=2.1).__aenter__())
        assert (caught, signal.getsignal(signal.SIGTERM)) == ([True] * 3, handler)
    finally:
        signal.signal(signal.SIGTERM, before)
    with pytest.raises(JournalError, match="belongs to the machine 'a'"):
        cluster.run(datatypes.worker(tmp_path / "a", machine="z", listen="a:7400").__aenter__())


def test_a_worker_warns_if_its_journal_is_gone(cluster, start, tmp_path, caplog) -> None:
    for _ in range(2):
        together(cluster, [start("a")[0].close()])
    assert "is gone" not in caplog.text
    (tmp_path / "a/0/journal").unlink()
    start("a")
    assert "a/0/journal is gone" in caplog.text


def test_every_option_of_a_group_is_typed_or_refused() -> None:
    named = set(inspect.signature(datatypes.open).parameters)
    assert set(inspect.signature(causalcast.open).parameters) <= named | OWN_OPTIONS | {*GroupOptions.__annotations__}
    for options in ({"journal": "x"}, {"durability": "none"}, {"listen": "a:0"}, {"timeout": -1}, {"join": ["a"]}):
        with pytest.raises((TypeError, ValueError)):
            datatypes.worker("folder", **options)


@pytest.mark.parametrize("header", ["lost", "kept"])
def test_an_evicted_worker_applies_its_writes_to_held_names_again(cluster, start, header) -> None:
    (a,), (b,), (c,) = start("a", holds=["eu", "us"]), start("b", join="a", holds=["eu", "us"]), start("c", join="a")
    network = cluster.network
    network.divide({"b": 0} if header == "lost" else {"a": 0})
    b.counter("eu").increment(), b.text("us").append("one"), b.text("us").append(" two")
    cluster.advance(1)
    network.divide({"b": 0})
    c.group.evict("b-0")
    cluster.advance(3), cluster.heal(), cluster.advance(20)
    assert a == b.value == {"eu": 1, "us": "one two"}
    assert (b.lost, c.value) == ([], {})


@pytest.mark.sampled(1)
@pytest.mark.parametrize(("before", "after"), [([], ["eu"]), (["eu"], []), (["eu"], ["eu", "us"])])
@pytest.mark.parametrize("first_slot", ["old", "new"])
def test_a_deploy_with_fewer_workers_and_other_names_loses_nothing(cluster, start, before, after, first_slot) -> None:
    workers = start("a", holds=before if first_slot == "old" else []) + start("aa", holds=before)
    for name in before:
        workers[-1].counter(name).increment()
    together(cluster, (each.replicated() for each in workers))
    together(cluster, (each.close() for each in workers))
    (worker,) = start("a", holds=after)
    cluster.advance(25)
    assert (worker.value, worker.held) == (dict.fromkeys(before, 1), {*before, *after})
    assert (len(worker.group.members), worker.group.status().unstable) == (1, 0)


@pytest.mark.parametrize("holds", [(), ["n"]], ids=["shared", "held"])
def test_workers_and_kept_slots_of_one_folder_are_one_machine(cluster, start, tmp_path, holds) -> None:
    ended, writer, _, other = start("aaab", join="ab", holds=holds)
    cluster.run(ended.close())
    cluster.advance(10)
    writer.counter("n").increment()
    cluster.run(writer.replicated(machines=2))
    cluster.run(other.close())
    writer.counter("n").increment()
    cluster.run(writer.replicated(3, 5, machines=1))
    with pytest.raises(TimeoutError, match=r"not at 2 machines; it reaches journals on: a$"):
        cluster.run(writer.replicated(timeout=30, machines=2))
    shutil.rmtree(tmp_path / "b")
    (other,) = start("b", join="ab", holds=holds)
    cluster.run(writer.replicated(machines=2))
    assert other["n"] == 2


def test_a_member_without_a_journal_is_no_machine(cluster) -> None:
    writer = cluster.replica("writer")
    cluster.replica("guest", journal=False)
    writer["n"] = 1
    cluster.run(writer.replicated(2))
    with pytest.raises(TimeoutError, match="2 machines"):
        cluster.run(writer.replicated(timeout=5, machines=2))
    cluster.replica("keeper")
    cluster.run(writer.replicated(machines=2))


@pytest.mark.parametrize("in_a_batch", [False, True])
def test_a_lost_default_is_applied_again_as_a_default(cluster, start, in_a_batch) -> None:
    a, b = start("ab", join="ab")

    def write() -> None:
        a["limit"] = 5
        with b.batch() if in_a_batch else contextlib.nullcontext():
            b.setdefault("limit", 100)
            b.setdefault("other", 100)

    evict(cluster, a, write)
    cluster.heal()
    cluster.advance(10)
    assert a.value == b.value == {"limit": 5, "other": 100}


def test_a_worker_that_catches_up_opens_with_the_writes_of_all_that_it_reaches(cluster, start) -> None:
    a, b, c = start("abc", join="abc")
    together(cluster, (b.close(), c.close()))
    for number in range(300):
        a["limit"] = number
    cluster.advance(1)
    began = internals.loop_of(cluster).time()
    (b,) = start("b", join="abc", catch_up=60)
    assert (b["limit"], b.why_not_ready()) == (299, "")
    assert internals.loop_of(cluster).time() - began < 5, "it has waited for the machine that is down"


def test_an_operator_sees_who_is_away_and_gives_up_a_whole_machine(cluster, start) -> None:
    a, *others = start("abb", join="ab")
    together(cluster, (each.close() for each in others))
    cluster.advance(1)
    assert (a.machines(), a.why_not_ready()) == ({"a": {"a-0": True}, "b": {"b-0": False, "b-1": False}}, "")
    for wrong in ("a", "a-0", "c"):
        with pytest.raises(causalcast.NotAMemberError):
            a.evict(wrong)
    a.evict("b")
    cluster.advance(1)
    assert a.machines() == {"a": {"a-0": True}}


def test_a_lost_migration_is_not_applied_again(cluster, start) -> None:
    a, b = start("ab", join="ab")
    a.counter("old").increment(1000)

    def move(replica) -> None:
        replica.counter("new").increment(replica.pop("old", 0))

    def move_and_lose_the_link() -> None:
        cluster.network.divide({"b": 1})
        move(b)

    cluster.run(b.migrate(move_and_lose_the_link))
    evict(cluster, a, lambda: None)
    cluster.run(a.migrate(lambda: move(a)))
    cluster.heal()
    cluster.advance(10)
    assert a.value == b.value == {"new": 1000}


def test_scaling_warns_of_nothing_and_a_lost_folder_once_at_each_machine(cluster, start, tmp_path, caplog) -> None:
    def warnings() -> list[str]:
        lines = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
        caplog.clear()
        return lines

    workers = start("aaabbb", join="ab")
    together(cluster, (each.close() for each in workers[:2]))
    cluster.advance(12)
    assert warnings() == []
    together(cluster, (each.close() for each in workers[3:]))
    shutil.rmtree(tmp_path / "b")
    cluster.advance(15)
    (silent,) = warnings()
    assert silent.startswith("a: the machine b is unreachable")
    start("b", join="ab")
    cluster.advance(15)
    back, *evictions = warnings()
    assert back == "a: the machine b is reachable again"
    here = [line.removeprefix("a: these members were evicted: ") for line in evictions if line.startswith("a:")]
    assert sorted(", ".join(here).split(", ")) == ["b-0", "b-1", "b-2"]
    assert len(evictions) <= 4


@pytest.mark.sampled(2)
@pytest.mark.parametrize("shows_its_id", [True, False], ids=["this release", "an earlier release"])
@pytest.mark.parametrize("has_run_before", [False, True])
def test_a_worker_does_not_join_another_application_on_its_port(cluster, tmp_path, shows_its_id, has_run_before):
    def worker(folder):
        return datatypes.worker(tmp_path / folder, machine="web", listen="web:7400")

    if has_run_before:
        cluster.run(cluster.run(worker("blog").__aenter__()).close())
    earlier_shop = datatypes.open("web-0", listen="web:7400", journal=tmp_path / "journal")
    shop = cluster.run((worker("shop") if shows_its_id else earlier_shop).__aenter__())

    async def start_blog():
        return await asyncio.gather(worker("blog").__aenter__(), worker("blog").__aenter__(), return_exceptions=True)

    first, second = cluster.run(start_blog())
    assert isinstance(first, OSError)
    assert isinstance(second, causalcast.JoinError)
    assert "web-0 listens at web:7400, and does not belong to the directory" in str(second)
    assert list(shop.group.members) == ["web-0"]
    cluster.run(shop.close())
