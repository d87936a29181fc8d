"""Subclasses of containers arrive as the program sees them, in replicas and through the channel layer."""

import asyncio
import collections
import dataclasses
import datetime

import msgspec
import pytest

from causalcast.datatypes import InvalidValueError
from causalcast.testing import Cluster
from causalcast.web.channels import BusChannelLayer
from harness.ports import HOST, free_range


class LastValues(dict):
    """It stores a list for each key, as Django's `QueryDict` does."""

    def items(self):
        return [(key, self[key][-1]) for key in self]


class Errors(collections.UserList, list):
    """It keeps its items outside the list, as Django's `ErrorList` does."""


def reordered():
    value = collections.OrderedDict(a=1, b=2)
    value.move_to_end("a")
    return value


CASES = [
    (LastValues(room=["hall", "lobby"]), {"room": "lobby"}),
    ({"count": Errors(["too many"])}, {"count": ["too many"]}),
    ([(LastValues(deep=[Errors([1])]),)], [[{"deep": [1]}]]),
    (reordered(), {"b": 2, "a": 1}),
    (collections.namedtuple("Point", "x y")(1, 2), [1, 2]),
]
DAY = datetime.date(2030, 1, 2)


@pytest.mark.parametrize(("value", "seen"), [*CASES, (LastValues(day=[DAY, DAY], n=[1]), {"day": DAY, "n": 1})])
def test_a_replica_stores_what_the_program_sees(value, seen):
    with Cluster(seed=1) as cluster:
        replica = cluster.replica("paris", journal=False)
        replica["assigned"] = value
        replica.register("register").set(value)
        replica.sequence("items").append(value)
        assert [repr(each) for each in (replica["assigned"], replica["register"], *replica["items"])] == [
            repr(seen)
        ] * 3


def test_a_replica_refuses_a_subclass_that_contains_itself():
    endless = Errors()
    endless.append(endless)
    with Cluster(seed=1) as cluster, pytest.raises(InvalidValueError, match="levels"):
        cluster.replica("paris", journal=False)["value"] = endless


@dataclasses.dataclass
class Form:
    errors: list


class Reply(msgspec.Struct, frozen=True, rename="camel"):
    field_errors: list


def test_the_channel_layer_carries_what_the_program_sees(tmp_path):
    cases = [*CASES, (Form(Errors(["a"])), {"errors": ["a"]}), (Reply(Errors(["a"])), {"fieldErrors": ["a"]})]

    async def main():
        layer = BusChannelLayer(tmp_path, listen=f"{HOST}:{free_range(1)[0]}")
        try:
            channel = await layer.new_channel()
            await layer.group_add("lobby", channel)
            for value, seen in cases:
                await layer.send(channel, {"value": value})
                await layer.group_send("lobby", {"value": value})
                assert [repr((await layer.receive(channel))["value"]) for _ in range(2)] == [repr(seen)] * 2
        finally:
            await layer.close()

    asyncio.run(main())
