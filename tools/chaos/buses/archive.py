"""The program of a member that has a journal. It is no bus, publishes nothing, and reads what the buses publish."""

import asyncio
from typing import Any, Final, override

import causalcast
from causalcast import protocols
from chaos.buses.programs import Process
from chaos.buses.readers import Reader
from chaos.buses.record import READ_TOPICS

SLOW_MESSAGE_S: Final = 0.05
"""How long a slow archive takes for each message, so that it can end in the middle of a batch."""


class Archive(Process):
    """A process with one group. It exits when the group ends, and its supervisor starts it again."""

    @override
    def _open(self, options: dict[str, Any]) -> Any:
        assert self._member.disk is not None
        plain_name = protocols.stack(self._record.plan.stack).plain_name
        if "peers" in options:
            options["peers"] = {plain_name(name): address for name, address in options["peers"].items()}
        options["redeliver"] = self._redelivers
        return causalcast.open(plain_name(self.life.name), journal=self._member.disk.folder / "journal", **options)

    @property
    def _redelivers(self) -> bool:
        return any(fault.kind == "slow-archive" and fault.count for fault in self._record.plan.faults)

    @override
    async def serve(self) -> None:
        stack = protocols.stack(self._record.plan.stack)
        topics = {stack.plain_topic(topic): topic for topic in READ_TOPICS}
        try:
            await self.bus.__aenter__()
            self._note_entered()
            for key in topics:
                self.bus.subscribe(key)
            self.is_ready = True
            self._member.changed.set()
            await self._store(self._world.readers.begin_archive(self.life), topics)
        except (causalcast.JoinError, causalcast.EvictedError) as error:
            self._record.history.raised(self.life.name, error)
            self._record.note(f"{self.life.label} exits: {error}")
        self._world.exit_soon(self)

    async def _store(self, reader: Reader, topics: dict[str, str]) -> None:
        async for event in self.bus:
            if isinstance(event, causalcast.Delivered) and (topic := topics.get(event.message.topic)):
                message = event.message
                number = self._world.numbers[message.payload.partition(b"\n")[0] + b"\n"]
                self._world.readers.archived(reader, number, topic, message.id)
            if self._redelivers:
                self.bus.done()
            if self._member.slowdowns and isinstance(event, causalcast.Delivered):
                await asyncio.sleep(SLOW_MESSAGE_S)

    @override
    async def publish(self, topic: str, key: str = "") -> None:
        """Do nothing."""

    @override
    async def flush(self) -> None:
        """Do nothing."""

    @override
    def look_for_rejoins(self) -> None:
        """Do nothing, since a group does not join again by itself."""

    @override
    async def close(self) -> str:
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)
        await self.bus.close()
        return "journal"
