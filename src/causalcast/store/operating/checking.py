"""This module asks each site of a store for its problems. A site that is not asked counts as a problem itself."""

import contextlib
import time
from collections import deque
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import redis

from causalcast.store.errors import StoreError
from causalcast.store.migration.servers import as_dict, connection_to, fields_of, title_of
from causalcast.store.operating.problems import LOST, NOW, SITE_DOWN, URL_REMEDY, Problem, links_of, problems_of

ANSWER_S: Final = 10.0
"""How long a site may take for each answer."""


class _Answers(NamedTuple):
    """What one site says of itself."""

    info: dict[str, str]
    others: list[tuple[str, int]]
    """The addresses at which the sites that it reaches serve clients."""


def check(urls: Sequence[str]) -> list[tuple[str, Problem]]:
    """Return the problems of the sites at these URLs, and of all sites that these name, each after its site.

    Sites are asked one after the other. Raises `StoreError` for a malformed URL.
    """
    found: list[tuple[str, Problem]] = []
    checked: set[str] = set()
    connected: set[str] = set()
    tried: set[str] = set()
    waiting: deque[tuple[str, tuple[str, int] | None]] = deque((url, None) for url in urls)
    while waiting:
        url, address = waiting.popleft()
        if address and connected <= checked:
            break
        connection = connection_to(url, address, ANSWER_S)
        if (title := title_of(connection)) in tried:
            continue
        tried.add(title)
        try:
            answers = _ask(connection)
        except (redis.RedisError, StoreError) as error:
            if address is None:  # a site that was only named is reported below, by its name
                found.append((title, Problem(f"is not checked: {error}", URL_REMEDY, SITE_DOWN)))
            continue
        if (site := answers.info["site"]) not in checked:
            checked.add(site)
            found += [(site, problem) for problem in problems_of(answers.info)]
            connected.update(link["site"] for link in links_of(answers.info) if link["up"] == "1")
            waiting += [(url, other) for other in answers.others]
    unasked = Problem("is not checked, since it does not answer from here", URL_REMEDY, SITE_DOWN)
    return found + [(site, unasked) for site in sorted(connected - checked)]


def _ask(connection: Any) -> _Answers:
    """Ask one site, and close the connection. Raises `redis.RedisError`, and `StoreError` if the server is no site."""

    def reply_to(*words: str) -> Any:
        connection.send_command(*words)
        return connection.read_response()

    with contextlib.ExitStack() as exits:
        exits.callback(connection.disconnect)
        info = fields_of(reply_to("INFO", "everything"))
        if "site" not in info:
            raise StoreError("it is no site of causalcast")
        if info.get("loading") == "1":
            return _Answers(info, [])
        lost = as_dict(reply_to("CAUSAL", "LOST", "LIST"))
        has_lost_writes = any(map(lost.get, (b"certain", b"unproven", b"old-journals", b"left-files", b"pending")))
        info |= {LOST: str(int(has_lost_writes)), NOW: str(time.time())}
        others = map(as_dict, reply_to("SENTINEL", "SENTINELS", "mymaster"))
        return _Answers(info, [(each[b"ip"].decode(), int(each[b"port"])) for each in others])
