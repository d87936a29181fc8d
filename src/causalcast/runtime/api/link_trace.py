"""The file of a member's `send` and `receive` rows, which `causalcast.open(link_trace=...)` asks for."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING

from causalcast.protocols.link_rows import LinkRows
from causalcast.runtime.api.tracing import open_sink
from causalcast.runtime.limits import TRACE_FLUSH_S

if TYPE_CHECKING:
    import os

    from causalcast.model import Roster
    from causalcast.protocols import Stack
    from causalcast.runtime.hosts.base import BaseHost
    from causalcast.trace import TraceEvent


class LinkTrace:
    """Has a host write its link rows from now on. If the file cannot be written, the rows end and the group goes on."""

    def __init__(
        self, host: BaseHost, folder: str | os.PathLike[str], stack: Stack, roster: Roster, *, goes_on: bool
    ) -> None:
        """With `goes_on` the rows of an earlier run are continued. Raises `OSError` if the file cannot be opened."""
        self._host = host
        self._sink, known = open_sink(folder, host.name, goes_on=goes_on)
        self._error: OSError | None = None
        self._is_closed = False
        self._flushing = asyncio.get_running_loop().call_later(TRACE_FLUSH_S, self._flush)
        link_rows = LinkRows(self._write, stack, roster)
        link_rows.numbers[host.name] = known
        host.attach_link_trace(link_rows)

    def _write(self, row: TraceEvent) -> None:
        if self._error is None:
            try:
                self._sink.write(row)
            except OSError as error:
                self._fail(error)

    def _flush(self) -> None:
        try:
            self._sink.flush()
        except OSError as error:
            self._fail(error)
        else:
            self._flushing = asyncio.get_running_loop().call_later(TRACE_FLUSH_S, self._flush)

    def _fail(self, error: OSError) -> None:
        self._error = error
        self._flushing.cancel()
        self._host.attach_link_trace(None)
        self._host.log(logging.ERROR, f"the link trace ends here: {error}")

    def close(self) -> None:
        """Flush and close the file. Raises the `OSError` that ended the rows early, if one did, but only once."""
        if self._is_closed:
            return
        self._is_closed = True
        self._flushing.cancel()
        self._host.attach_link_trace(None)
        self._sink.close()
        if self._error is not None:
            raise self._error
