"""Presence is the values that belong to a running process, such as a cursor or a reachable user.

They are kept in memory only, and travel as notes on empty batches, so they arrive after the writes that preceded them.
A note has either the changes or all values of its process. A member drops the values
of a process that stays out of reach, and asks for them when it is back. A member that restarts under its old
identity begins with a note of all values, which replaces those of its last process.
"""

import asyncio
from collections.abc import Callable, Iterator, MutableMapping
from typing import Any, Final, TypeAlias, override

import msgspec

from causalcast.datatypes.core.copies import check_use
from causalcast.datatypes.core.options import require_plain
from causalcast.datatypes.core.shared import described
from causalcast.datatypes.core.values import checked_text, pack, refusal, unpack
from causalcast.datatypes.features.feed import tell
from causalcast.model import CausalcastError, ProcessId
from causalcast.runtime import Group

MARK: Final = b"\xc1P"
"""The first bytes of a note of presence. No note of a comparison begins with them."""
PRESENCE_BYTES: Final = 2**20
"""The names and values that one process may have."""
ENTRY_BYTES: Final = 32
"""What an entry counts beside its room, name and value. It covers their encoding in a note."""
GONE_S: Final = 2.0
"""The values of a process go when it has been out of reach for so long."""
PACE_S: Final = 0.02
"""Changes within this time leave as one note."""
POLL_INTERVAL_S: Final = 0.25
"""How often the links are looked at while any presence depends on them."""

_ADVICE: Final = "assign the whole value"
_OWN: Final = ""
"""The owner that stands for this process, whose identity changes when a worker opens again."""

_Key: TypeAlias = tuple[str, str]
"""A room and a name in it."""
_Entry: TypeAlias = tuple[int, bytes]
"""The time of a value in microseconds, and the packed value."""


class _Note(msgspec.Struct, array_like=True):
    entries: list[tuple[_Key, _Entry | None]]
    whole: bool
    asks: bool


_decode: Final = msgspec.msgpack.Decoder(_Note).decode


class PresenceTable:
    """The presence that one process knows of, and its subscribers.

    `rooms` and `by_process` have the same entries, and no empty dicts. `own_bytes` is the size of this process's
    entries.
    """

    announcer: Announcer
    """The announcer of the member that the process runs now."""

    def __init__(self) -> None:
        self.rooms: dict[str, dict[str, dict[ProcessId, _Entry]]] = {}
        """The entries by room, name and process."""
        self.by_process: dict[ProcessId, dict[_Key, _Entry]] = {}
        """The entries by process, and then by room and name."""
        self.own_bytes = 0
        self.callbacks: dict[object, tuple[str, Callable[[set[str]], object]]] = {}

    @property
    def own(self) -> dict[_Key, _Entry]:
        """The entries of this process."""
        return self.by_process.get(_OWN, {})

    def change(self, owner: ProcessId, entries: dict[_Key, _Entry | None], *, whole: bool = False) -> None:
        """Set or remove entries of one process, and tell the subscribers. If `whole`, its other entries go."""
        owned = self.by_process.setdefault(owner, {})
        changed: dict[str, set[str]] = {}
        for (room, name), entry in (dict.fromkeys(owned) | entries if whole else entries).items():
            before = owned.pop((room, name), None)
            names = self.rooms.setdefault(room, {})
            owners = names.setdefault(name, {})
            owners.pop(owner, None)
            if entry is not None:
                owned[room, name] = entry
                owners[owner] = entry
            if not owners:
                del names[name]
            if not names:
                del self.rooms[room]
            if owner == _OWN:
                self.own_bytes += _size((room, name), entry) - _size((room, name), before)
            if entry != before:
                changed.setdefault(room, set()).add(name)
        if not owned:
            del self.by_process[owner]
        for room, callback in list(self.callbacks.values()):
            if room in changed:
                tell(callback, set(changed[room]), "a change of presence")

    def forget_own(self) -> None:
        """Drop the entries of this process without telling anybody."""
        callbacks = self.callbacks
        self.callbacks = {}
        self.change(_OWN, {}, whole=True)
        self.callbacks = callbacks


class Announcer:
    """The announcer sends and receives the notes of one member, and follows its links.

    `check` raises if the caller may not use the replica, and `send` broadcasts a note or raises `CausalcastError`.
    """

    def __init__(
        self,
        table: PresenceTable,
        group: Group,
        loop: asyncio.AbstractEventLoop,
        check: Callable[[], None],
        now_us: Callable[[], int],
        send: Callable[[bytes], None],
    ) -> None:
        self.check = check
        self._table = table
        self._group = group
        self._loop = loop
        self._now_us = now_us
        self._send = send
        self._unsent: set[_Key] = set()
        self._whole = False
        self._asks = False
        self._restarted = False
        self._stopped = False
        self._down_since: dict[ProcessId, float] = {}
        self._dropped: set[ProcessId] = set()
        """Members whose values were dropped or ignored, and have to be asked for."""
        self._sending: asyncio.Handle | None = None
        self._polling: asyncio.Handle | None = None
        table.announcer = self

    @property
    def at_rest(self) -> bool:
        """Whether nothing waits to be sent, dropped or asked for."""
        reachable = self._reachable()
        return not (
            self._sending
            or self._table.by_process.keys() - reachable - {_OWN}
            or self._dropped & reachable
            or (self._restarted and reachable)
        )

    def start(self, *, restarted: bool) -> None:
        """Begin. If `restarted`, the others may have values of an earlier process under this identity."""
        self._restarted = restarted
        self.repeat()
        self._poll_later()

    def stop(self) -> None:
        """Withdraw this process's values from the others if that can still be sent, and drop theirs."""
        if self._stopped:
            return
        self._stopped = True
        for timer in filter(None, (self._sending, self._polling)):
            timer.cancel()
        if self._table.own or self._unsent:
            self._try(_Note([], whole=True, asks=False))
        for owner in self._table.by_process.keys() - {_OWN}:
            self._table.change(owner, {}, whole=True)

    def put(self, key: _Key, value: bytes | None) -> None:
        """Set or remove a value of this process. Raises `InvalidValueError` beyond `PRESENCE_BYTES`."""
        table = self._table
        limit = min(PRESENCE_BYTES, self._group.payload_limit // 4)
        candidates = table.rooms.get(key[0], {}).get(key[1], {}).values()
        entry = None if value is None else (max([self._now_us(), *(time + 1 for time, _ in candidates)]), value)
        if table.own_bytes + _size(key, entry) - _size(key, table.own.get(key)) > limit:
            raise refusal(key[1], "added to the presence", f"at most {limit:,} bytes of presence in one process")
        self._unsent.add(key)
        self._send_later()
        table.change(_OWN, {key: entry})

    def repeat(self) -> None:
        """Send all values of this process, if it has any: somebody lacks them."""
        if self._table.own:
            self._whole = True
            self._send_later()

    def hear(self, origin: ProcessId, content: bytes) -> None:
        """Take another member's note. One that cannot be read is ignored."""
        try:
            note = _decode(content[len(MARK) :])
        except ValueError, msgspec.DecodeError:
            return
        if self._stopped:
            return
        if note.asks:
            self.repeat()
        if origin in self._table.by_process or origin in self._reachable():
            self._table.change(origin, dict(note.entries), whole=note.whole)
        elif note.entries:  # it was passed on by another member, and its process may have ended long ago
            self._dropped.add(origin)
        self._poll_later()

    def _reachable(self) -> set[ProcessId]:
        return set(self._group.reachable())

    def _poll_later(self) -> None:
        if self._polling is not None:
            return
        shows_others = bool(self._table.by_process.keys() - {_OWN})
        if self._restarted or self._dropped or shows_others:
            self._polling = self._loop.call_later(POLL_INTERVAL_S, self._poll)

    def _poll(self) -> None:
        """Drop the values of processes that stay out of reach, and ask for those that are back."""
        self._polling = None
        reachable = self._reachable()
        members = set(self._group.members)
        now = self._loop.time()
        # A restored member that is partitioned must not use its message numbers again for a mere greeting.
        if (self._restarted and reachable) or self._dropped & reachable:
            self._whole = True
            self._asks = True
            self._restarted = False
            self._send_later()
        down = sorted(self._table.by_process.keys() - (reachable & members) - {_OWN})
        self._down_since = {owner: self._down_since.get(owner, now) for owner in down}
        self._dropped -= reachable
        for owner in down:
            if owner not in members or now - self._down_since[owner] >= GONE_S:
                self._dropped.add(owner)
                self._table.change(owner, {}, whole=True)
        self._dropped &= members
        self._poll_later()

    def _send_later(self, seconds: float = PACE_S) -> None:
        if self._sending is None and not self._stopped:
            self._sending = self._loop.call_later(seconds, self._flush)

    def _flush(self) -> None:
        """Send the changes of this process as one note, or try again later."""
        self._sending = None
        own = self._table.own
        # Removals are not bounded by `PRESENCE_BYTES`, and all values are.
        whole = self._whole or sum(_size(key, (0, b"")) for key in self._unsent) > self._table.own_bytes
        entries = [(key, own.get(key)) for key in (own if whole else sorted(self._unsent))]
        if self._try(_Note(entries, whole, self._asks)):
            self._unsent.clear()
            self._whole = False
            self._asks = False
        else:
            self._send_later(POLL_INTERVAL_S)

    def _try(self, note: _Note) -> bool:
        try:
            self._send(MARK + msgspec.msgpack.encode(note))
        except CausalcastError:
            return False
        return True


class Presence(MutableMapping[str, Any]):
    """A map of plain values that last only as long as the processes that set them (awareness, in Yjs).

    `Replica.presence` returns the map. Reads show the values of all processes that this process reaches. Writes
    and deletions change only the values of this process, and are not part of a batch. If several processes set the same
    name, the latest value is shown.
    """

    __slots__ = ("_room", "_table")

    def __init__(self, table: PresenceTable, room: str) -> None:
        self._table = table
        self._room = checked_text(room, "the name of a room")

    @override
    def __repr__(self) -> str:
        return described(self, self.__len__, self._room)

    @property
    def value(self) -> dict[str, Any]:
        """A copy of all values, sorted by name."""
        check_use(values := {name: self[name] for name in self}, _ADVICE)
        return values

    @override
    def __getitem__(self, name: str) -> Any:
        check_use(value := unpack(max(self._names()[name].values())[1]), _ADVICE, "__getitem__")
        return value

    @override
    def __iter__(self) -> Iterator[str]:
        return iter(sorted(self._names()))

    @override
    def __len__(self) -> int:
        return len(self._names())

    @override
    def __setitem__(self, name: str, value: object) -> None:
        self._table.announcer.check()
        self._table.announcer.put((self._room, checked_text(name, "a name")), pack(value))

    @override
    def __delitem__(self, name: str) -> None:
        if _OWN not in self._names().get(name, ()):
            raise KeyError(name)
        self._table.announcer.put((self._room, name), None)

    @override
    def get(self, name: str, default: Any = None) -> Any:
        """Return a copy of the value of a name, or `default`."""
        if (value := super().get(name, default)) is not default:
            check_use(value, _ADVICE, "get")
        return value

    @override
    def setdefault(self, name: str, default: Any = None) -> Any:
        """Return a copy of the value of a name, which is first assigned `default` if it has none."""
        check_use(value := self.get(name, default), _ADVICE, "setdefault")
        if name not in self:
            self[name] = default
        return value

    def discard(self, name: str) -> None:
        """Remove this process's value of a name, if it has one."""
        if _OWN in self._names().get(name, ()):
            del self[name]

    @override
    def clear(self) -> None:
        """Remove all values of this process."""
        for name in self:
            self.discard(name)

    def subscribe(self, callback: Callable[[set[str]], object]) -> Callable[[], None]:
        """Call `callback` with the names that were set or have gone. Returns the function that unsubscribes."""
        self._table.announcer.check()

        def unsubscribe() -> None:
            self._table.callbacks.pop(unsubscribe, None)

        self._table.callbacks[unsubscribe] = self._room, require_plain(callback)
        return unsubscribe

    def _names(self) -> dict[str, dict[ProcessId, _Entry]]:
        self._table.announcer.check()
        return self._table.rooms.get(self._room, {})


def _size(key: _Key, entry: _Entry | None) -> int:
    return 0 if entry is None else len(key[0].encode()) + len(key[1].encode()) + len(entry[1]) + ENTRY_BYTES
