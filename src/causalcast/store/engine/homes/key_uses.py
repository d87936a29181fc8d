"""This module records how the keys of each prefix are written, and advises which prefixes need no home.

The *prefix* of a key is its first segments, up to the first that looks like an identifier: `user:` of `user:42:cart`.
A site records only while some keys have a home, since each request passes the routing then anyway. A write costs a
match and a look-up for each key. At `MAX_PREFIXES`, a large family of prefixes is *folded* into its common beginning,
so the advice gets coarser but never less safe.
"""

from __future__ import annotations

import re
import time
from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.store.data.database import Database
from causalcast.store.resp import Arguments
from causalcast.store.table import Command

if TYPE_CHECKING:
    from causalcast.store.engine.places.directory import PlaceDirectory

MAX_PREFIXES: Final = 1024
_FOLDED_SHARE: Final = 16
"""A family is folded only if it has one part in so many of all prefixes, so that folding is rare."""

WRITTEN, COUNTED, POPPED, LOCKED, SCRIPTED, TOGETHER = (1 << bit for bit in range(6))
_WORDS: Final = {
    WRITTEN: b"written",
    COUNTED: b"counted",
    POPPED: b"popped",
    LOCKED: b"locked",
    SCRIPTED: b"scripted",
    TOGETHER: b"together",
}
_MERGING: Final = WRITTEN | COUNTED
_COMMANDS_BY_USE: Final = {
    COUNTED: "incr incrby incrbyfloat decr decrby hincrby hincrbyfloat zincrby",
    POPPED: """lpop rpop lmpop blpop brpop blmpop lmove blmove rpoplpush brpoplpush spop smove zpopmin zpopmax zmpop
        bzpopmin bzpopmax bzmpop getdel hgetdel xreadgroup xclaim xautoclaim rename""",
    LOCKED: "setnx msetnx hsetnx getset renamenx delifeq delex watch",
    SCRIPTED: "eval evalsha fcall",
}
_USES: Final = {name: use for use, names in _COMMANDS_BY_USE.items() for name in names.split()}
_CONDITIONS: Final = frozenset(b"nx xx gt lt get ifeq ifne ifdeq ifdne fnx fxx".split())
_OPTIONS_AT: Final = {"set": slice(3, None), "zadd": slice(2, 4), "hsetex": slice(2, 5)}
"""For the commands that options make conditional: where these options may stand."""
_SEGMENT: Final = rb"[^\d:./|_-]{0,64}\d?[:./|_-]"
_prefix_in: Final = re.compile(rb"(?:%b){1,6}|\D{0,64}" % _SEGMENT).match
_segments_in: Final = re.compile(_SEGMENT).finditer
_WHOLE_KEY: Final = 2**16
"""The `PrefixUse.shared` of keys that were written with no key of another prefix. It is longer than any prefix."""


class PrefixUse(msgspec.Struct, array_like=True):
    """How the keys of one prefix have been written."""

    uses: int = 0
    """A sum of `WRITTEN`, `POPPED` and the like."""
    shared: int = _WHOLE_KEY
    """The fewest first bytes that the prefixes of one request had in common. A longer pattern would split it."""
    is_folded: bool = False
    """The prefix stands for all longer ones too."""

    def add(self, other: PrefixUse) -> None:
        """Count the uses of another site or prefix as these too."""
        self.uses |= other.uses
        self.shared = min(self.shared, other.shared)
        self.is_folded |= other.is_folded


class UseReport(msgspec.Struct, array_like=True):
    """What one site has recorded, and for how many seconds."""

    seconds: int
    prefixes: dict[bytes, PrefixUse]


def _prefix_of(key: bytes) -> bytes:
    found = _prefix_in(key)
    assert found is not None
    return found[0]


def _beginnings(prefix: bytes) -> list[bytes]:
    """Return the beginnings of a prefix that are whole segments, shortest first, from the empty one to the prefix."""
    ends = {0, len(prefix), *(segment.end() for segment in _segments_in(prefix))}
    return [prefix[:end] for end in sorted(ends)]


def _use_of(entry: Command, args: Arguments) -> int:
    """Return how a command uses its keys, or 0 if it only reads them."""
    if use := _USES.get(entry.name):
        return use
    if not entry.writes:
        return 0
    options = _OPTIONS_AT.get(entry.name)
    return LOCKED if options and not _CONDITIONS.isdisjoint(map(bytes.lower, args[options])) else WRITTEN


class KeyUses:
    """The uses that one process has seen. Keys with a place are left out, since other sites must not learn of them."""

    def __init__(self, places: PlaceDirectory) -> None:
        self._places = places
        self._prefixes: dict[bytes, PrefixUse] = {}
        self._began: float | None = None

    def record(self, db: Database, steps: list[tuple[Command, Arguments]]) -> None:
        """Record a command or transaction."""
        if self._began is None:
            self._began = time.monotonic()
        written: set[bytes] = set()
        for entry, args in steps:
            if use := _use_of(entry, args):
                written.update(self._add(db, entry.keys(args), use))
        if len(written) > 1:
            shared = _shared_length(min(written), max(written))
            for prefix in written:
                self._use(prefix).add(PrefixUse(0, shared))

    def record_scripted(self, db: Database, keys: Arguments) -> None:
        """Record keys that a script writes, which it need not have named."""
        self._add(db, keys, SCRIPTED)

    def _add(self, db: Database, keys: Arguments, use: int) -> list[bytes]:
        """Record a use of keys, and return their prefixes."""
        places = self._places
        prefixes = [_prefix_of(key) for key in keys if not places.active or places.is_public(db.name(key))]
        for prefix in prefixes:
            self._use(prefix).uses |= use
        return prefixes

    def _use(self, prefix: bytes) -> PrefixUse:
        """Return the record that counts for a prefix: its own, which may be new, or that of a folded beginning."""
        if (found := self._prefixes.get(prefix)) is not None:
            return found
        if len(self._prefixes) >= MAX_PREFIXES:
            self._fold()
        for beginning in _beginnings(prefix):
            if (found := self._prefixes.get(beginning)) is not None and found.is_folded:
                return found
        return self._prefixes.setdefault(prefix, PrefixUse())

    def _fold(self) -> None:
        """Replace a large family of prefixes by its longest common beginning. The empty beginning is that of all."""
        sizes = Counter(beginning for prefix in self._prefixes for beginning in _beginnings(prefix))
        family = max((each for each, size in sizes.items() if size > max(MAX_PREFIXES // _FOLDED_SHARE, 1)), key=len)
        folded = PrefixUse(is_folded=True)
        for prefix in [each for each in self._prefixes if each.startswith(family)]:
            folded.add(self._prefixes.pop(prefix))
        self._prefixes[family] = folded

    def report(self) -> UseReport:
        """Return what this site has recorded."""
        return UseReport(0 if self._began is None else int(time.monotonic() - self._began), self._prefixes)


def advise(reports: Iterable[UseReport]) -> tuple[dict[bytes, bytes], dict[bytes, bytes]]:
    """Return the patterns whose keys were used only in ways that merge, and those that need a home, with their uses.

    Each pattern is as wide as its verdict allows. No key that needed a home matches a pattern of the first kind.
    """
    seen: defaultdict[bytes, PrefixUse] = defaultdict(PrefixUse)
    for report in reports:
        for prefix, use in report.prefixes.items():
            seen[prefix].add(use)
    under = _uses_under(seen)

    def uses_at(beginning: bytes, use: PrefixUse) -> int:
        return use.uses | (TOGETHER if use.shared < len(beginning) else 0)

    mergeable: dict[bytes, int] = {}
    needy = []
    for prefix in sorted(seen):
        named = [each for each in _beginnings(prefix) if each.strip(b":./|_-") or each == prefix]
        widest = next((each for each in named if not uses_at(each, under[each]) & ~_MERGING), None)
        if widest is not None:
            mergeable[widest] = under[widest].uses
        elif uses_at(prefix, seen[prefix]) & ~_MERGING:
            needy.append((prefix, named))
    around_mergeable = {beginning for prefix in mergeable for beginning in _beginnings(prefix)}
    exact: defaultdict[bytes, int] = defaultdict(int)
    for prefix, named in needy:
        whole = (each for each in named if each.endswith((b":", b".", b"/", b"|")) and each not in around_mergeable)
        widest = next(whole, prefix)
        exact[widest] |= uses_at(widest, seen[prefix])
    return _described(mergeable), _described(exact)


def _uses_under(seen: dict[bytes, PrefixUse]) -> dict[bytes, PrefixUse]:
    """Return, for each beginning of a prefix, the uses of all keys that may begin so."""
    under = {beginning: PrefixUse() for prefix in seen for beginning in _beginnings(prefix)}
    for prefix, use in seen.items():
        for end in range(len(prefix) + 1):
            if (total := under.get(prefix[:end])) is not None:
                total.add(use)
    for beginning, total in under.items():
        for shorter in _beginnings(beginning):
            if shorter in seen and seen[shorter].is_folded:
                total.add(seen[shorter])
    return under


def _described(uses: dict[bytes, int]) -> dict[bytes, bytes]:
    """Return the pattern of each prefix with the words for its uses."""
    return {
        re.sub(rb"[*?[\]\\]", rb"\\\g<0>", prefix) + b"*": b" ".join(word for use, word in _WORDS.items() if use & sum_)
        for prefix, sum_ in uses.items()
    }


def _shared_length(least: bytes, greatest: bytes) -> int:
    """Return the length of the beginning that two prefixes share. All that sort between the two share it too."""
    return next((at for at, byte in enumerate(least) if byte != greatest[at]), len(least))
