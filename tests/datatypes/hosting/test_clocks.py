"""One member's clock harms no other member's data."""

import logging

import pytest

HOUR = 3600


def three(cluster, *, journal=True):
    return [cluster.replica(name, journal=journal) for name in ("paris", "tokyo", "lima")]


def stored_sessions(replica):
    return len(replica.map("sessions").map("values"))


@pytest.mark.parametrize("ahead_s", [HOUR, -HOUR])
def test_a_wrong_clock_is_measured_logged_and_outvoted(cluster, caplog, ahead_s):
    paris, _, lima = three(cluster)
    cluster.set_clock("lima", ahead_s)
    cluster.advance(5)
    assert paris.status().clock_offsets == pytest.approx({"tokyo": 0, "lima": ahead_s}, abs=0.1)
    warnings = [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]
    assert any(f"paris: the clock of lima differs from this member's by {ahead_s:+} s" in each for each in warnings)

    paris.expiring("sessions").set("ada", 1, seconds=20)
    lima.expiring("sessions").set("ken", 2, seconds=20)
    cluster.advance(15)
    assert paris.expiring("sessions").value == lima.expiring("sessions").value == {"ada": 1, "ken": 2}
    cluster.advance(15)
    assert stored_sessions(paris) == stored_sessions(lima) == 0

    cluster.set_clock("lima", 0)
    cluster.advance(5)
    assert paris.status().clock_offsets["lima"] == pytest.approx(0, abs=0.1)
    assert "the clock of lima agrees" in caplog.text


@pytest.mark.sampled(2)
@pytest.mark.parametrize("situation", ["among two", "cut off", "stepped while cut off", "restarted while cut off"])
def test_a_clock_that_is_ahead_removes_no_entry(cluster, situation):
    paris = cluster.replica("paris")
    if situation != "among two":
        cluster.replica("tokyo")
    cluster.replica("lima")
    paris.expiring("sessions").set("ada", 1, seconds=1800)
    cluster.settle()
    if situation in ("among two", "cut off"):
        cluster.set_clock("lima", HOUR)
        cluster.advance(5)
    if situation != "among two":
        cluster.partition("lima")
        cluster.set_clock("lima", HOUR)
    if situation == "restarted while cut off":
        cluster.restart("lima")
    cluster["lima"].expiring("sessions")
    cluster.advance(30)
    cluster.heal()
    cluster.settle()
    assert paris.expiring("sessions").value == {"ada": 1}


def test_the_workers_of_a_machine_have_one_vote(cluster):
    paris = cluster.replica("paris")
    workers = [cluster.worker(name, machine="web") for name in ("one", "two", "three")]
    paris.expiring("sessions").set("ada", 1, seconds=1800)
    cluster.set_clock("one", HOUR)
    for each in workers:
        each.expiring("sessions")
    cluster.advance(30)
    assert paris.expiring("sessions").value == {"ada": 1}


@pytest.mark.parametrize("in_batch", [False, True])
def test_a_write_from_the_future_decides_no_later_conflict(cluster, in_batch):
    paris, tokyo, lima = three(cluster)
    cluster.partition("lima")
    cluster.set_clock("lima", HOUR)
    lima["colour"] = "from the future"
    lima.text("title").append("a")
    cluster.set_clock("lima", 0)
    cluster.heal()
    cluster.settle()
    changes = []
    tokyo.subscribe(changes.append, "colour")

    def assign(replica, value):
        replica.update(colour=value, shade=value) if in_batch else replica.register("colour").set(value)

    cluster.partition("paris")
    for _ in range(10):
        assign(paris, "earlier")
        paris.text("title").append("b")
    cluster.advance(1)
    assign(tokyo, "later")
    tokyo.text("title").append("c")
    assert len(changes) == 1
    cluster.heal()
    cluster.settle()
    assert paris["colour"] == "later"
    assert paris.value == tokyo.value == lima.value


def test_a_renewal_does_not_undo_a_concurrent_removal(cluster):
    paris, tokyo = cluster.replica("paris").expiring("sessions"), cluster.replica("tokyo").expiring("sessions")
    for name in ("ada", "ken"):
        paris.set(name, name, seconds=10)
    cluster.settle()
    paris.discard("ada")
    assert [tokyo.touch(name, seconds=30) for name in ("ada", "ken", "nobody")] == [True, True, False]
    cluster.advance(20)
    assert paris.value == tokyo.value == {"ken": "ken"}
    assert (len(tokyo), "ada" in tokyo, tokyo.deadline("ada")) == (1, False, None)
    cluster.advance(20)
    assert cluster["paris"].value == {}
