"""An application whose state is counters."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from causalcast import Group, Message
from tests.runtime.crowd import Crowd


class Counters:
    """Members that count how often each payload was applied."""

    def __init__(self, exits: AsyncExitStack, folder: Path | None) -> None:
        self._exits = exits
        self._crowd = Crowd(exits, {"trace": folder and folder / "trace"}, folder)
        self.kill = self._crowd.drop

    async def open(self, name: str, *contacts: Group, **options: Any) -> Group:
        return await self._exits.enter_async_context(self.group(name, *contacts, **options))

    def group(self, name: str, *contacts: Group, **options: Any) -> Group:
        """A member that is not entered yet."""

        def apply(message: Message) -> None:
            key = message.payload.decode()
            group.state[key] = b"%d" % (int(group.state.get(key, b"0")) + 1)
            if key == f"poison for {name}":
                raise ValueError("no such thing")

        group = self._crowd.member(name, **{"join": [each.address for each in contacts], "apply": apply, **options})
        return group


@asynccontextmanager
async def counters(folder: Path | None = None) -> AsyncIterator[Counters]:
    async with AsyncExitStack() as exits:
        yield Counters(exits, folder)
