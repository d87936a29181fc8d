"""A follower on the virtual network: its interface, its writes, its age, and groups that lose something."""

import asyncio
import math
import random
import runpy
import shutil
import sys
from dataclasses import make_dataclass
from unittest import mock

import pytest

from causalcast import datatypes
from causalcast.datatypes import BatchError, NotHeldError, UnsupportedByFollowerError, WriteError
from causalcast.datatypes.documents import stream
from causalcast.datatypes.followers import writes
from causalcast.datatypes.hosting import follower_server
from causalcast.runtime import JoinError
from causalcast.runtime.api.internals import GroupInternals
from harness.processes import ROOT
from tests.datatypes import internals
from tests.effort import examples

MEMBERS = "paris", "tokyo", "lima"


def three(cluster, **options):
    return [cluster.replica(name, followers="write", **options) for name in MEMBERS]


def isolate(cluster, name):
    for other in set(MEMBERS) - {name}:
        cluster.cut(name, other)
        cluster.cut(other, name)


async def increment(follower, name="count"):
    async with follower.batch():
        follower.counter(name).increment()


def test_a_follower_reads_writes_and_shares_tokens(cluster):
    paris, tokyo, _ = three(cluster)
    paris["greeting"] = "hello"
    web = cluster.follower("web", of="tokyo")
    cluster.run(web.wait_for(paris.token(), timeout=1))
    changes = []
    web.subscribe(changes.append, "count", before=True)
    cluster.run(increment(web))
    assert web.value == tokyo.value == {"count": 1, "greeting": "hello"}
    assert [(change.dot.origin, change.paths) for change in changes] == [("tokyo", (("count",),))]
    cluster.run(paris.wait_for(web.token(), timeout=1))
    assert (paris["count"], web.member, web.why_not_ready()) == (1, "tokyo", "")
    assert set(paris.group.members) == set(MEMBERS)


def test_a_blocking_follower_makes_each_kind_of_write_as_a_replica_does(cluster):
    def program(data):
        data["plain"] = {"a": [1]}
        assert data.setdefault("default", 5) == 5
        data.text("text").append("hello world")
        del data.text("text")[2:7]
        cards = data.sequence("cards")
        cards.extend([3, 1, 2])
        cards.sort()
        with data.batch():
            cards.append_map({"title": "new"}).text("notes").append("typed")
            with pytest.raises(KeyError):
                data["missing"]
            data.set("tags").update({1, 2})
        cards.map(3).text("notes").insert(0, "re")
        assert cards.pop(0) == 1
        data.sorted_set("scores").add("ada", 3)
        data.cell("cell").increment(2)
        data.flag("flag").enable()
        data.counter("count").increment(3)
        data.counter("count").reset()
        assert data.pop("plain") == {"a": [1]}
        return data.value

    paris = cluster.replica("paris", followers="write")
    cluster.follower("web")
    by_follower = program(cluster.blocking("web"))
    assert by_follower == paris.value
    paris.clear()
    assert by_follower == program(paris)


@pytest.mark.parametrize("seed", range(examples(gate=1, full=100)))
def test_edits_of_a_follower_do_what_they_do_to_a_list(cluster, seed):
    """The member drops tombstones sooner than the follower, so an edit must not depend on them."""
    draw = random.Random(seed)
    paris = cluster.replica("paris", followers="write")
    cluster.follower("web")
    data = cluster.blocking("web")
    items, text = [], ""
    for step in range(60):
        with data.batch():
            for _ in range(draw.choice([1, 1, 4])):
                at, to = draw.randint(0, len(items)), draw.randint(0, max(len(items) - 1, 0))
                kind = draw.choice(["insert", "insert", "delete", "move"])
                if kind == "insert":
                    items[at:at] = data.sequence("items")[at:at] = [step, -step]
                elif kind == "delete":
                    del items[at : at + 2], data.sequence("items")[at : at + 2]
                elif at < len(items):
                    items.insert(to, items.pop(at))
                    data.sequence("items").move(at, to)
                at, deleted = draw.randint(0, len(text)), draw.randint(0, 3)
                data.text("text")[at : at + deleted] = inserted = str(step) * draw.randint(0, 2)
                text = text[:at] + inserted + text[at + deleted :]
        assert (paris.get("items", []), paris.get("text", "")) == (items, text)
        cluster.advance(draw.choice([0, 0.6]))


def test_a_write_that_could_not_be_awaited_is_refused_and_leaves_nothing(cluster):
    cluster.replica("paris", followers="write")
    web = cluster.follower("web")

    async def awaiting():
        async with web.batch():
            web["a"] = 1
            await asyncio.sleep(0.25)

    async def raising():
        async with web.batch():
            web["a"] = 1
            raise KeyError

    for write in (lambda: web.counter("a").increment(), lambda: web.update(a=1), web.batch().__enter__):
        with pytest.raises(BatchError, match="async with"):
            write()
    with pytest.raises(BatchError):
        cluster.run(awaiting())
    with pytest.raises(KeyError):
        cluster.run(raising())
    cluster.settle()
    assert web.value == cluster["paris"].value == {}


@pytest.mark.parametrize("name", ["presence", "hold", "migrate", "replicated", "clone", "evict", "leave", "group"])
def test_what_only_members_can_do_is_refused_by_name(cluster, name):
    cluster.replica("paris", followers="read")
    web = cluster.follower("web")
    with pytest.raises(UnsupportedByFollowerError, match=name):
        getattr(web, name)
    arguments = {"hold": ["a"], "migrate": [int], "evict": ["a"]}.get(name, [])
    with pytest.raises(UnsupportedByFollowerError, match=name):
        getattr(cluster.blocking("web"), name)(*arguments)
    with pytest.raises(UnsupportedByFollowerError, match="version"):
        web.text("text").version()


def test_a_member_serves_only_what_it_was_opened_for(cluster):
    cluster.replica("paris")
    cluster.replica("tokyo", followers="read")
    with pytest.raises(JoinError, match="serves no followers"):
        cluster.follower("web", of="paris")
    with pytest.raises(WriteError, match='followers="write"') as refusal:
        cluster.run(increment(cluster.follower("web")))
    assert not refusal.value.delivered
    with pytest.raises(datatypes.InvalidValueError, match="followers"):
        cluster.replica("lima", followers=True)


def test_a_follower_gets_no_held_name_and_no_presence(cluster):
    cluster.record()
    paris, tokyo, _ = three(cluster)
    early = cluster.follower("early", of="paris")
    for replica in (paris, tokyo):
        cluster.run(replica.hold("eu"))
    paris.map("eu")["name"] = "MARKER"
    paris.presence()["cursor"] = "CURSOR"
    paris["after"] = 1
    late = cluster.follower("late", of="tokyo")
    cluster.settle()
    assert cluster.exposed(b"MARKER") == ["paris", "tokyo"]
    assert not {"early", "late"} & {*cluster.exposed(b"CURSOR")}
    for follower in (early, late):
        cluster.run(follower.wait_for(paris.token(), timeout=1))
        assert follower.value == {"after": 1}
        with pytest.raises(NotHeldError):
            follower.map("eu")["name"]


def test_a_follower_that_is_cut_off_reads_knows_its_age_and_cannot_write(cluster):
    three(cluster)[0]["flag"] = 1
    web = cluster.follower("web")
    cluster.advance(60)
    assert web.age < 10
    cluster.partition("web")
    with pytest.raises(WriteError, match="not made") as refusal:
        cluster.run(increment(web))
    cluster.advance(55)
    assert (web["flag"], refusal.value.delivered) == (1, False)
    assert 60 <= web.age < 70
    assert "no member serves it" in web.why_not_ready()
    cluster.heal()
    cluster.advance(10)
    assert (web.why_not_ready(), web.value) == ("", {"flag": 1})
    assert web.age < 10


def test_a_write_whose_answer_is_lost_says_so_and_is_not_repeated(cluster):
    three(cluster)
    web = cluster.follower("web")
    cluster.cut(web.member, "web")
    with pytest.raises(WriteError, match="at most once") as failure:
        cluster.run(increment(web))
    cluster.advance(3)
    assert failure.value.delivered
    assert web["count"] == 1


@pytest.mark.sampled(2)
@pytest.mark.parametrize("ahead_s", [0, 2, 3600, -3600])
def test_a_failed_write_is_not_made_after_a_later_one(cluster, limits, ahead_s):
    limits(SILENCE_S=60)  # a member that is paused drops no follower
    paris, *_ = three(cluster)
    web = cluster.follower("web")
    data = cluster.blocking("web")
    cluster.set_clock("web", ahead_s)
    cluster.advance(3)
    cluster.stall("web", web.member, 9.5)
    with pytest.raises(WriteError, match=r"may still appear.*twice does no harm"):
        data["flag"] = "failed"
    data["flag"] = "confirmed"
    cluster.advance(30)
    assert web["flag"] == paris["flag"] == "confirmed"


def test_an_unanswered_write_fails_only_after_its_deadline(cluster):
    """A proxy can end the follower's connection at once, while the write still waits for a paused member."""
    three(cluster)
    web = cluster.follower("web")
    cluster.stall("web", web.member, 0.5)
    writing = cluster.network.loop.create_task(increment(web))
    cluster.advance(0.1)
    cluster.kill(web.member)
    cluster.advance(writes.VALID_S)
    assert not writing.done()
    with pytest.raises(WriteError, match="at most once"):
        cluster.run(writing)


@pytest.mark.parametrize("cause", ["delay", "clock"])
def test_writes_that_come_too_late_are_sent_again_and_made_once_in_their_order(cluster, cause):
    paris = cluster.replica("paris", followers="write")
    web = cluster.follower("web")
    made = []
    paris.subscribe(lambda _: made.append(paris["last"]))

    async def write(number):
        await asyncio.sleep(number / 2)
        async with web.batch():
            web["last"] = number

    async def write_all():
        await asyncio.gather(*map(write, range(10)))

    cluster.stall("web", "paris", 3.2) if cause == "delay" else cluster.set_clock("paris", 3600)
    cluster.run(write_all())
    assert made == list(range(10))


def test_a_large_write_on_a_slow_link_is_made(cluster):
    paris = cluster.replica("paris", followers="write")
    cluster.follower("web")
    cluster.link("web", "paris", mbit=1)
    cluster.blocking("web")["large"] = value = bytes(330_000)
    assert paris["large"] == value


@pytest.mark.parametrize("needs_copy", [False, True])
def test_a_graceful_restart_of_its_only_member_refuses_no_write(cluster, limits, needs_copy):
    if needs_copy:
        limits(stream, TAIL_BYTES=200_000)
    paris = cluster.replica("paris", followers="write")
    web = cluster.follower("web")
    copies = []
    web.subscribe(lambda change: change.dot.counter or copies.append(change))
    cluster.advance(60)
    reasons = set()

    async def requests():
        async with asyncio.TaskGroup() as tasks:
            for _ in range(40):
                tasks.create_task(increment(web))
                reasons.add(web.why_not_ready())
                await asyncio.sleep(0.1)

    running = cluster.network.loop.create_task(requests())
    cluster.run(paris.close())
    cluster.advance(2)
    paris = cluster.restart("paris")
    for _ in range(3):
        paris["large"] = bytes(300_000)
    cluster.run(running)
    assert (paris["count"], reasons) == (40, {""})
    assert copies or not needs_copy


REMOVALS = {
    "entry": lambda data: data.expiring("sessions").discard("eve"),
    "name": lambda data: data.map("users").discard("eve"),
    "pop": lambda data: data.map("users").pop("eve", None),
    "map": lambda data: data.map("users").clear(),
    "counter": lambda data: data.map("users").counter("eve").reset(),
    "record": lambda data: data.records("users", make_dataclass("User", [("name", str)])).pop("eve", None),
    "records": lambda data: data.records("users", make_dataclass("User", [("name", str)])).clear(),
}


@pytest.mark.parametrize("removal", REMOVALS)
def test_a_removal_of_what_the_copy_lacks_reaches_the_member_or_fails(cluster, removal):
    paris = cluster.replica("paris", followers="write")
    cluster.follower("web")
    data = cluster.blocking("web")
    cluster.stall("web", "paris", 1)
    if removal == "entry":
        paris.expiring("sessions").set("eve", 1, seconds=999)
    else:
        paris.map("users").counter("eve").increment()
    REMOVALS[removal](data)
    assert paris.value == data.value == {}
    cluster.partition("web")
    cluster.advance(30)
    with pytest.raises(WriteError, match="not made"):
        REMOVALS[removal](data)


def test_the_examples_rate_limit_admits_its_number_of_simultaneous_requests(cluster, monkeypatch):
    monkeypatch.setitem(sys.modules, "fastapi", mock.MagicMock())
    admit = runpy.run_path(str(ROOT / "examples/web/flags_app.py"))["admit"]
    cluster.replica("paris", followers="write")
    admit.__globals__["data"] = cluster.follower("web")

    async def requests():
        return await asyncio.gather(*(admit(user) for _ in range(200) for user in ("ada", "eve")))

    admitted = cluster.run(requests())
    assert (sum(admitted[::2]), sum(admitted[1::2])) == (20, 20)


def test_nothing_reaches_a_follower_before_it_is_on_the_members_disk(cluster, monkeypatch):
    paris = cluster.replica("paris", followers="write", durability="interval")
    writer, reader = cluster.followers(["writer", "reader"])
    synced = asyncio.Event()
    monkeypatch.setattr(GroupInternals, "on_disk", lambda _: synced.wait())
    writing = cluster.network.loop.create_task(increment(writer))
    cluster.advance(2)
    assert (paris.value, reader.value, writer.value, writing.done()) == ({"count": 1}, {}, {}, False)
    synced.set()
    cluster.run(writing)
    cluster.settle()
    assert reader.value == writer.value == {"count": 1}


def test_the_age_grows_at_a_member_that_is_cut_off_and_followers_move_if_they_can(cluster):
    _, tokyo, _ = three(cluster)
    bound = cluster.follower("bound", of="paris")
    free = cluster.followers([f"web{number}" for number in range(12)])
    assert "paris" in {each.member for each in free}
    isolate(cluster, "paris")
    tokyo["flag"] = "new"
    cluster.advance(40)
    assert "flag" not in bound
    assert bound.age >= 40
    assert all(each["flag"] == "new" and each.age < 10 for each in free)
    assert cluster.follower("newcomer", of="paris").age >= 40


def test_the_age_counts_a_backlog_on_a_slow_link(cluster):
    paris, tokyo, lima = three(cluster)
    far, behind_member = cluster.follower("far", of="tokyo"), cluster.follower("near", of="paris")
    cluster.link("far", "tokyo", mbit=0.1)
    cluster.uplink("paris", mbit=0.1)
    cluster.link("paris", "near")
    for number in range(100):
        tokyo[str(number)] = cluster.random.randbytes(10_000)
    cluster.advance(40)
    assert len(lima) == 100 > max(len(far), len(paris))
    assert min(far.age, behind_member.age) >= 39


def test_a_member_without_a_majority_serves_with_an_unknown_age(cluster):
    three(cluster)
    cluster.kill("tokyo")
    cluster.kill("lima")
    web = cluster.follower("web")
    cluster.run(increment(web))
    assert (web["count"], web.age) == (1, math.inf)


def test_a_rolling_restart_fails_no_write_and_makes_no_copy(cluster):
    three(cluster)
    fleet = cluster.followers([f"web{number}" for number in range(12)])
    copies = []
    for follower in fleet:
        follower.subscribe(lambda change: change.dot.counter or copies.append(change))

    async def write(follower):
        for _ in range(15):
            await increment(follower)
            await asyncio.sleep(0.25)

    writers = [cluster.network.loop.create_task(write(each)) for each in fleet]
    for name in MEMBERS:
        cluster.advance(1)
        cluster.restart(name)
    cluster.run(asyncio.gather(*writers))
    cluster.settle()
    assert {each["count"] for each in fleet} == {180}
    assert not copies


def test_followers_that_have_written_and_gone_leave_no_trace(cluster):
    paris = cluster.replica("paris", followers="write")
    for number in range(30):
        cluster.follower(f"web{number}")
        cluster.blocking(f"web{number}").text("text").append("x")
        cluster.kill(f"web{number}")
    cluster.advance(15)
    stored = b"".join(paris.group.state.values())
    assert paris["text"] == "x" * 30
    assert b"follower" not in stored
    assert len(stored) < 400
    assert paris.status().followers == 0


def test_a_follower_that_stops_reading_gets_a_new_copy(cluster, monkeypatch):
    monkeypatch.setattr(stream, "TAIL_BYTES", 200_000)
    paris = cluster.replica("paris", followers="read")
    slow, quick = cluster.followers(["slow", "quick"])
    cluster.link("paris", "slow", mbit=1, buffer=50_000)
    changes = []
    slow.subscribe(changes.append)
    for number in range(60):
        paris["value"] = bytes([number]) * 50_000
        cluster.advance(0.02)
    cluster.advance(1)  # Even a good link delays some packets. The slow one would need 24 s for all values.
    assert quick["value"] == paris["value"]
    cluster.advance(30)
    assert slow["value"] == paris["value"]
    assert len(changes) < 30
    assert [change.paths for change in changes if not change.dot.counter] == [(("value",),)]


def test_the_number_of_followers_is_limited(cluster, monkeypatch):
    monkeypatch.setattr(follower_server, "MOST_FOLLOWERS", 2)
    cluster.replica("paris", followers="read")
    cluster.followers(["one", "two"])
    with pytest.raises(TimeoutError, match="2 followers, which is the limit"):
        cluster.follower("three", timeout=5)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("members", [1, 3])
@pytest.mark.parametrize("later_writes", [0, 5, 30])
@pytest.mark.parametrize("restarts_again", [False, True])
def test_a_restored_group_ends_in_agreement(cluster, members, later_writes, restarts_again):
    names = MEMBERS[:members]

    def stop_all():
        cluster.settle()
        for name in names:
            cluster.kill(name)

    def start_all():
        for name in names:
            cluster.restart(name)
        cluster.settle()

    def write(name, count):
        for number in range(count):
            cluster[names[-1]].map(name)[str(number)] = number
        cluster.advance(3)

    for name in names:
        cluster.replica(name, followers="read")
    write("kept", 1)
    stop_all()
    for name in names:
        shutil.copytree(internals.folder_of(cluster, name), f"{internals.folder_of(cluster, name).parent}/{name}")
    start_all()
    web = cluster.follower("web", of="paris")
    write("lost", 5)
    assert "lost" in web
    cluster.partition("web")
    stop_all()
    for name in names:
        folder = internals.folder_of(cluster, name)
        shutil.rmtree(folder)
        shutil.copytree(folder.parent / name, folder)
    start_all()
    write("later", later_writes)
    if restarts_again:
        stop_all()
        start_all()
    cluster.heal()
    cluster.advance(40)
    assert web.value == cluster["paris"].value
    assert "lost" not in web


def test_a_new_group_replaces_the_copy_only_if_every_address_has_it(cluster):
    cluster.replica("paris", followers="read", journal=False)["old"] = 1
    cluster.replica("tokyo", followers="read", journal=False)
    one, both = cluster.follower("one", of="paris"), cluster.follower("both")
    cluster.kill("tokyo")
    cluster.kill("paris")
    cluster.restart("paris")["new"] = 1
    cluster.advance(30)
    assert (one.value, both.value) == ({"new": 1}, {"old": 1})
    assert "another group" in both.why_not_ready()
    assert both.age >= 30


def test_former_members_cause_no_copy(cluster):
    paris, *_ = three(cluster)
    fleet = cluster.followers([f"web{number}" for number in range(6)])
    copies = []
    for follower in fleet:
        follower.subscribe(lambda change: change.dot.counter or copies.append(change))
    guest = cluster.replica("guest")
    guest["note"] = 1
    cluster.run(guest.leave())
    cluster.advance(30)
    assert b"guest" not in b"".join(paris.group.state.values())
    for name in MEMBERS:
        cluster.restart(name)
        cluster.advance(5)
    assert all(each.member and each["note"] == 1 for each in fleet)
    assert not copies


def test_a_rate_limit_counts_every_follower_whatever_its_clock_and_is_swept(cluster):
    paris = cluster.replica("paris", followers="write")
    fleet = cluster.followers([f"web{number}" for number in range(5)])
    cluster.set_clock("web0", 3600)
    cluster.advance(6)

    async def count(follower):
        async with follower.batch():
            follower.expiring("requests").increment("ada", seconds=1.5)

    async def all_count():
        await asyncio.gather(*map(count, fleet))

    for _ in range(4):  # most windows begin while the last one's entry is expired, and not swept yet
        cluster.run(all_count())
        cluster.advance(0.6)
        assert {each.expiring("requests")["ada"] for each in fleet} == {5}
        cluster.advance(1.2)  # a follower knows the time of its site only to within their delay
    cluster.advance(5)
    assert paris.value == {}


def test_followers_of_a_worker_outlast_its_eviction(cluster):
    paris = cluster.replica("paris")
    worker = cluster.worker("web", followers="write")
    follower = cluster.follower("reader", of="web")
    cluster.settle()
    paris.evict("web")
    paris["after"] = 1
    cluster.advance(30)
    cluster.run(increment(follower))
    assert follower.value == worker.value == {"after": 1, "count": 1}
