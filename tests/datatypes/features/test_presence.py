"""Values that go with their process, and entries that go at their deadline."""

import pytest

from causalcast.datatypes import InvalidValueError, WrongTypeError
from causalcast.datatypes.features.presence import MARK
from tests.datatypes import internals


@pytest.mark.parametrize("journal", [True, False])
@pytest.mark.parametrize("end", ["kill", "close", "kill and restart at once"])
def test_presence_goes_with_its_process(cluster, end: str, journal: bool) -> None:
    a, b = cluster.replica("a"), cluster.replica("b", journal=journal)
    heard = []
    a.presence("room").subscribe(heard.append)
    a.presence("room")["ada"], b.presence("room")["bo"], b.presence()["elsewhere"] = 1, [2], 3
    cluster.settle()
    assert a.presence("room").value == b.presence("room").value == {"ada": 1, "bo": [2]}
    assert a.value == {}
    if end == "close":
        cluster.run(b.close())
    else:
        cluster.kill("b")
    if "restart" not in end:
        cluster.advance(0.5 if end == "close" else 3)
        assert a.presence("room").value == {"ada": 1}
    b = cluster.restart("b")
    cluster.settle()
    assert a.presence("room").value == b.presence("room").value == {"ada": 1}
    assert not a.presence()
    assert heard == [{"ada"}, {"bo"}, {"bo"}]


def test_each_member_shows_those_that_it_reaches_whatever_has_happened(cluster) -> None:
    held: dict[object, dict[str, int]] = {}
    for name in "abc":
        cluster.replica(name)
    for step in range(60):
        name = cluster.random.choice("abc")
        room, own = cluster[name].presence(), held.setdefault(cluster[name].group, {})
        key = name + str(cluster.random.randrange(3))
        if own.pop(key, None) is None:
            room[key] = own[key] = step
        else:
            del room[key]
        cluster.shake()
        if step % 20 == 19:
            cluster.partition(alone := cluster.random.choice("abc"))
            for sides in ([[alone], set("abc") - {alone}], ["abc"]):
                cluster.settle()
                for side in sides:
                    expected = {key: value for each in side for key, value in held.get(cluster[each].group, {}).items()}
                    assert [cluster[each].presence().value for each in side] == [expected] * len(side)
                cluster.heal()


def test_a_name_of_two_processes_stays_until_both_let_go(cluster) -> None:
    a, b = cluster.replica("a").presence(), cluster.replica("b").presence()
    a["ada"] = "first"
    cluster.settle()
    with pytest.raises(KeyError):
        del b["ada"]
    b["ada"] = "second"
    cluster.settle()
    assert a["ada"] == b["ada"] == "second"
    b.clear()
    cluster.settle()
    assert a["ada"] == b["ada"] == "first"


def test_presence_is_bounded_and_outlives_bad_notes_and_subscribers(cluster) -> None:
    a, b = cluster.replica("a"), cluster.replica("b")
    b.presence().subscribe(lambda _: 1 / 0)
    for _ in range(3):
        a.presence()["large"] = bytes(600_000)
    with pytest.raises(InvalidValueError, match="bytes of presence"):
        a.presence()["more"] = bytes(600_000)
    internals.document_of(a).send_empty(MARK + b"\x01")
    cluster.settle()
    assert list(b.presence()) == ["large"]


def test_an_entry_is_gone_at_its_deadline_and_then_takes_no_space(cluster) -> None:
    a, b = cluster.replica("a"), cluster.replica("b")
    here, there = a.expiring("sessions"), b.expiring("sessions")
    for number in range(500):
        here.set(f"short {number}", number, seconds=10)
    here.set("long", {"user": "ada"}, seconds=20)
    cluster.settle()
    assert (len(there), there["short 7"]) == (501, 7)
    cluster.advance(here.deadline("short 0") - internals.clock_of(here) + 0.001)
    assert (there.value, len(there), "short 7" in there) == ({"long": {"user": "ada"}}, 1, False)
    cluster.advance(15)
    assert a.value == b.value == {}


def test_a_renewal_and_an_increment_outlive_a_concurrent_expiry(cluster) -> None:
    a, b = cluster.replica("a"), cluster.replica("b")
    here, there = a.expiring("e"), b.expiring("e")
    here.set("session", 1, seconds=5)
    assert here.increment("rate", seconds=5) == 1
    cluster.settle()
    assert there.increment("rate", 2, seconds=1000) == 3
    cluster.partition("a")
    there.set("session", 2, seconds=100)
    cluster.advance(10)
    assert here.value == {}
    assert here.increment("rate", seconds=50) == there.increment("rate", seconds=50) == 1
    cluster.heal()
    cluster.settle()
    assert here.value == there.value == {"rate": 2, "session": 2}
    with pytest.raises(WrongTypeError):
        here.increment("session", seconds=1)
    with pytest.raises(InvalidValueError):
        here.set("session", 3, seconds=0)
    here.set("rate", "replaced", seconds=1)
    del here["session"]
    assert here.value == {"rate": "replaced"}


@pytest.mark.parametrize(("second_hit_s", "healed_s"), [(8, 8), (9.9, 10.01), (10.01, 10.01)])
def test_hits_stop_counting_at_the_end_of_their_own_window(cluster, limits, second_hit_s, healed_s) -> None:
    limits(SWEEP_S=1000)  # a sweep that happens to come in time would hide a count that lasts too long
    windows = [cluster.replica(name).expiring("requests") for name in "ab"]
    cluster.partition("a")
    windows[0].increment("client", 90, seconds=10)
    cluster.advance(second_hit_s)
    windows[1].increment("client", seconds=10)
    cluster.advance(healed_s - second_hit_s)
    cluster.heal()
    cluster.advance(13 - healed_s)
    cluster.settle()
    assert [each.value for each in windows] == [{"client": 1}] * 2
    assert windows[0].increment("client", seconds=10) == 2


def test_a_counter_that_an_earlier_release_has_begun_anew_is_counted_whole(cluster) -> None:
    replica = cluster.replica("a")
    window, fields = replica.expiring("requests"), replica.map("requests")
    window.increment("client", 90, seconds=10)
    with replica.batch():  # as that release does, which knows no windows
        fields.map("values").discard("client")
        fields.map("values").counter("client").increment(5)
        fields.sorted_set("deadlines").add("client", window.deadline("client") + 100)
    cluster.advance(20)
    assert (window["client"], window.increment("client", seconds=10)) == (5, 6)
