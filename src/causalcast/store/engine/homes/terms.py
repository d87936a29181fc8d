"""This module decides which site acts as a home, and which of its entries count. It is the protocol, without I/O.

A home is configured as a list of sites, such as `paris,oslo,rome`. In each term one site acts as the home: the leader,
in Raft's words. The listed sites are the *voters*, and count by name, not by identity. Every message of this protocol
is called a *vote* (`Vote`), even a `HomeEntry`. The *caller* is the code that drives `HomeTerms`. A *home entry*,
here just *entry*, has writes and their replies. Terms are ordered by number and then by site, and the positions of
entries by term and then by number.

The writes of a home form a log inside the causal broadcast. The rules are those of Viewstamped Replication and Raft,
but no log is copied: causal delivery brings every entry that a voter had before it brings that voter's vote.

1. The acting site sends one `HomeEntry` at a time (`append`). A voter answers `EntryVote`, unless it has seen a higher
   term (`_vote`).
2. With a majority of these, counting the author, every site applies the entry and its ancestors, and drops lower ones
   (`decide`).
3. `Fence` claims a term (`claim`), and each voter repeats the highest fence. With a majority of these, the successor
   continues from the highest entry that it has delivered (`may_begin`).
4. A site that has waited too long sends `HomeSuspicion` to say that it suspects the home. A living home answers with an
   entry. When a majority suspects it, these sites claim in the order of the list (`tick`). Time decides only who claims
   when, never what is applied.
5. A site never goes on with a term that an earlier process of its name may have used, since two different entries
   could then get one position. The site claims the next term.
6. A home with one listed site is its own majority, so only it may claim, for itself or for a successor that has asked.
7. `HandoverOffer` hands a home over without a failure: it asks a successor to claim the next term (`offer`). Under rule
   6 the successor instead asks for the home with a `HandoverOffer` of its own, and the acting home claims the term for
   that site.

Rule 3 is safe because two majorities share a voter. That voter sent its `EntryVote` for a decided entry before its
`Fence`, so by causal delivery the successor has the entry when it counts the fence.

Invariants: the entries that any two sites apply are prefixes of one sequence, and a site has applied all that the
author of a delivered message had. An entry costs one message of each voter. The state is O(undecided entries).
"""

from collections.abc import Callable
from typing import Final

import msgspec

from causalcast.store.data.operations import (
    EntryVote,
    Fence,
    HandoverOffer,
    HomeEntry,
    HomeSuspicion,
    LogId,
    Position,
    Term,
    Vote,
)

NO_ENTRY: Final = Position(Term(0, ""), 0)
MAX_DOUBLINGS: Final = 3
"""How often the patience doubles, once with each term that fails to begin, so that slow links do not prevent all."""


def sites_of(home: str) -> list[str]:
    """Return the sites that a home lists."""
    return home.split(",")


class Staged(msgspec.Struct, array_like=True):
    """An entry that is neither applied nor dropped, and the voters that have it."""

    entry: HomeEntry
    voters: set[str]


class HomeLog(msgspec.Struct, array_like=True):
    """What a site must not forget of one home. It is a function of the delivered messages, so a joiner may copy it."""

    id: LogId
    promised: Term
    """The highest term that has been claimed."""
    applied: Position = NO_ENTRY
    """The position of the last entry that has been applied."""
    fences: set[str] = set()
    """The voters that have fenced `promised`."""
    suspicions: set[str] = set()
    """The sites that have suspected the home since `promised` or `applied` last changed."""
    staged: dict[Position, Staged] = {}
    """The entries above `applied`, by position."""


class HomeTerms:
    """One site's part in one home.

    The caller passes each delivered vote to `take`, and then calls `decide`. `send` must broadcast a vote after all
    that was taken. `store` is told of each change of the log, which must reach the disk together with the votes so far.
    """

    def __init__(
        self, me: str, log: HomeLog, send: Callable[[Vote], object], store: Callable[[HomeLog], object]
    ) -> None:
        self.log = log
        self.sites = sites_of(log.id.home)
        self.single = len(self.sites) == 1
        """The home lists one site, so its entries need no votes."""
        self.votes = False
        """Whether this site takes part. The caller sets it once no earlier identity of its name can be heard."""
        self.willing = True
        """Whether it takes the home over; a site that is ending does not."""
        self._me = me
        self._send = send
        self._store = store
        self._spent = log.promised
        """No term up to this one may be begun here, since this site or an earlier process of its name may have used
        it."""
        self._tip: Position | None = None
        """This site's last entry, while its term is the highest."""
        self._asked: Term | None = None
        """The term in which this site has last asked for the home."""
        self._returns = self.sites == [me]
        """This site is the one listed site, and has not been the home since it started. So it asks for the home."""
        self._waited = 0.0
        """For how many milliseconds this site has missed the home."""
        self._suspected = 0.0
        """For how many milliseconds a majority has suspected the home."""

    @property
    def leads(self) -> bool:
        """Whether this site has begun the highest term that it knows."""
        return self._tip is not None

    @property
    def term(self) -> Term | None:
        """The term that requests must name, which is that of the last applied entry. `None` while a higher term is
        claimed.
        """
        return self.log.promised if self.log.applied.term == self.log.promised else None

    @property
    def asks(self) -> bool:
        """Whether this site has asked for the home, and may still get it."""
        return self._asked == self.log.promised

    @property
    def may_begin(self) -> bool:
        """Whether this site is to send the first entry of its term, whose parent is `highest`."""
        term = self.log.promised
        is_own_fresh_term = self.votes and term.site == self._me and term > self._spent
        return is_own_fresh_term and (self.single or self.is_majority(self.log.fences))

    @property
    def may_append(self) -> bool:
        """Whether this site leads, and all its entries are applied."""
        return self._tip == self.log.applied

    @property
    def highest(self) -> Position:
        """The position of the highest entry that is delivered here."""
        return max(self.log.staged, default=self.log.applied)

    def chain(self, position: Position) -> list[HomeEntry]:
        """Return the staged entries that lead up to a position, oldest first."""
        entries = []
        while staged := self.log.staged.get(position):
            entries.append(staged.entry)
            position = staged.entry.parent
        return entries[::-1]

    def append(self, content: bytes) -> None:
        """Send the next entry. Call it only if `may_begin` or `may_append`."""
        parent = self.highest
        self._spent = self.log.promised
        self._tip = Position(self.log.promised, parent.number + 1)
        self._say(HomeEntry(self.log.id, self._tip, parent, content))

    def offer(self, successor: str) -> None:
        """Ask a site to take the home over. If it does not, nothing changes."""
        if successor == self._me:
            self._asked = self.log.promised
        self._say(HandoverOffer(self.log.id, self.log.promised, successor))

    def claim(self, site: str) -> None:
        """Claim the next term for a site. With several sites any voter may, at any time."""
        self._say(Fence(self.log.id, Term(self.log.promised.number + 1, site)))

    def take(self, vote: Vote, author: str) -> None:
        """Take a vote of the site of that name, or of this site.

        An entry above `applied` is staged and its voters are counted even if a higher term has been claimed, since a
        majority may have voted for it before. Any other vote about an outdated term or entry changes nothing.
        """
        log = self.log
        match vote:
            case HomeEntry() if vote.position > log.applied:
                log.staged[vote.position] = Staged(vote, {author})
            case EntryVote() if vote.position in log.staged:
                log.staged[vote.position].voters.add(author)
            case Fence() if vote.term > log.promised:
                log.promised = vote.term
                log.fences = {author}
                self._tip = None
                self._trust()
            case Fence(term=log.promised):
                log.fences.add(author)
            case HomeSuspicion(term=log.promised, applied=log.applied):
                log.suspicions.add(author)
            case HandoverOffer(term=log.promised) if self.votes and vote.successor != log.promised.site:
                self._consider(vote.successor, author)
        self._store(log)

    def _consider(self, successor: str, author: str) -> None:
        """Answer a `HandoverOffer` of `author` that `successor` become the home."""
        # A single home cannot take its fence back, so it waits to hear that the successor is there.
        if self.single and author == successor:
            if self.leads:
                self.claim(successor)
        elif successor == self._me and self.willing:
            if self.single:
                self.offer(successor)
            elif successor in self.sites:
                self.claim(successor)

    def decide(self) -> list[HomeEntry]:
        """Send the votes that are due, and return the entries that the caller must apply now, in order."""
        log = self.log
        if self.votes:
            self._vote()
        else:
            self._spent = log.promised
        decided = [at for at, staged in log.staged.items() if self.single or self.is_majority(staged.voters)]
        if not decided:
            return []
        log.applied = max(decided)
        entries = self.chain(log.applied)
        log.staged = {at: staged for at, staged in log.staged.items() if at > log.applied}
        self._trust()
        self._store(log)
        return entries

    def _vote(self) -> None:
        """Send the claim, offer, fence or `EntryVote` that this site owes."""
        log = self.log
        me = self._me
        is_term_spent = log.promised.site == me and log.promised <= self._spent
        if is_term_spent and not self.leads:
            self.claim(me)
        if self.single:
            self._returns &= log.promised.site != me
            if self._returns and self.willing and not self.asks:
                self.offer(me)
        elif me in self.sites:
            if log.fences and me not in log.fences:
                self._say(Fence(log.id, log.promised))
            for position, staged in log.staged.items():
                if position.term == log.promised and me not in staged.voters:
                    self._say(EntryVote(log.id, position))

    def tick(self, elapsed: float, failover_ms: int, *, waits: bool) -> None:
        """Let `elapsed` milliseconds pass, and suspect or claim the home if that is due.

        `failover_ms` is the failover timeout in milliseconds. `waits` says that this site misses the home: this site
        has a request at the home, or no link to the home.
        """
        log = self.log
        me = self._me
        is_home_missed = waits or log.suspicions or self.term is None
        if self.single or not is_home_missed:
            self._waited = 0
            return
        failover_ms <<= min(max(log.promised.number - log.applied.term.number - 1, 0), MAX_DOUBLINGS)
        self._waited += elapsed
        if self._waited >= failover_ms and me not in log.suspicions:
            self._say(HomeSuspicion(log.id, log.promised, log.applied))
        if self.is_majority(log.suspicions):
            successors = [site for site in self.sites if site in log.suspicions and site != log.promised.site]
            # Each successor lets those before it in the list try first.
            is_own_turn = me in successors and self._suspected >= successors.index(me) * failover_ms
            if self.votes and self.willing and is_own_turn:
                self.claim(me)
            else:
                self._suspected += elapsed

    def _trust(self) -> None:
        """Forget all suspicions, since the home has made progress or a new term has been claimed."""
        self.log.suspicions.clear()
        self._waited = 0
        self._suspected = 0

    def is_majority(self, names: set[str]) -> bool:
        """Whether more than half of the listed sites are among these."""
        return 2 * len(names.intersection(self.sites)) > len(self.sites)

    def _say(self, vote: Vote) -> None:
        """Broadcast a vote, and take it as the others will."""
        self._send(vote)
        self.take(vote, self._me)
