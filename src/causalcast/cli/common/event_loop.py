"""The commands that serve for a long time run on uvloop where it is installed, which saves CPU time."""

import asyncio
import contextlib


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a new event loop of uvloop, or else of asyncio."""
    with contextlib.suppress(ImportError):
        import uvloop  # noqa: PLC0415 - optional

        return uvloop.new_event_loop()
    return asyncio.new_event_loop()
