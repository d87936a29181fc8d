"""A default loses to every assignment that it has not seen, alone or inside a batch."""

import itertools
from contextlib import nullcontext, suppress

import pytest

from causalcast import Group, NoRoomError
from tests.datatypes.network import Member, Network

IN_A_BATCH = pytest.mark.parametrize("in_a_batch", [False, True], ids=["alone", "in a batch"])
HOUR_US = 3600 * 10**6


def give_default(member, value, *, in_a_batch: bool):
    with member.batch() if in_a_batch else nullcontext():
        if in_a_batch:
            member.counter("starts").increment()
        return member.map("settings").setdefault("limit", value)


@IN_A_BATCH
@pytest.mark.parametrize("late_us", [-HOUR_US, HOUR_US])
def test_a_default_loses_to_a_concurrent_assignment_in_every_order_of_arrival(in_a_batch, late_us) -> None:
    network = Network(3)
    operator, worker, other_worker = network.members
    operator.clock_offset = 2 * HOUR_US
    worker.clock_offset = other_worker.clock_offset = operator.clock_offset + late_us
    operator.map("settings")["limit"] = 5
    assert give_default(worker, 100, in_a_batch=in_a_batch) == 100
    assert give_default(other_worker, 200, in_a_batch=in_a_batch) == 200
    for order in itertools.permutations(network.log):
        if not any(early.past & late.bit for early, late in itertools.combinations(order, 2)):
            observer = Member(network, "j")
            for sent in order:
                observer.deliver(sent)
            assert observer["settings"] == {"limit": 5}
    network.rest()
    assert [each["settings"]["limit"] for each in network.members] == [5, 5, 5]


@IN_A_BATCH
def test_of_concurrent_defaults_the_earliest_stays(in_a_batch) -> None:
    network = Network(2)
    early, late = network.members
    late.clock_offset = HOUR_US
    give_default(early, "first secret", in_a_batch=in_a_batch)
    give_default(late, "second secret", in_a_batch=in_a_batch)
    network.rest()
    assert early["settings"] == late["settings"] == {"limit": "first secret"}


def test_an_assignment_after_a_default_in_the_same_batch_is_a_real_one() -> None:
    network = Network(2)
    early, late = network.members
    early["limit"] = 5
    with late.batch():
        late["limit"] = late.setdefault("limit", 100) + 1
        late.setdefault("gone", 1)
        del late["gone"]
    network.rest()
    assert early.value == late.value == {"limit": 101}


def test_a_batch_with_a_default_is_sent_whole_when_it_takes_the_last_room(cluster, monkeypatch) -> None:
    operator, worker = cluster.replica("operator"), cluster.replica("worker")
    cluster.settle()
    changes = []
    worker.subscribe(changes.append)
    operator.update(dict.fromkeys("abcd", 5))
    send, numbers = Group.send, itertools.count(1)

    def send_until_full(group, *arguments, **options):
        tag = send(group, *arguments, **options)
        if next(numbers) == 5:  # the first of the third batch's two messages
            group.declare_backlog_full()
        return tag

    monkeypatch.setattr(Group, "send", send_until_full)
    written = []
    with suppress(NoRoomError):
        for name in "abcd":
            with worker.batch():
                written.append(worker.setdefault(name, 100))
    assert (written, len(changes)) == ([100] * 3, 3)
    worker.group.declare_backlog_full(full=False)
    cluster.settle()
    assert worker.value == operator.value == dict.fromkeys("abcd", 5)
