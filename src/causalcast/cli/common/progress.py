"""This module shows progress on stderr: in one changing line on a terminal, and as a line now and then in a log."""

import contextlib
import time
from collections.abc import Callable, Iterator
from typing import Final

from rich.text import Text

from causalcast.cli.common.console import stderr_console

LINE_SECONDS: Final = 10.0
"""The pause between two lines where there is no terminal. Shorter work prints none."""


@contextlib.contextmanager
def showing(title: str) -> Iterator[Callable[[str], None]]:
    """A function that shows its text after `title`."""
    console = stderr_console()
    if console.is_terminal:
        with console.status(Text(title)) as status:
            yield lambda text: status.update(Text(f"{title}: {text}"))
        return
    last = time.monotonic()

    def tell(text: str) -> None:
        nonlocal last
        if time.monotonic() - last >= LINE_SECONDS:
            last = time.monotonic()
            console.print(Text(f"{title}: {text}"), soft_wrap=True)

    yield tell


def time_left(started: float, part: float) -> str:
    """An estimate, to append to a line, for work that began at the monotonic time `started` and is `part` done."""
    if not 0 < part < 1:
        return ""
    seconds = (time.monotonic() - started) * (1 - part) / part
    return f", about {seconds:.0f} s left" if seconds < 120 else f", about {seconds / 60:,.0f} min left"
