"""The commands about the sites: session tokens, WAIT, comparison, membership and lost writes."""

from __future__ import annotations

import asyncio
import functools
import operator
import time
from functools import partial
from typing import TYPE_CHECKING, Final

from causalcast import member_name
from causalcast.datatypes.core.errors import TokenError
from causalcast.datatypes.core.timeline import Token
from causalcast.store.commands.common import choice, timeout_milliseconds
from causalcast.store.commands.sites.homes import change_table
from causalcast.store.commands.sites.places import change_place, named
from causalcast.store.data.exchange.portable import digest_of_groups
from causalcast.store.data.operations import Place, database_of, key_of
from causalcast.store.engine.client import Client, Wait
from causalcast.store.engine.homes.directory import replaced
from causalcast.store.engine.places.confirming import WaitGoal
from causalcast.store.errors import ReplyError, shown, wrong_arity
from causalcast.store.numbers import integer
from causalcast.store.resp import Arguments, Encoded, Reply
from causalcast.store.table import NO_KEYS, command
from causalcast.support.waiting import poll_until

if TYPE_CHECKING:
    from causalcast.store.engine.engine import Engine

DEFAULT_AFTER_S: Final = 5.0
EVICTION_S: Final = 3.0
"""How long a command waits for the end of an eviction. Clients commonly give up after five seconds."""
_SESSION: Final = "noscript no_multi @connection"
_ADMIN: Final = "admin noscript no_multi"


@command("causal|token", 2, _SESSION, NO_KEYS)
def _token(client: Client, _args: Arguments) -> Reply:
    return str(client.engine.replica.token()).encode()


@command("causal|after", -3, _SESSION, NO_KEYS)
def _after(client: Client, args: Arguments) -> Reply:
    engine = client.engine
    if len(args) > 4:
        raise wrong_arity("causal|after")
    seconds = timeout_milliseconds(args[3]) if args[3:] else DEFAULT_AFTER_S
    try:
        token = Token.parse(args[2].decode("latin-1"), engine.replica.store_id)
    except TokenError as error:
        raise ReplyError(f"ERR {error}") from None

    async def caught_up() -> Reply:
        try:
            async with asyncio.timeout(seconds or None):
                while not engine.replica.covers(token):
                    await engine.sites.arrival()
        except TimeoutError:
            lacking = ", ".join(engine.replica.lacking(token))
            raise ReplyError(
                f"TIMEOUT {engine.name} still lacks writes of {lacking}; try again, or another site"
            ) from None
        return "OK"

    return "OK" if engine.replica.covers(token) else Wait(caught_up)


@command("wait", 3, "@connection", NO_KEYS)
def _wait(client: Client, args: Arguments) -> Reply:
    goal = WaitGoal(integer(args[1]), timeout_milliseconds(args[2]), on_disk=False)
    return client.engine.places.confirming.wait(client, goal)


@command("waitaof", 4, "@connection", NO_KEYS)
def _waitaof(client: Client, args: Arguments) -> Reply:
    local = integer(args[1])
    if local not in {0, 1}:
        raise ReplyError("ERR value is out of range, value must between 0 and 1")
    others = integer(args[2], "ERR value is out of range, must be positive", 0)
    seconds = timeout_milliseconds(args[3])
    if local and not client.engine.config.is_journaled:
        raise ReplyError("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.")
    return client.engine.places.confirming.wait(client, WaitGoal(others, seconds, on_disk=True))


@command("causal|digest", -2, _ADMIN, NO_KEYS)
def _digest(client: Client, args: Arguments) -> Reply:
    places = client.engine.places.directory
    if len(args) > 3:
        raise wrong_arity("causal|digest")
    place = named(client, args[2]) if args[2:] else None
    if place is not None and not places.holds(place):
        raise ReplyError(f"ELSEWHERE only {','.join(place.sites)} hold these keys: ask there")
    digests = (
        int.from_bytes(db.digest(name)) ^ digest_of_groups(db.values[name], name)
        for db in client.engine.databases
        for name in db.values
        if not places.active or places.of_name(name) == place
    )
    return b"%040x" % functools.reduce(operator.xor, digests, 0)


@command("causal|differences", 2, _ADMIN, NO_KEYS)
def _differences(client: Client, _args: Arguments) -> Reply:
    return [[site.encode(), database_of(name), key_of(name)] for site, name in client.engine.sites.differences()]


@command("causal|evict", -3, _ADMIN, NO_KEYS)
def _evict(client: Client, args: Arguments) -> Reply:
    identity = _begin_eviction(client.engine, _site_name(args[2]), forced=_is_forced(args[3:]))

    async def outcome() -> Reply:
        obstacle = await _await_eviction(client.engine, identity)
        return f"PENDING {obstacle}" if obstacle else "OK"

    return Wait(outcome, finite=True)


def _site_name(argument: bytes) -> str:
    return argument[:256].decode(errors="replace")


def _is_forced(rest: Arguments) -> bool:
    return bool(choice(b" ".join(rest), b"", b"force"))


def _begin_eviction(engine: Engine, name: str, *, forced: bool) -> str:
    """Begin to evict a site, and return its identity. Raises `ReplyError`, after which nothing has changed."""
    for site in engine.sites.others() if not forced else ():
        if name in {site, member_name(site)}:
            engine.places.directory.require_not_last(site)
            engine.homes.directory.require_no_quorum_among(engine.peers.names_apart_from(site))
    identity = engine.sites.evict(name)
    engine.peers.note_eviction(identity)
    return identity


async def _await_eviction(engine: Engine, identity: str) -> str:
    """Wait up to `EVICTION_S` until a site is out of the group.

    Return what the eviction still waits for, or nothing.
    """
    sites = engine.sites
    if await poll_until(lambda: identity not in sites.others(), deadline=time.monotonic() + EVICTION_S):
        return ""
    if absent := _absent(engine, member_name(identity)):
        return f"the eviction of {member_name(identity)} ends when these are back or evicted too: {absent}"
    return f"the eviction of {member_name(identity)} ends when all other sites have confirmed it"


def _absent(engine: Engine, ignored: str) -> str:
    """Return the names of the sites that cannot be reached, apart from one."""
    names = {member_name(each) for each in engine.sites.others()}
    return ", ".join(sorted(names - engine.peers.reachable_names() - {ignored}))


@command("causal|replace", -4, _ADMIN, NO_KEYS)
def _replace(client: Client, args: Arguments) -> Reply:
    engine = client.engine
    old = _site_name(args[2])
    new = _site_name(args[3])
    forced = _is_forced(args[4:])
    engine.peers.require_members([new])
    if old == new:
        raise ReplyError(f"ERR name the site that is to replace {old}, after {old}")
    if not (engine.homes.directory.lists(old) or engine.places.directory.listing(old)):
        engine.peers.require_members([old])
    if absent := _absent(engine, old):
        raise ReplyError(f"ERR the change needs {absent}, which cannot be reached: bring it back, or use CAUSAL EVICT")
    for place in engine.places.directory.listing(old) if not forced else ():
        if not engine.places.directory.present(place):
            raise ReplyError(f"ERR no holder of '{shown(place.pattern)}' is left: add FORCE to recreate it empty")
    for site in engine.sites.others() if not forced else ():
        if member_name(site) == old and site not in engine.sites.connected() and engine.sites.link(site).relayed_by:
            raise ReplyError(f"ERR {old} runs, and only its link to this site is down: repair that link, or add FORCE")
    is_dead_member = old in map(member_name, engine.sites.others()) and old not in engine.peers.reachable_names()
    evicted = _begin_eviction(engine, old, forced=forced) if is_dead_member else None

    async def outcome() -> Reply:
        try:
            if evicted and (obstacle := await _await_eviction(engine, evicted)):
                raise ReplyError(f"TIMEOUT {obstacle}")
            await _replace_in_lists(client, old, new)
        except ReplyError as error:
            raise ReplyError(f"{error}. {old} is still in some lists, or a member: repeat CAUSAL REPLACE") from None
        return "OK"

    return Wait(outcome, finite=True)


async def _replace_in_lists(client: Client, old: str, new: str) -> None:
    """Change the table of homes once, and then each place. Raises `ReplyError`."""
    engine = client.engine
    if engine.homes.directory.lists(old):
        await change_table(engine, partial(engine.homes.directory.replace_site, old, new))
    for pattern in [place.pattern for place in engine.places.directory.listing(old)]:
        place = named(client, pattern)  # as it is now, after the changes before
        reply = await change_place(client, Place(pattern, tuple(replaced(place.sites, old, new)), place.strict))
        if isinstance(reply, Encoded) and reply.startswith(b"-"):
            raise ReplyError(reply[1:].strip().decode("latin-1"))
    if engine.homes.directory.lists(old) or engine.places.directory.listing(old):
        raise ReplyError("TRYAGAIN another site has made a change at the same time")


@command("causal|moved", 2, _ADMIN, NO_KEYS)
def _moved(client: Client, _args: Arguments) -> Reply:
    return Wait(client.engine.sites.confirm_move)


@command("causal|resync", -3, _ADMIN, NO_KEYS)
def _resync(client: Client, args: Arguments) -> Reply:
    if not _is_forced(args[3:]):
        client.engine.places.directory.require_not_last(client.engine.replica.identity)
    return Wait(partial(client.engine.sites.resync, client, _site_name(args[2])), finite=True)


@command("causal|found", 2, _ADMIN, NO_KEYS)
def _found(_client: Client, _args: Arguments) -> Reply:
    raise ReplyError("ERR this site is in its group; CAUSAL FOUND is for one that waits and answers -LOADING")


@command("causal|lost", -3, "admin noscript", NO_KEYS)
def _lost(client: Client, args: Arguments) -> Reply:
    sites = client.engine.sites
    match [word.lower() for word in args[2:]]:
        case [b"list"]:
            return Wait(sites.list_lost, finite=True)
        case [b"replay"] | [b"replay", b"unproven"]:
            return Wait(partial(sites.replay_lost, client, unproven=len(args) > 3), finite=True)
        case [b"entry", *_]:
            raise ReplyError("ERR CAUSAL LOST ENTRY is the first command after MULTI, as in the file of lost writes")
    raise ReplyError("ERR use CAUSAL LOST LIST, CAUSAL LOST REPLAY or CAUSAL LOST REPLAY UNPROVEN")


@command("causal|leave", 2, _ADMIN, NO_KEYS)
def _leave(client: Client, _args: Arguments) -> Reply:
    departure = client.engine.departure
    departure.require_possible()
    return Wait(departure.leave, finite=True)
