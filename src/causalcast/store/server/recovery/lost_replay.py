"""This module has `CAUSAL LOST LIST` and `CAUSAL LOST REPLAY`, which go through a site's file of lost writes."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Final

from causalcast.store.engine.client import Client, Wait
from causalcast.store.engine.coordination.replay import (
    ALREADY,
    AT_HOME,
    ENDED,
    FAILED,
    MAYBE_NEWER,
    NEWER,
    REPLAYED,
    UNPROVEN,
)
from causalcast.store.errors import ReplyError
from causalcast.store.resp import Arguments, Encoded, Reply, RequestParser, quoted
from causalcast.store.server.recovery.folders import fingerprint_of, folders_of
from causalcast.store.server.recovery.lost_writes import Entries, LostWrites

if TYPE_CHECKING:
    from causalcast.store.engine.engine import Engine

SHOWN: Final = 100
"""Entries or commands of each kind in a reply."""
SHOWN_CHARACTERS: Final = 200
_WITHHELD: Final = NEWER, MAYBE_NEWER, AT_HOME, FAILED


async def listing(lost: LostWrites, engine: Engine, *, pending: int) -> Reply:
    """Return how many batches are certain, unproven and replayed, the first of them, and the ranges discarded.

    `pending` counts the messages of the site's former identity that may still be added to the list.
    """
    counts: Counter[bytes] = Counter()
    shown: dict[bytes, list[Reply]] = {REPLAYED: [], UNPROVEN: []}
    async for entries in lost.entries():
        for header, commands in entries:
            counts[outcome := engine.replayer.outcome(header)] += 1
            if outcome in shown and len(shown[outcome]) < SHOWN:
                when = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(header.clock // 10**6))
                text = "; ".join(quoted([word[:SHOWN_CHARACTERS] for word in each[:9]]) for each in commands[:9])
                shown[outcome].append(f"{header} {when} {text[:SHOWN_CHARACTERS]}")
    return {
        b"file": bytes(lost.path),
        b"certain": counts[REPLAYED],
        b"unproven": counts[UNPROVEN],
        b"replayed": counts[ALREADY],
        b"certain-batches": shown[REPLAYED],
        b"unproven-batches": shown[UNPROVEN],
        b"given-up": lost.given_up,
        b"other-lines": lost.other_lines,
        **await asyncio.to_thread(_files, lost),
        b"pending": pending,
    }


def _files(lost: LostWrites) -> dict[bytes, Reply]:
    """Return the journal's fingerprint, and the files that await `recover` or the operator. Raises `ReplyError`."""
    journal = lost.path.with_suffix("")
    try:
        folders = folders_of(journal)
        left = [file for folder in folders for file in folder.left_files]
        return {
            b"old-journals": [bytes(folder.journal) for folder in folders if folder.awaits_comparison],
            b"left-files": [bytes(file) for file in (*left, lost.withheld_path) if file.exists()],
            b"journal": fingerprint_of(journal),
        }
    except OSError as error:
        raise ReplyError(f"ERR cannot read {error.filename}: {error.strerror}") from None


async def replay(lost: LostWrites, client: Client, *, unproven: bool) -> Reply:
    """Replay the certain entries, or all; return the counts of the outcomes, and the first commands without effect."""
    counts: Counter[bytes] = Counter()
    shown: list[Reply] = []
    async for entries in _groups(lost, client.engine):
        commands: list[Arguments] = []
        for header, rest in entries:
            commands += [header._replace(certain=header.certain or unproven).words(), *rest]
        try:
            report = await _submit(client, commands)
        except ReplyError as error:
            raise ReplyError(f"ERR the replay stopped at {entries[0][0]}, and can be repeated: {error}") from None
        counts.update(report[::2])
        pairs = zip(report[::2], report[1::2], strict=True)
        left = [(reason, text) for reason, text in pairs if reason not in {REPLAYED, ALREADY, UNPROVEN}]
        shown += [b"%b: db %b" % (reason, text[:SHOWN_CHARACTERS]) for reason, text in left[: SHOWN - len(shown)]]
        await lost.withhold([text for reason, text in left if reason != ENDED])
    client.wrote = True
    return {
        **{name: counts[name] for name in (REPLAYED, ALREADY, UNPROVEN, NEWER, MAYBE_NEWER, AT_HOME, ENDED, FAILED)},
        b"not-run": shown,
        b"withheld-file": bytes(lost.withheld_path) if any(counts[reason] for reason in _WITHHELD) else None,
        b"other-lines": lost.other_lines,
    }


async def _groups(lost: LostWrites, engine: Engine) -> AsyncIterator[Entries]:
    """Yield the entries that are submitted together. Those of different places go to different sites."""
    async for entries in lost.entries():
        for group in ([each] for each in entries) if engine.places.directory.active else [entries]:
            yield group


async def _submit(caller: Client, commands: list[Arguments]) -> Arguments:
    """Run entries as one transaction of the caller, as `redis-cli` would."""
    engine = caller.engine
    client = Client(engine, caller.user)
    client.id = caller.id
    client.queued = commands
    reply = engine.execute_again(client, [b"exec"])
    while isinstance(reply, Wait):
        reply = await reply.start()
    engine.writer.end(at_once=True)
    await asyncio.sleep(0)
    if isinstance(reply, Encoded):
        if reply.startswith(b"-"):
            raise ReplyError(reply[1:].strip().decode("latin-1"))
        return RequestParser().feed(bytes(reply))[0]
    if isinstance(reply, ReplyError):
        raise reply
    return list(reply)
