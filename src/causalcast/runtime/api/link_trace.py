"""The link trace is a file with a row for each frame that a member sends or receives, see `open(link_trace=...)`."""

import asyncio
import logging
import os

from causalcast.model import Roster
from causalcast.protocols import Stack
from causalcast.protocols.link_rows import LinkRows
from causalcast.runtime.api.tracing import open_sink
from causalcast.runtime.hosts.base import BaseHost
from causalcast.runtime.limits import TRACE_FLUSH_S
from causalcast.trace import TraceEvent


class LinkTrace:
    """Writes a trace row for each frame of a member.

    After a write error the trace ends, but the member keeps running.
    """

    def __init__(
        self, host: BaseHost, folder: str | os.PathLike[str], stack: Stack, roster: Roster, *, goes_on: bool
    ) -> None:
        """With `goes_on`, append to the trace of an earlier run. Raises `OSError` if the file cannot be opened."""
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
        """Flush and close the trace file. The first call raises the `OSError` that ended the trace early, if any."""
        if self._is_closed:
            return
        self._is_closed = True
        self._flushing.cancel()
        self._host.attach_link_trace(None)
        self._sink.close()
        if self._error is not None:
            raise self._error
