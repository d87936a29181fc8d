"""An exception in a simulated process, named with the process, the virtual time and the seed that repeat it."""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from causalcast.model.loading import describe
from causalcast.simulation.simulator.watchdog import ProtocolHang

if TYPE_CHECKING:
    from causalcast.simulation.simulator.simulator import Simulator

_NOTE: Final = "in the simulated process "


@contextlib.contextmanager
def noting_failures(simulator: Simulator) -> Iterator[None]:
    """Add a note to an exception that came through a process. Its stack says which, so events pay nothing for this."""
    try:
        yield
    except (Exception, ProtocolHang) as error:
        names = {
            id(part): name
            for name, host in simulator.hosts.items()
            for process in [getattr(host, "process", None)]
            for part in (host, process, getattr(process, "dissemination", None))
            if part is not None
        }
        frames = [frame.f_locals for frame, _ in traceback.walk_tb(error.__traceback__)]
        found = [name for each in frames for key in ("self", "port") if (name := names.get(id(each.get(key))))]
        if found:
            error.add_note(
                f"{_NOTE}{found[-1]} of {simulator.stack.name!r} at {simulator.queue.now / 1e9:.6f} s of virtual time, "
                f"seed {simulator.seed}"
            )
        raise


def failure_text(error: BaseException) -> str | None:
    """One line on the failure of a simulated process; `None` if `error` is none."""
    note = next((note for note in getattr(error, "__notes__", ()) if note.startswith(_NOTE)), None)
    return None if note is None else f"{describe(error)} {note}"
