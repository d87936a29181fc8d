"""The storage of an overlay saves the rows of an application with `merge`. It keeps no inputs, and replays nothing.

The launcher calls `open_journal` before the host starts, and the host calls `close` last. `saved_state` has the format
and the rules for writing. Without a journal, this class acts as its base class does.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, override

from causalcast.runtime.hosts.overlay.saved_state import SavedState, open_saved_state
from causalcast.runtime.hosts.storage import Storage
from causalcast.runtime.journal.database import JournalOwner
from causalcast.runtime.limits import LAST_FRAMES_S

if TYPE_CHECKING:
    from causalcast.runtime.hosts.overlay.host import OverlayHost


class OverlayStorage(Storage):
    """The saved state of one member of an overlay, if it has one."""

    _host: OverlayHost

    def __init__(self, host: OverlayHost) -> None:
        super().__init__(host)
        self._saved: SavedState | None = None

    async def open_journal(self, owner: JournalOwner) -> None:
        """Load the saved state, if the settings name a journal. Call this before `start`. Raises `JournalError`."""
        host = self._host
        if host.settings.journal is not None and host.replicated_rows is not None and host.layer is not None:
            self._saved = await open_saved_state(host.settings.journal, owner, host, host.replicated_rows, host.layer)

    @property
    @override
    def unwritable(self) -> str:
        return "" if self._saved is None else self._saved.obstacle

    @override
    async def secure(self, *, on_disk: bool = False) -> None:
        if self._saved is not None:
            await self._saved.commit()

    @override
    def try_commit(self, on_end: Callable[[bool], object], *, may_block: bool) -> bool:
        if self._saved is not None:
            self._saved.request(on_end)
        return self._saved is None

    def save_soon(self) -> None:
        """Begin to save the rows, without waiting for the result."""
        if self._saved is not None:
            self._saved.request(lambda _: None)

    async def close(self, end: float) -> None:
        """Save the rows and close the file, if possible before `time.monotonic` reaches `end`."""
        if self._saved is not None:
            await self._saved.close(max(end - time.monotonic(), LAST_FRAMES_S))
