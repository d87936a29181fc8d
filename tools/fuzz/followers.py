"""The target `follower`: a replica that serves followers hears whatever bytes the fuzzer makes.

The two low bits of an input's first byte say what the rest is:

| | the rest |
|---|---|
| 0 | all that comes behind a follower's hello |
| 1 | the first message |
| 2 | a message after the copy |
| 3 | the body of a write's batch, which gets a right header and checksum |
"""

import asyncio
import struct
import zlib
from contextlib import ExitStack, suppress
from pprint import pformat
from typing import Final

import msgspec

from causalcast.datatypes import SharedMap
from causalcast.datatypes.documents.stream import OFFER, POSITION, Accept, Follow, Ping, WriteRequest
from causalcast.runtime.links.clients import FOLLOWERS, ClientDialler, message_frame
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.frames import PARTED, LinkError, data_frame
from causalcast.testing import Cluster
from fuzz.member import FaultError

INPUTS_FOR_EACH_CLUSTER: Final = 200
"""Accepted writes pile up, so the members start anew after so many inputs."""
_BATCH_HEADER: Final = struct.Struct(">3sBI")
_DRAFTED_AT: Final = 1_800_000_000
_SENT_FROM: Final = _DRAFTED_AT + 55
"""The times of day are fixed, so that a run repeats. The entry of `seeds` expires in the life of each cluster."""


def _fill(data: SharedMap) -> None:
    data.text("text").append("some text")
    data.sequence("cards").append_map({"title": "one"})
    data.sequence("cards").extend([1, 2])
    data.map("map")["key"] = [1, {"two": 2}]
    data.counter("count").increment()


def seeds() -> list[bytes]:
    """Return right messages, and the batches of right writes of every type."""
    messages = Follow(None), Follow({"paris": 2}), Accept(copy=False), Ping((1.0, 2.0), is_ahead=True)
    found = [bytes([kind]) + msgspec.msgpack.encode(each) for each in messages for kind in (1, 2)]
    found.append(b"\0" + b"".join(map(message_frame, messages)))
    with Cluster(seed=1, time_of_day=_DRAFTED_AT) as cluster:
        _fill(cluster.replica("paris", followers="write"))
        follower = cluster.follower("web")
        for write in (
            lambda: _fill(follower),
            lambda: follower.text("text").__delitem__(slice(1, 4)),
            lambda: follower.sequence("cards").move(0, 2),
            lambda: follower.sequence("cards").pop(),
            lambda: follower.discard("map"),
            lambda: follower.setdefault("default", 1),
            lambda: follower.set("tags").add("tea"),
            lambda: follower.flag("flag").enable(),
            lambda: follower.cell("cell").append(b"more"),
            lambda: follower.expiring("limits").increment("ada", seconds=60),
        ):
            _, request = follower._host.drafted(write)
            assert request is not None
            found.append(b"\3" + request.payload[_BATCH_HEADER.size :])
            found.append(b"\2" + msgspec.msgpack.encode(WriteRequest(0, request.payload, ["limits"])))
    return found


def _look_alike(one: object, other: object) -> bool:
    """Compare values as text, which tells 1 from True and takes NaN for NaN. Only the slower form sorts a set."""
    return repr(one) == repr(other) or pformat(one, width=1, sort_dicts=False) == pformat(
        other, width=1, sort_dicts=False
    )


class Target:
    """Two replicas and a right follower, which must all stay well."""

    def __init__(self) -> None:
        self._exits = ExitStack()
        self._runs = 0

    def close(self) -> None:
        """End the cluster."""
        self._exits.close()

    def run(self, data: bytes) -> None:
        """Send one input. Raises `FaultError`, and what a task or callback of a member has left uncaught."""
        if self._runs % INPUTS_FOR_EACH_CLUSTER == 0:
            self.close()
            self._cluster = self._exits.enter_context(Cluster(seed=1, time_of_day=_SENT_FROM))
            _fill(self._cluster.replica("paris", followers="write", journal=False))
            self._cluster.replica("tokyo", journal=False)
            self._cluster.follower("web", of="paris")
        self._runs += 1
        cluster = self._cluster
        if data:
            cluster.run(self._send(data[0] & 3, data[1:]))
        copies = [cluster[name] for name in ("paris", "tokyo", "web")]
        token = None
        while token != copies[0].token():  # Paris may sweep an expired entry while the others catch up.
            token = copies[0].token()
            for copy in copies[1:]:
                cluster.run(copy.wait_for(token, timeout=1))
        if any(copy.why_not_ready() or not _look_alike(copy.value, copies[0].value) for copy in copies):
            raise FaultError(f"after {data!r} the copies are not ready, or differ")

    async def _send(self, kind: int, rest: bytes) -> None:
        dialler = ClientDialler(None, None, "fuzzer")
        with suppress(LinkError):
            async with dialler.link(Address.parse(self._cluster["paris"].group.address), FOLLOWERS) as link:
                if kind >= 2:
                    link.send(message_frame(Follow(None)))
                    await link.read(OFFER)
                    link.send(message_frame(Accept(copy=True)))
                    await link.read(POSITION)
                if kind == 3:
                    payload = _BATCH_HEADER.pack(b"\xc1DT", 2, zlib.crc32(rest)) + rest
                    rest = msgspec.msgpack.encode(WriteRequest(0, payload, ["limits"]))
                link.send(data_frame(0, rest) if kind else rest)
                await asyncio.sleep(0.05)
        await dialler.close(PARTED)
