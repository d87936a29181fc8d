"""Fixed members that suspect each other quickly."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from harness.proxy import Proxy


def around(made: dict[tuple[str, str], Proxy], name: str) -> list[Proxy]:
    return [proxy for link, proxy in made.items() if name in link]
