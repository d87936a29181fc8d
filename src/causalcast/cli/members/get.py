"""This module is `causalcast get`: a follower that prints one value."""

import asyncio
import logging
import sys
from contextlib import suppress
from typing import Annotated

import typer

from causalcast.cli.common.errors import EXIT_FAILED, EXIT_NO_NODE, CommandError
from causalcast.cli.members.credentials import SecretFile, TlsAuthority, TlsCertificate, TlsKey, tls_from
from causalcast.datatypes import Follower, follow
from causalcast.datatypes.recovery.export import as_json

OLD_S = 15.0
"""A copy of this age gets a warning."""


def get(
    address: Annotated[str, typer.Argument(metavar="HOST:PORT,...", help="Members that serve followers.")],
    name: Annotated[str, typer.Argument(metavar="NAME", help="A top-level name of the replicated data.")],
    *,
    watch: Annotated[
        bool, typer.Option("--watch", help="Keep running, and print the value again whenever it changes.")
    ] = False,
    timeout: Annotated[float, typer.Option(metavar="SECONDS", min=0, help="How long the first copy may take.")] = 20,
    secret_file: SecretFile = None,
    tls_certificate: TlsCertificate = None,
    tls_key: TlsKey = None,
    tls_authority: TlsAuthority = None,
) -> None:
    """Print a replicated value as one line of JSON. The command is a follower, so it copies all values first.

    Sets are sorted lists. Types that JSON lacks are tagged as in an export. With `--watch`, a missing value is `null`.

    Exits with 1 if there is no such value, and with 2 if no member serves followers. It warns if the value may be
    stale.

    Examples:

    - `causalcast get 127.0.0.1:7400 flags`

    - `causalcast get web1:7400,web2:7400 flags --watch --secret-file secret`
    """
    logging.basicConfig(level=logging.WARNING, format="causalcast: %(message)s")
    addresses = [each.strip() for each in address.split(",")]
    tls = tls_from(tls_certificate, tls_key, tls_authority)
    try:
        asyncio.run(_print(follow(addresses, timeout=timeout, tls=tls, secret_file=secret_file), name, watch=watch))
    except TimeoutError as error:
        raise CommandError(str(error), EXIT_NO_NODE) from None


async def _print(follower: Follower, name: str, *, watch: bool) -> None:
    async with follower:
        changed = asyncio.Event()
        follower.subscribe(lambda _: changed.set(), name)
        changed.set()
        printed = ""
        was_old = False
        while True:
            is_old = follower.age > OLD_S
            if is_old and not was_old:
                print("causalcast: the value may be stale: its member is not connected to a majority", file=sys.stderr)
            was_old = is_old
            if changed.is_set():
                changed.clear()
                line = _line_of(follower, name, may_be_absent=watch)
                if line != printed:
                    print(line, flush=True)
                printed = line
            if not watch:
                return
            with suppress(TimeoutError):
                await asyncio.wait_for(changed.wait(), 1)
            follower.check_open()


def _line_of(follower: Follower, name: str, *, may_be_absent: bool) -> str:
    """Return a value as JSON. Raises `CommandError` if it is missing or held."""
    if name in follower.held_elsewhere:
        raise CommandError(f"{name!r:.80} is kept only by its holders; use `causalcast node --hold --export`", 2)
    if name not in follower and not may_be_absent:
        known = ", ".join(f"{each!r:.40}" for each in follower.keys()[:10]) or "none"
        raise CommandError(f"there is no value {name!r:.80}; the first names are {known}", EXIT_FAILED)
    return as_json(follower._read(name, None))
