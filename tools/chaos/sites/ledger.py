"""The ledger has all that clients were told and that the operator knows, and derives from it what is promised.

Nothing here comes from inside a site. Each judged write carries a *marker*, a text that no other write has, so its
presence can be read.

The checker makes the same exceptions to the store's promises as the manual:

- After a restored disk, a second lost identity, or a loss of power with `--durability interval`, homes need not be
  linearizable until all is healed. The calls before the first such fault are judged, and so are those on new keys
  afterwards.
- Likewise, replies need not be Redis's from the first fault that may lose a write until all is healed.
- XREAD may return lower IDs than Redis from a stream that was replaced after the connection had read it.
- After a burst that overflows a link, writes may arrive a second or so later. Only plans with small links allow it.
- Writes before an operator's choice in a conflict may be gone.
- If a site has lost its identity or the backlog may be full, only the alarms are judged during an outage.
- A voter that has crashed may wait for the sites that it could reach last, if the alarms show that.
- Keys that come back from a kept copy may show the effects of writes that are listed as lost.
- Where writes may be lost, a group's delivery is judged if its consumer's next write has survived.
- A lock is not judged once a clock has jumped during its life. Under `maxmemory`, locks have no TTL, so that none is
  evicted.
"""

from __future__ import annotations

import math
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, override

from chaos.sites import keys
from chaos.sites.plan import CHANGING, SINGLE, VOTED, Plan
from chaos.sites.world import Files
from harness.linearizability import Call

if TYPE_CHECKING:
    from chaos.sites.contents import Contents

MARKER: Final = re.compile(r"<\w+\.\d+>")
LAST_ROUND: Final = "last"
"""The end of the names of keys that are first used when all is healed. No fault excuses what happens to these."""
ROUND_S: Final = 6.0
"""Locks, queues and counters get new keys so often, which keeps each history short enough to be judged."""
CLOCKS_KNOWN_S: Final = 6.0
"""So long after a clock has jumped, the sites have measured it anew."""
SYNCED_AFTER_S: Final = 3.0
"""A site that is well has synced what it showed or acknowledged so long ago. The manual says about a second."""


class Failure(NamedTuple):
    """A promise that was broken."""

    kind: str
    text: str


class Rollback(NamedTuple):
    """A disk has lost what was written after `back_to`. A loss of power spares what was synced."""

    site: str
    at: float
    back_to: float
    cause: Literal["power", "restore", "new disk"]


class Sighting(NamedTuple):
    """A site has shown that it had a write."""

    site: str
    at: float
    is_synced: bool


@dataclass(eq=False)
class Write:
    """One judged write."""

    marker: str
    key: str
    site: str
    began: float
    causes: tuple[Write, ...]
    """Some writes that its session had made or read."""
    ended: float = math.inf
    outcome: Literal["unknown", "acknowledged", "refused"] = "unknown"
    copies: int = 1
    """On so many disks it was, by WAIT or by the majority of a home."""
    is_unsafe: bool = False
    """The reply has said that the journal could not take the write."""
    sightings: dict[str, Sighting] = field(default_factory=dict)
    """By site, the first one on the site's present disk."""

    @override
    def __repr__(self) -> str:
        return f"{self.marker} in {self.key} ({self.outcome} at {self.site}, {self.began:.2f} s)"


@dataclass
class Delivery:
    """The entries that a consumer has got in one reply."""

    identifiers: list[str]
    at: float
    is_acknowledged: bool = False
    witness: str = ""
    """The marker of the consumer's next write. If that write survives, so must its causes."""


class WrongAnswer(NamedTuple):
    """A reply that differs from Redis's."""

    at: float
    is_healed: bool
    rests_on_clocks: bool
    story: str


class Backup(NamedTuple):
    """A backup, with what its maker had seen before."""

    site: str
    data: bytes
    includes: list[Write]


class Ledger:
    """The records of one run."""

    def __init__(self, plan: Plan, now: Callable[[], float]) -> None:
        self.plan = plan
        self.now = now
        self.timeline: list[tuple[float, str]] = []
        self.failures: list[Failure] = []
        self.counts = Counter[str]()

        self.writes: dict[str, Write] = {}
        """By marker."""
        self.stale_reads: list[tuple[Write, str]] = []
        """Writes that a session should have found, each with the story."""
        self.calls: list[Call] = []
        """The calls on locks, queues and counters with a home."""
        self.deliveries: defaultdict[str, list[Delivery]] = defaultdict(list)
        """By stream, what its group has delivered as new."""
        self.backups: list[Backup] = []
        self.unchanging: Contents = {}
        """Keys that no client writes during the drills and that do not expire, as all their holders have shown them."""

        self.ready = dict.fromkeys(plan.sites, False)
        """The last answer of each site's `/readyz`."""
        self.rollbacks: list[Rollback] = []
        self.identity_losses: list[str] = []
        """The kind of each fault that has cost a site its identity."""
        self.holder_lists: defaultdict[str, list[tuple[str, ...]]] = defaultdict(list)
        """By prefix, every list of holders that was ever asked for."""
        self.has_changed_tables = False
        self.first_loss_at = math.inf
        """When the first fault began that may cost a site its identity, or a disk what it had acknowledged."""
        self.clock_jumps: list[float] = []
        """When some clock has jumped, in order."""
        self.wrong_answers: list[WrongAnswer] = []
        self.answers_at: list[tuple[float, bool]] = []
        """When each reply was compared with Redis's, and whether all was healed by then."""
        self.given_up_at = -math.inf
        """When the operator last chose to give data up."""
        self.has_given_keys_back = False
        """Whether a site has filled a place from its kept copy. Those keys may show writes whose causes are lost."""
        self.listed: set[str] = set()
        """The markers that were seen in a file of lost writes, or in a kept copy that is left to the operator."""
        for prefix, sites in plan.places.items():
            self.holder_lists[prefix].append(sites)

    def say(self, text: str) -> None:
        """Add a line to the timeline."""
        self.timeline.append((self.now(), text))

    def fail(self, kind: str, text: str) -> None:
        """Note a broken promise. Only the first of each kind is kept."""
        if all(failure.kind != kind for failure in self.failures):
            self.say(f"FAILED, {kind}: {text}")
            self.failures.append(Failure(kind, text))

    # ------------------------------------------------------------------ records

    def note_sighting(
        self, writes: Iterable[Write], site: str, *, asked_at: float = math.inf, is_synced: bool = False
    ) -> None:
        """Note that `site` has shown these writes just now, in the reply to a request of the time `asked_at`."""
        # A reply may have been on its way when the disk went back.
        meanwhile = [each for each in self.rollbacks if each.site == site and each.at >= asked_at]
        if any(not (each.cause == "power" and is_synced) for each in meanwhile):
            return
        sighting = Sighting(site, self.now(), is_synced)
        for write in writes:
            may_be_in_memory_only = write.is_unsafe and site == write.site
            if site not in write.sightings and self._surely_holds(site, write.key[0]) and not may_be_in_memory_only:
                write.sightings[site] = sighting

    def note_unsafe(self, write: Write) -> None:
        """Note that a write's site could not store the write, and has said so. Reads there show it all the same."""
        write.is_unsafe = True
        write.sightings.pop(write.site, None)

    def note_rollback(self, site: str, back_to: float, cause: Literal["power", "restore", "new disk"]) -> None:
        """Note that a disk has gone back in time, and forget the sightings that went with it."""
        self.rollbacks.append(Rollback(site, self.now(), back_to, cause))
        if self._takes_acknowledged(self.rollbacks[-1]):
            self.note_possible_loss(self.now())
        self.ready[site] = False
        for write in self.writes.values():
            sighting = write.sightings.get(site)
            if sighting is not None and sighting.at >= back_to and not (cause == "power" and sighting.is_synced):
                del write.sightings[site]

    def note_identity_loss(self, kind: str) -> None:
        """Note that a fault begins which costs a site its identity."""
        self.identity_losses.append(kind)
        self.note_possible_loss(self.now())

    def note_possible_loss(self, at: float) -> None:
        """Note a time from which on acknowledged writes may be lost."""
        self.first_loss_at = min(self.first_loss_at, at)

    def note_holders(self, prefix: str, sites: tuple[str, ...]) -> None:
        """Note that a place is given these sites, so that the others may delete its keys."""
        self.holder_lists[prefix].append(sites)
        for write in self.writes.values():
            if write.key[0] == prefix:
                write.sightings = {site: sighting for site, sighting in write.sightings.items() if site in sites}

    def note_lost_files(self, files: Files) -> None:
        """Note the writes that a disk's file of lost writes lists."""
        self.listed.update(MARKER.findall(files.get("journal.lost", b"").decode("latin-1")))

    def note_kept_copies(self, files: Files) -> None:
        """Note the writes in the kept copies of a site that leaves these files to the operator."""
        for name, data in files.items():
            if name.startswith("journal.kept-"):
                self.listed.update(MARKER.findall(data.decode("latin-1")))

    def _surely_holds(self, site: str, prefix: str) -> bool:
        """Whether a site that shows a key has it on its own disk, and is never told to give it away."""
        lists = self.holder_lists.get(prefix)
        return not lists or (self.ready[site] and all(site in holders for holders in lists))

    # ------------------------------------------------------------------ promises

    @property
    def first_clock_jump_at(self) -> float:
        """When a clock first jumped."""
        return min(self.clock_jumps, default=math.inf)

    @property
    def identities_are_kept(self) -> bool:
        """Whether every site is still the member that it was at the start."""
        return not self.identity_losses and "backlog evicts" not in self.plan.features

    @property
    def nothing_may_be_lost(self) -> bool:
        """Whether all that any client was told must stay true."""
        return self.identities_are_kept and not any(map(self._takes_acknowledged, self.rollbacks))

    def is_exact(self, prefix: str) -> bool:
        """Whether the manual promises that the keys of a home were linearizable throughout this run."""
        if prefix == SINGLE or "backlog evicts" in self.plan.features:
            return self.nothing_may_be_lost
        may_lose_votes = any(each.cause != "new disk" and self._takes_acknowledged(each) for each in self.rollbacks)
        return prefix == VOTED and not may_lose_votes and len(self.identity_losses) <= 1

    def linearizable_until(self, key: str) -> float:
        """Return the time before which the manual promises that a lock, a queue or a counter was linearizable."""
        if key.endswith(LAST_ROUND):
            return math.inf
        until = math.inf if self.is_exact(key[0]) else self.first_loss_at
        if keys.kind_of(key) != "lock" or not self.plan.locks_expire:
            return until
        # The keys of a round that begins after the last jump have met none.
        round_began = int(key.rpartition(":")[2]) * ROUND_S
        return min([until, *(at for at in self.clock_jumps if at > round_began - CLOCKS_KNOWN_S)])

    def must_survive(self, write: Write) -> bool:
        """Whether a write has to be in the store, or in a list of lost writes, since some disk still had it."""
        if write.began < self.given_up_at:
            return False
        if write.sightings:
            return True
        harmed = {
            rollback.site
            for rollback in self.rollbacks
            if rollback.at > write.began and rollback.back_to < write.ended and self._takes_acknowledged(rollback)
        }
        # A place that moves can leave fewer copies than the write once had.
        has_moved = len(self.holder_lists.get(write.key[0], ())) > 1 or write.key[0] == CHANGING
        return write.outcome == "acknowledged" and len(harmed) < (1 if has_moved else write.copies)

    def is_missing_cause_allowed(self, write: Write) -> bool:
        """Whether the manual allows that a write is missing although its effects show: placement.md."""
        return self.has_given_keys_back and write.marker in self.listed

    def _takes_acknowledged(self, rollback: Rollback) -> bool:
        return rollback.cause != "power" or self.plan.durability != "every-message"
