"""A recorded editing session through a replica with a journal, beside pycrdt in memory: CPU for the whole trace.

    python -m benchmarks.editing_trace automerge-paper.json.gz

The file is one of `sequential_traces` in Joseph Gentle's collection, https://github.com/josephg/editing-traces. Both
libraries make one message for each batch. They take turns in one process, so that a busy machine slows both alike.
"""

import argparse
import asyncio
import gzip
import tempfile
import time
from pathlib import Path
from typing import Any, TypeAlias

import msgspec
import pycrdt

from benchmarks.report import Case, write
from causalcast import datatypes

TURN = 5000
"""Edits of one library before the other has its turn."""
BETWEEN_WAITS = 100
"""Edits between two turns of the event loop."""

Patch: TypeAlias = tuple[int, int, str]


class Transaction(msgspec.Struct, gc=False):
    patches: tuple[Patch, ...]


class Trace(msgspec.Struct, rename="camel"):
    end_content: str
    txns: list[Transaction]


def edit(text: Any, patches: list[Patch]) -> None:
    for position, deleted, inserted in patches:
        if deleted:
            del text[position : position + deleted]
        if inserted:
            text.insert(position, inserted)


def play(text: Any, batch: Any, patches: list[Patch]) -> None:
    if batch is None:
        edit(text, patches)
    else:
        with batch():
            edit(text, patches)


async def compare(patches: list[Patch], end: str, folder: Path, *, batched: bool) -> Case:
    document: Any = pycrdt.Doc({"text": pycrdt.Text()})
    updates: list[bytes] = []
    document.observe(lambda event: updates.append(event.update))
    parts = [patches[at : at + BETWEEN_WAITS] for at in range(0, len(patches), BETWEEN_WAITS)]
    ours = theirs = 0.0
    async with datatypes.open("paris", listen="127.0.0.1:0", journal=folder / f"{batched}.journal") as replica:
        for first in range(0, len(parts), TURN // BETWEEN_WAITS):
            turn = parts[first : first + TURN // BETWEEN_WAITS]
            start = time.process_time()
            for part in turn:
                play(replica.text("text"), replica.batch if batched else None, part)
                await replica.wait_for_room()
            await replica.replicated()
            middle, own = time.process_time(), time.thread_time()
            for part in turn:
                play(document["text"], document.transaction if batched else None, part)
            updates.clear()
            alone = time.thread_time() - own  # the journal's threads may still be at work
            ours, theirs = ours + middle - start + (time.process_time() - middle - alone), theirs + alone
        assert replica.text("text") == str(document["text"]) == end
    name = f"{len(patches):,} edits, {BETWEEN_WAITS if batched else 1} a batch"
    return Case(name, {"causalcast_s": ours, "pycrdt_s": theirs, "ratio": ours / theirs})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", type=Path, help="a trace of ASCII text, since pycrdt counts bytes")
    trace = msgspec.json.decode(gzip.decompress(parser.parse_args().file.read_bytes()), type=Trace)
    patches = [patch for transaction in trace.txns for patch in transaction.patches]
    with tempfile.TemporaryDirectory() as folder:
        runs = [compare(patches, trace.end_content, Path(folder), batched=batched) for batched in (False, True)]
        write("editing_trace", list(map(asyncio.run, runs)))


if __name__ == "__main__":
    main()
