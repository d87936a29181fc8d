"""The rule that keeps two deployments apart when a member of one is given an address that the other still calls.

Both may have the default `group`, the same secret and the same member names. But their `join` or `peers` lists differ.
So two groups are *foreign* to each other if both have lists, the lists have no entry in common as they were written,
and the groups have no member in common. Foreign groups neither merge nor evict each other. Each system knows in its
own way whether there is a common member. This module compares the lists, by a digest that each hello carries.

Members of one group may have different lists: c may join through b, which has joined through a. So a member's digest
also takes entries from the member that it has joined through.

Without a digest, nobody is foreign. That holds for a member without a list, with more than `MAX_ENTRIES` entries, or
of release 0.7.0. Two different entries are taken for the same with a chance of 1 in 16 million.

Source: ours.
"""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

    from causalcast.model import ProcessId

MAX_ENTRIES: Final = 64
_ENTRY_BYTES: Final = 3


def _entries_of(digest: bytes) -> set[bytes]:
    return {digest[start : start + _ENTRY_BYTES] for start in range(0, len(digest), _ENTRY_BYTES)}


def foreign_reason(one: ProcessId, other: ProcessId) -> str:
    """Return what both members log."""
    return (
        f"{one} and {other} belong to different deployments, since their lists have no address in common. "
        "Give each deployment its own group name, or give one deployment the same list at all members"
    )


class Deployment:
    """The entries of the lists by which one member knows its deployment. Each operation costs O(`MAX_ENTRIES`)."""

    __slots__ = ("_entries", "digest")

    def __init__(self, entries: Iterable[str] = ()) -> None:
        self._entries: set[bytes] = set()
        self.digest = b""
        """What a hello says of the entries."""
        self.add(b"".join(zlib.crc32(entry.encode()).to_bytes(4)[:_ENTRY_BYTES] for entry in entries))

    def is_foreign_to(self, digest: bytes) -> bool:
        """Return whether both this member and the sender of `digest` have lists, and no entry in common."""
        return bool(self.digest and digest) and self._entries.isdisjoint(_entries_of(digest))

    def add(self, digest: bytes) -> None:
        """Add the entries of another member of this deployment."""
        if digest and len(self._entries) <= MAX_ENTRIES:
            self._entries |= _entries_of(digest)
            self.digest = b"".join(sorted(self._entries)) if len(self._entries) <= MAX_ENTRIES else b""

    def withhold(self) -> None:
        """Have no digest until the next `add`, because the own entries alone could make a fellow seem foreign."""
        self.digest = b""

    def enter(self, digest: bytes) -> None:
        """Belong to the deployment of the contact that has said `digest`, and to no other.

        A joiner may have reached a foreign group. If it kept its own entries, it would lead that group into another.
        """
        if not self._entries or self.is_foreign_to(digest):
            self._entries.clear()
            self.add(digest)
