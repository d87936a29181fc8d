"""What a replica tells of a lost batch."""

import json

import pytest

from causalcast.datatypes.recovery.lost import append_to_file, lost_batch
from causalcast.model import Dot, Lost
from tests.datatypes.network import Network
from tests.datatypes.schedules import WRITES, attempt

HANDLES = {
    "enable-wins flag": lambda values, name: values.flag(name),
    "disable-wins flag": lambda values, name: values.flag(name, disable_wins=True),
    "add-wins set": lambda values, name: values.set(name),
    "remove-wins set": lambda values, name: values.set(name, remove_wins=True),
}


def batches(network):
    return [lost_batch(Lost(Dot(*sent.tag.dot), sent.payload)) for sent in network.log]


@pytest.mark.parametrize("kind", sorted(WRITES.keys() - {"text", "seeded text", "sequence", "moves", "items", "map"}))
def test_the_calls_that_it_names_make_the_same_values(kind):
    writes, kind = WRITES[kind], kind.removeprefix("seeded ")
    (loser,), (other,) = (network := Network(1)).members, Network(1).members
    handle = HANDLES.get(kind, lambda values, name: getattr(values, kind.replace(" ", "_").replace("-", "_"))(name))
    for number in range(60):
        attempt(writes[number * 7 % 11 % len(writes)], loser.map("outer"), number)
        for write in (write for batch in batches(network) for write in batch.writes):
            assert (write.path, write.type) == (("outer", "x"), kind)
            if write.method == "clear":
                other.map("outer").discard("x")
            else:
                getattr(handle(other.map("outer"), "x"), write.method)(*write.arguments)
        network.log.clear()
        assert other.value == loser.value


def test_edits_of_a_text_are_told_and_empty_batches_are_not():
    (member,) = (network := Network(1)).members
    member.text("t").append("abc")
    del member.text("t")[1:]
    member.document.send_empty(b"note")
    assert [batch and batch.writes[0][2:] for batch in batches(network)] == [
        ("insert", ("abc",)),
        ("delete", (2,)),
        None,
    ]
    assert lost_batch(Lost(Dot("a", 1), b"no batch")) is None


@pytest.mark.parametrize("kind", sorted(WRITES))
def test_every_kind_of_write_is_kept_in_a_private_file(kind, tmp_path):
    (loser,) = (network := Network(1)).members
    for number in range(60):
        attempt(WRITES[kind][number % len(WRITES[kind])], loser.map("outer"), number)
    lost = list(filter(None, batches(network)))
    for batch in lost:
        append_to_file(str(tmp_path / "lost"), batch)
    kept = map(json.loads, (tmp_path / "lost").read_text().splitlines())
    assert [[write["method"] for write in each["writes"]] for each in kept] == [
        [w.method for w in each.writes] for each in lost
    ]
    assert (tmp_path / "lost").stat().st_mode & 0o777 == 0o600
