"""This module makes a replica begin and cease to hold a top-level name, which is a held topic of its group."""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, Protocol

from causalcast.datatypes.comparing.comparer import Comparer
from causalcast.datatypes.comparing.comparison import Comparison
from causalcast.datatypes.core.errors import InvalidValueError
from causalcast.datatypes.core.values import checked_text, refusal
from causalcast.datatypes.documents.document import Document
from causalcast.datatypes.documents.holdings import RESERVES
from causalcast.datatypes.hosting.machines import Quorum
from causalcast.model import Dropped, Event, Held, LastHolderError, Skipped, Tag, Voided
from causalcast.runtime import Group
from causalcast.runtime.limits import LINGER_S
from causalcast.support.printable import logger_named
from causalcast.support.waiting import poll_until

MAX_NAME_BYTES: Final = 200
"""The greatest length of a name that can be held."""
IDLE_COMPARER_S: Final = 1.0
"""How often the comparer of a held name looks for work."""

_log = logger_named("causalcast.datatypes")


def checked_name(name: object) -> str:
    """Return a name that can be held. Raises `InvalidValueError`."""
    text = checked_text(name, "a name to hold")
    if not text.isprintable() or not 0 < len(text.encode()) <= MAX_NAME_BYTES:
        raise refusal(name, "a name to hold", f"1 to {MAX_NAME_BYTES} bytes of printable text")
    return text


def names_to_hold(names: Iterable[str]) -> list[str]:
    """Return the option `holds` as a list. Raises `InvalidValueError`."""
    return list(map(checked_name, [names] if isinstance(names, str) else names))


class HolderHost(Protocol):
    """What a holder needs of the `GroupHost`."""

    group: Group
    document: Document

    def check_open(self) -> None:
        """Raise if nothing will be sent or applied any more."""

    def send_anchor(self, note: bytes) -> Tag:
        """Broadcast an empty batch."""

    def comparer_of(self, comparison: Comparison) -> Comparer:
        """Return a new comparer."""


class Holder:
    """The part of a host that begins and ceases to hold names.

    Each held name has a running comparer in `_comparers`.
    """

    def __init__(self, host: HolderHost) -> None:
        self._host = host
        self.last_writes: dict[str, Tag | None] = {}
        """By held name, the last own write. It is `None` while that may lie before this start."""
        self.stable = 0
        """The counter of the last own batch that is known to be stable."""
        self._comparers: dict[str, tuple[Comparer, asyncio.Task[None]]] = {}

    async def hold(self, name: str, *, anew: bool) -> None:
        """Begin to hold a name, as `Replica.hold` describes. A name that nobody holds is reserved first."""
        host = self._host
        group = self._host.group
        if name in host.document.holdings.held:
            return
        if not group.holdings.get(name):
            await self._reserve(name)
        await group.hold(name, anew=anew)

    async def _reserve(self, name: str) -> None:
        """Return once no member can broadcast a write to a name any more, and none has. Raises `InvalidValueError`.

        A member that has the reservation broadcasts no write to the name. Once the reservation is stable, all writes
        that were concurrent with it have arrived, so the last check is final.
        """
        host = self._host
        self._require_absent(name)
        await host.group.begin_multicast()
        await host.group.wait_for_room()
        self._require_absent(name)
        reservation = host.send_anchor(RESERVES + name.encode())
        await poll_until(lambda: self.stable >= reservation.counter, check=host.check_open)
        self._require_absent(name)

    def _require_absent(self, name: str) -> None:
        document = self._host.document
        if name not in document.holdings.held and document.root.shown_key(name) is not None:
            raise InvalidValueError(f"{name!r:.80} has a value that every member keeps: delete it, then hold the name")

    async def drop_all(self, timeout: float | None) -> None:
        """Hand all names over before a leave, each within `timeout`. Raises `LastHolderError`."""
        group = self._host.group
        seconds = LINGER_S if timeout is None else timeout
        if not self._comparers or len(group.members) == 1 or group.status().phase != "member":
            return
        holdings = group.holdings
        # The names that nobody else holds come first, so that a refusal finds nothing dropped.
        for name in sorted(group.held, key=lambda each: (len(holdings[each]), each)):
            try:
                async with asyncio.timeout(seconds):
                    await group.drop(name)
            except TimeoutError:
                raise LastHolderError(
                    f"no other holder has taken {name!r:.80} over from {group.name} within {seconds:g} s: "
                    "leave again when one is back, or with force=True to discard what it lacks"
                ) from None

    async def replicated(self, quorum: Quorum, after: int) -> None:
        """Wait for own writes to held names. The last needs the whole `quorum`, unless the counter `after` is later."""
        group = self._host.group
        last = max([after, *(tag.counter for tag in self.last_writes.values() if tag)])
        for name in list(self.last_writes):
            while name in self.last_writes and self.last_writes[name] is None:
                await group.wait_for_room()
                if name in self.last_writes:
                    self._host.document.send_empty(name=name)  # it implies those before the start
            if (tag := self.last_writes.get(name)) is None:
                continue
            if tag.counter == last:
                await quorum.wait(group, tag)
            await self._wait_for_holders(name, tag, quorum)

    async def _wait_for_holders(self, name: str, tag: Tag, quorum: Quorum) -> None:
        group = self._host.group

        def has_spread() -> bool:
            return tag.counter <= self.stable or quorum.is_reached_among(group.holdings[name], group, tag)

        if not has_spread():
            await group.stored(tag, lambda _: has_spread())

    def load(self) -> None:
        """Take up the names that the journal holds."""
        for name in sorted(self._host.group.held) if self._host.group.can_multicast else ():
            self._attach(name)
            self.last_writes[name] = None

    def observe(self, event: Event) -> None:
        """Follow an event that is about multicasts."""
        document = self._host.document
        if isinstance(event, Skipped | Voided):
            document.skip(event.tag)
        if isinstance(event, Voided):
            _log.warning(
                "%s lacks a batch that %s wrote to %.80r, as all its holders do: those that had it are gone",
                self._host.group.name,
                event.tag.origin,
                event.topic,
            )
        elif isinstance(event, Held):
            self._attach(event.topic)
        elif isinstance(event, Dropped):
            comparer, task = self._comparers.pop(event.topic)
            task.cancel()
            comparer.forget()
            self.last_writes.pop(event.topic, None)
            document.detach(event.topic)

    def hear(self, tag: Tag, name: str, note: bytes) -> None:
        """Pass the note of a multicast to the comparer of its name."""
        self._comparers[name][0].hear(tag, note)

    def stop(self) -> None:
        """End the comparisons."""
        for _, task in self._comparers.values():
            task.cancel()

    def _attach(self, name: str) -> None:
        host = self._host
        send: Callable[[bytes], None] = partial(self._send_note, name)
        host.document.attach(name, host.group.state_of(name), send)
        comparer = host.comparer_of(host.document.holdings.held[name].comparison)
        comparer.idle_s = IDLE_COMPARER_S
        comparer.may_begin = partial(self._has_links_to_holders, name)
        self._comparers[name] = comparer, asyncio.create_task(comparer.run())
        for each, _ in self._comparers.values():  # together they send as few notes as one
            each.sharing = len(self._comparers)

    def _has_links_to_holders(self, name: str) -> bool:
        """Return whether no holder reaches this one only through a relay. A note's payload would stop its events."""
        group = self._host.group
        return {*group.reachable()}.difference(group.connected()).isdisjoint(group.holdings.get(name, ()))

    def _send_note(self, name: str, note: bytes) -> None:
        last_writes = dict(self.last_writes)  # `replicated` waits for writes, not for notes
        self._host.document.send_empty(note, name)
        self.last_writes = last_writes
