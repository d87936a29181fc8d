"""A call that returns has done what it says, also at an interrupt, behind a hub, and when members go."""

import itertools
import warnings

import pytest

from causalcast import ApplyError, LastHolderError, TopicError
from causalcast.datatypes import SharedCounter
from tests.datatypes import internals
from tests.datatypes.interrupts import interrupted_at
from tests.effort import examples

# ------------------------------------------------------------------ leaving


@pytest.mark.sampled(4)
@pytest.mark.parametrize("kind", ["replica", "blocking", "worker", "group"])
@pytest.mark.parametrize("fault", ["partition", "silent cut"])
def test_a_leave_that_nobody_hears_raises_and_keeps_the_member(cluster, kind, fault):
    start = cluster.group if kind == "group" else cluster.replica
    options = {"apply": lambda _: None} if kind == "group" else {}
    paris = start("paris", **options)
    old = cluster.worker("old") if kind == "worker" else start("old", **options)
    cluster.settle()
    cluster.partition("old") if fault == "partition" else cluster.cut("old", "paris")
    old.send(b"sold") if kind == "group" else old.counter("sold").increment()
    leave = cluster.blocking("old").leave if kind == "blocking" else lambda: cluster.run(old.leave())
    with pytest.raises(LastHolderError, match="stays a member"):
        leave()
    assert "old" in cluster.running
    cluster.heal()
    cluster.settle()
    leave()
    cluster.settle()
    assert paris.status().members == ("paris",)
    assert paris.status().deliveries if kind == "group" else paris["sold"] == 1


def test_a_forced_leave_asks_nobody(cluster):
    cluster.replica("paris")
    old = cluster.replica("old")
    cluster.partition("old")
    cluster.run(old.leave(force=True))
    assert cluster.running == ["paris"]


def test_a_replica_that_has_not_caught_up_in_time_is_not_ready(cluster):
    paris = cluster.replica("paris")
    cluster.run(cluster.replica("tokyo", catch_up=1).close())
    cluster.link("paris", "tokyo", mbit=1)
    for number in range(8):
        paris[f"blob {number}"] = cluster.random.randbytes(100_000)
    tokyo = cluster.restart("tokyo")
    assert tokyo.why_not_ready() == "it is catching up with paris"
    cluster.advance(20)
    assert (tokyo.why_not_ready(), len(tokyo)) == ("", 8)


# ------------------------------------------------------------------ interrupts


def in_a_batch(replica):
    with replica.batch():
        replica.counter("n").increment()
        replica.text("text").append("b")
        replica.setdefault("limit", 5)
        del replica["old"]


@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    "write",
    [lambda replica: replica.counter("n").increment(), lambda replica: replica.discard("old"), in_a_batch],
    ids=["an increment", "a removal", "a batch"],
)
def test_an_interrupt_at_any_point_leaves_a_write_whole_or_absent(cluster, write):
    paris, tokyo = cluster.replica("paris"), cluster.replica("tokyo")
    stops = 0
    for point in itertools.count(step=examples(gate=17, full=1)):
        paris.clear()
        paris["old"] = 1
        write(paris)
        whole = paris.value
        paris.clear()
        paris["old"] = 1
        cluster.settle()
        try:
            with interrupted_at(point):
                write(paris)
            break
        except KeyboardInterrupt:
            stops += "KeyboardInterrupt() interrupted a write" in paris.why_not_ready()
        paris = cluster.restart("paris")
        cluster.settle()
        assert paris.value == tokyo.value
        assert paris.value in ({"old": 1}, whole), point
    assert stops


def test_an_interrupted_broadcast_stops_a_plain_member_whose_journal_has_it_once_or_never(cluster):
    got = []
    cluster.group("tokyo", apply=lambda message: got.append(message.tag.counter))
    paris = cluster.group("paris", apply=lambda _: None)
    for point in range(0, 40, 3):
        try:
            with interrupted_at(point):
                paris.send(b"interrupted")
        except KeyboardInterrupt:
            if paris.status().phase == "failed":
                with pytest.raises(ApplyError, match="interrupted a write"):
                    paris.send(b"refused")
        paris = cluster.restart("paris")
        counter = paris.send(b"next").counter
        cluster.settle()
        assert got == list(range(1, counter + 1))


# ------------------------------------------------------------------ behind a hub


@pytest.fixture
def laptops(cluster):
    cluster.replica("hub")
    for name in ("ana", "ken"):
        cluster.replica(name)
        cluster.dial_only(name)
    cluster.partition("ana")  # ends the connection that the two have made before
    cluster.heal()
    cluster.settle()
    return cluster["ana"], cluster["ken"]


def test_presence_machines_and_settle_work_through_a_hub(cluster, laptops):
    ana, ken = laptops
    ana.presence()["ana"] = "typing"
    ana["note"] = "hello"
    cluster.settle()
    assert (ken["note"], ken.presence().value) == ("hello", {"ana": "typing"})
    assert (ken.group.connected(), ken.group.reachable(), ken.status().relayed) == (
        ["hub"],
        ["ana", "hub"],
        {"ana": "hub"},
    )
    assert ken.machines()["ana"] == {"ana": True}

    cluster.kill("ana")
    cluster.advance(60)
    assert (ken.presence().value, ken.machines()["ana"]) == ({}, {"ana": False})
    cluster.restart("ana")  # it writes nothing, so only the hub can tell that it is back
    cluster.advance(3)
    assert ken.machines()["ana"] == {"ana": True}


@pytest.mark.parametrize("other", ["ken", "hub"])
def test_a_hold_that_no_holder_can_serve_is_refused(cluster, laptops, other):
    ana, _ = laptops
    cluster.run(ana.hold("eu"), 20)
    with pytest.raises(TopicError, match=r"cannot hold 'eu'.*ana"):
        cluster.run(cluster[other].hold("eu"), 40)
    assert not cluster[other].held


def test_a_replica_that_cannot_get_a_held_write_is_not_ready_and_names_the_writer(cluster, laptops):
    ana, ken = laptops
    for name in ("hub", "ana", "ken"):
        cluster.run(cluster[name].hold("eu"))
    cluster.run(cluster["hub"].drop("eu"))
    cluster.advance(60)
    assert ken.why_not_ready() == "", "a comparison of the held name has stopped it"
    ana.map("eu")["customer"] = "Lisbon"
    cluster.advance(10)
    assert ken.why_not_ready().endswith("it has no link to ana")


# ------------------------------------------------------------------ a quiet group


def bytes_among(cluster, names, seconds, each_15_s=lambda: None):
    def carried():
        return sum(itertools.starmap(cluster.carried, itertools.permutations(names, 2)))

    before = carried()
    for _ in range(seconds // 15):
        each_15_s()
        cluster.advance(15)
    return carried() - before


def test_an_absent_member_does_not_keep_the_others_busy(cluster):
    names = [f"m{number}x" for number in range(9)]
    for name in (*names, "zed"):
        cluster.replica(name, compare_every=0)
    cluster.advance(15)
    control = bytes_among(cluster, names, 30)
    cluster.run(cluster["zed"].close())
    cluster.advance(150)
    assert bytes_among(cluster, names, 30) <= 2 * control


@pytest.mark.parametrize(("size", "seconds"), [(12, 90), pytest.param(25, 600, marks=pytest.mark.thorough)])
def test_a_larger_group_compares_more_rarely(cluster, size, seconds):
    replicas = [cluster.replica(f"m{number}x", journal=False) for number in range(size)]
    comparison = internals.document_of(replicas[0]).comparison
    bytes_among(cluster, [], seconds, replicas[0].counter("n").increment)
    assert 1 <= comparison.rounds <= seconds / 15 * (7 / size) ** 2


def visit(cluster, name):
    visitor = cluster.replica(name, journal=False)
    visitor.counter("visits").increment()
    return visitor


@pytest.mark.parametrize("history", [0, 5])
def test_former_replicas_leave_nothing_and_their_tokens_still_work(cluster, history):
    paris = cluster.replica("paris", history=history)
    cluster.replica("tokyo", history=history)
    tokens = []
    for number in range(4):
        visitor = visit(cluster, f"pod{number}x")
        tokens += [visitor.token(), paris.token()]
        cluster.run(visitor.leave())
    for _ in range(4 * history + 1):
        paris.counter("later").increment()
        cluster.advance(3)
    assert not [row for row in paris.group.state.values() if b"pod" in row]
    for replica in (cluster.restart("paris"), cluster.replica("joiner")):
        for token in tokens:
            cluster.run(replica.wait_for(token, timeout=0))


@pytest.mark.parametrize("has_written_before", [False, True])
def test_the_token_of_a_lost_write_goes_on_waiting(cluster, has_written_before):
    paris = cluster.replica("paris")
    lost = visit(cluster, "lost") if has_written_before else cluster.replica("lost", journal=False)
    cluster.settle()
    cluster.partition("lost")
    lost["never"] = "sent"
    token = lost.token()
    cluster.kill("lost")
    paris.evict("lost")
    for _ in range(10):
        paris.counter("later").increment()
        cluster.advance(1)
    for replica in (cluster.restart("paris"), cluster.replica("joiner")):
        with pytest.raises(TimeoutError, match="lacks batches of lost"):
            cluster.run(replica.wait_for(token, timeout=5))


# ------------------------------------------------------------------ everyday calls


@pytest.mark.parametrize("size", [10, 300, 5000])
def test_popitem_gives_the_last_name_whatever_is_written_in_between(cluster, size):
    paris = cluster.replica("paris")
    table = paris.map("table")
    expected = {f"job {number}": number for number in range(size)}
    table.update(expected)
    cluster.advance(2)
    for number in range(200):
        name = f"job {cluster.random.randrange(2 * size)}"
        if number % 4 == 0:
            table[name] = expected[name] = number
        elif number % 4 == 1:
            table.discard(name)
            expected.pop(name, None)
        elif number % 4 == 2 and expected:
            assert table.popitem() == (max(expected), expected.pop(max(expected)))
        elif expected:
            with pytest.raises(ZeroDivisionError), paris.batch():
                raise ZeroDivisionError(table.popitem())


def test_popitem_finds_a_text_that_was_emptied_and_written_again(cluster):
    table = cluster.replica("paris").map("table")
    table.update({f"a{number:03}": number for number in range(100)})
    table.text("z").append("x")
    del table.text("z")[0]
    assert table.popitem() == ("a099", 99)
    table.text("z").append("y")
    assert table.popitem() == ("z", "y")


@pytest.mark.parametrize("remove_wins", [False, True])
def test_pop_empties_a_set_and_gives_no_removed_element(cluster, remove_wins):
    paris, tokyo = (cluster.replica(name).set("jobs", remove_wins=remove_wins) for name in ("paris", "tokyo"))
    paris.update(range(30))
    cluster.advance(5)
    paris.update(range(30, 60))
    tokyo.discard(59)
    cluster.advance(0.02)
    expected = paris.value
    assert sorted(paris.pop() for _ in expected) == sorted(expected)
    with pytest.raises(KeyError):
        paris.pop()


def test_a_large_copy_warns_once_and_names_the_handle(cluster):
    paris = cluster.replica("paris")
    paris.map("sessions").update(dict.fromkeys(map(str, range(2000)), 1))
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        assert paris.map("sessions")["7"] == 1
        assert not caught
        assert paris["sessions"]["7"] == paris.get("sessions")["7"] == 1
    assert [(str(each.message).endswith("map('sessions')"), each.filename) for each in caught] == [(True, __file__)]


def test_a_handle_shows_its_value(cluster):
    paris = cluster.replica("paris")
    paris.map("cart").counter("tea").increment(2)
    paris.set("many").update(range(1001))
    for replica in (paris, cluster.blocking("paris")):
        assert repr(replica.map("cart")) == "<SharedMap 'cart': {'tea': 2}>"
        assert repr(replica.set("many")) == "<SharedSet 'many': 1,001 entries>"
    tea = paris.map("cart").counter("tea")
    cluster.kill("paris")
    assert repr(tea) == f"<{SharedCounter.__name__} 'cart/tea'>"
