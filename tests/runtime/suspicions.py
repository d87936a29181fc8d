"""Fixed members that suspect each other quickly."""

from harness.proxy import Proxy


def around(made: dict[tuple[str, str], Proxy], name: str) -> list[Proxy]:
    return [proxy for link, proxy in made.items() if name in link]
