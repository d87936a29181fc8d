"""Replicas for tests, and the loop that they run on."""

import asyncio
import functools
from collections.abc import Callable
from typing import Any

from causalcast import datatypes
from causalcast.datatypes import Replica
from tests import clock

ANY_PORT = "127.0.0.1:0"


def on_a_loop(test: Callable[..., Any]) -> Callable[..., None]:
    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        clock.run(asyncio.wait_for(test(**fixtures), 90))

    return run


def replica(name: str, contact: Replica | None = None, listen: str = ANY_PORT, **options: Any) -> Replica:
    return datatypes.open(name, listen=listen, join=() if contact is None else contact.group.address, **options)
