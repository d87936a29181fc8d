"""This module converts a journal of the fixed stack `tcb` into one of `tcb-dynamic`, when a member opens it as such.

The launch of a group replays the old journal without sockets, and passes the resulting snapshot to `convert`.
`protocols.earlier.fixed_tcb` converts the process. One transaction replaces the contents, so the file is always
a whole journal of one of the two stacks.
"""

import contextlib
import sqlite3
from collections.abc import Mapping
from pathlib import Path

import msgspec
from msgspec.structs import replace

from causalcast import protocols
from causalcast.model import ProcessId, Roster, SnapshotError
from causalcast.model.view import ViewState
from causalcast.protocols.earlier.fixed_tcb import message_of, snapshot_of
from causalcast.runtime.journal.database import JournalError, JournalFile, JournalHeader, JournalOwner, explain
from causalcast.runtime.journal.lifecycle import Lifecycle
from causalcast.runtime.journal.snapshot import DynamicHostState, QueuedMessage, decode_state
from causalcast.runtime.links.link import roster_digest
from causalcast.runtime.transport.address import Address
from causalcast.runtime.transport.address_book import BookEntry
from causalcast.runtime.transport.frames import HEADER, data_frame


def convert(
    path: Path, old: JournalOwner, new: JournalOwner, snapshot: bytes, peers: Mapping[ProcessId, Address]
) -> None:
    """Convert a closed `tcb` journal, given its `snapshot`, for the owner `new`, atomically. Raises `JournalError`."""
    try:
        state = _converted(snapshot, old, peers)
        with contextlib.closing(JournalFile(path, old)) as file:
            header = JournalHeader(new, file.check(old))
            file.snapshot()
            last = max((number for number, _ in file.log()), default=file.number)
            file.replace(last, state, (), header)
    except (SnapshotError, OSError, sqlite3.Error) as error:
        raise JournalError(
            f"the journal {path} cannot change to {new.stack!r}: {explain(error)}; it still opens with {old.stack!r}"
        ) from None


def _converted(snapshot: bytes, owner: JournalOwner, peers: Mapping[ProcessId, Address]) -> bytes:
    state = decode_state(snapshot)
    roster = Roster(owner.members)
    if departed := [peer for peer, link in state.links.items() if link.departed]:
        raise SnapshotError(f"{departed[0]} has left the group for good")
    decode = protocols.stack(owner.stack).decoder().decode
    buffered = [decode(frame[HEADER.size :]) for frame in state.frames]
    book = [BookEntry(peer, *peers[peer], link.incarnation) for peer, link in state.links.items()]
    lifecycle = Lifecycle(begun=True, entered=True, busy=True, identity=owner.name, group_id=roster_digest(roster))
    return msgspec.msgpack.encode(
        replace(
            state,
            process=snapshot_of(state.process, roster, owner.name, buffered, state.suffixes),
            frames=[
                data_frame(HEADER.unpack_from(frame)[2], msgspec.msgpack.encode(message_of(message, owner.name)))
                for frame, message in zip(state.frames, buffered, strict=True)
            ],
            queue=[replace(each, version=0) if isinstance(each, QueuedMessage) else each for each in state.queue],
            views={0: roster.names},
            epochs=(ViewState(roster.names, 0, 0, {}, state.suffixes),) if state.suffixes else (),
            suffixes={},
            moving=DynamicHostState(book, {}, {}, {}, lifecycle),
        )
    )
