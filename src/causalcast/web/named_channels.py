"""`NamedChannels` gives each message of a named channel (a job) to one of the processes that receive from it.

A receiver announces an address for each such channel, and a sender puts one receiver's address on each job. The bus
brings every job to every process, and only the owner of the address takes it.

A receiver that withdraws sends its unread jobs again, and then names an heir for its address. It also tells how far it
has seen each sender's jobs. The heir remembers the recent jobs of other addresses, and takes those beyond that point,
and all later ones. So no job that was under way is lost or taken twice, and nobody waits for anybody.

A message without an address, as from a group or from a sender that knows no receiver, is taken by the oldest receiver.
Receivers that do not know each other would both take it. So a sender that has lost several receivers, as in a network
outage, keeps addressing them. They may also have been killed and replaced, so the oldest receiver takes a job for
doubted receivers too, if the sender did not know it yet.

The class has no input or output. Its owner files each payload that it finds in `outgoing`, here and on the bus.
"""

from __future__ import annotations

import secrets
import time
from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

JOB, PRESENCE, WITHDRAWAL = range(4, 7)
"""The kinds of message, after those of `inboxes`."""

BEAT_S: Final = 2.0
"""How often a receiver repeats its announcement."""
LEASE_S: Final = 5 * BEAT_S
"""A receiver that has not announced itself for so long is presumed dead."""
KEPT_RECEIVERS: Final = 64
"""Such a receiver is forgotten once more than so many are known, or another one announces one of its channels."""
ANSWER_S: Final = 1.0
"""How long the receivers have to answer a process that has just started."""
NAMED_CHANNELS: Final = 1024
"""A process announces so many channels. The jobs of further ones have no address."""
RECENT_JOBS: Final = 16_384
RECENT_BYTES: Final = 16 * 2**20
RECENT_S: Final = 30.0
"""The bounds on the jobs of other receivers that are remembered, in case this process becomes their heir."""
SENDERS: Final = 4096
"""For so many senders, a receiver knows how far it has seen their jobs."""
INHERITED_ADDRESSES: Final = 64
"""For each channel, so many addresses of withdrawn receivers stay valid."""


class _Job(msgspec.Struct, frozen=True, array_like=True):
    address: int
    sender: int
    number: int
    content: msgspec.Raw
    known_until: int = 0
    """If the sender doubts all receivers that it knows: since when the newest of them receives, in nanoseconds."""


class _Presence(msgspec.Struct, frozen=True, array_like=True):
    process: int
    channels: dict[str, tuple[int, int]]
    """For each channel that the process receives from: since when in nanoseconds, and its address."""
    asks: bool
    """Whether all receivers must answer."""
    is_addition: bool = False
    """Whether `channels` has only a new channel, whose other receivers must answer."""


class _Withdrawal(msgspec.Struct, frozen=True, array_like=True):
    process: int
    heir: int
    addresses: list[int]
    seen: dict[int, int]


@dataclass(slots=True)
class _Receiver:
    """Another process that receives from named channels."""

    member: str
    channels: dict[str, tuple[int, int]]
    expires_at: float
    is_doubted: bool = False
    """Whether it may have crashed: since its last announcement, its link has broken or a new receiver has started."""


@dataclass(slots=True)
class _Reception:
    """This process's part in one channel."""

    offer: tuple[int, int] | None = None
    """What it announces, or `None` after its withdrawal."""
    addresses: deque[int] = field(default_factory=lambda: deque(maxlen=INHERITED_ADDRESSES))
    """The addresses that it has inherited."""


_decode_message: Final = msgspec.msgpack.Decoder(tuple[int, str, msgspec.Raw]).decode
_decode_job: Final = msgspec.msgpack.Decoder(_Job).decode


def _new_id() -> int:
    return secrets.randbits(62) | 1 << 62  # of one size, so that a job's size does not depend on its address


def largest_job(channel: str, content: msgspec.Raw) -> bytes:
    """Return a payload that is as large as any job with this content."""
    return msgspec.msgpack.encode((JOB, channel, _Job(2**62, 2**62, 2**62, content, 2**62)))


def is_announcement(payload: bytes) -> bool:
    """Return whether `payload` is a presence or a withdrawal, and so has no message of the application."""
    return _decode_message(payload)[0] in (PRESENCE, WITHDRAWAL)


def names_an_heir(payload: bytes) -> bool:
    """Return whether `payload` is a withdrawal that leaves the jobs under way to another receiver."""
    kind, _, content = _decode_message(payload)
    return kind == WITHDRAWAL and msgspec.msgpack.decode(content, type=_Withdrawal).heir != 0


class NamedChannels:
    """What one layer knows of the receivers of named channels, itself included. It is not thread-safe."""

    def __init__(self, member: str) -> None:
        """`member` is the name of this process's bus."""
        self.outgoing: list[bytes] = []
        self.asked_at: float | None = None
        """When this process first asked who receives."""
        self._up: Collection[str] = ()
        self._member = member
        self._id = _new_id()
        self._sent = 0
        self._turns: dict[str, int] = {}
        self._others: dict[int, _Receiver] = {}
        self._own: dict[str, _Reception] = {}
        self._seen: dict[int, tuple[int, float]] = {}
        """By sender, least recent first: the number of its last job, and when that came."""
        self._recent: deque[tuple[float, _Job]] = deque()
        self._recent_bytes = 0

    # ------------------------------------------------------------------ sending

    def ask(self, now: float) -> None:
        """Ask who receives, unless that was done. Later receivers announce themselves."""
        if self.asked_at is None:
            self.asked_at = now
            self._announce(asks=True)

    def count_receivers(self, channel: str, now: float) -> int:
        """Return how many receivers `channel` is known to have."""
        return len(self._others_of(channel, now)) + self.is_receiving(channel)

    def note_links(self, up: Collection[str], *, sees_all: bool) -> None:
        """Doubt the receivers whose member is not `up`. Unless this member `sees_all`, it must have been up before."""
        for each in self._others.values():
            each.is_doubted |= each.member not in up and (sees_all or each.member in self._up)
        self._up = up

    def send(self, channel: str, content: msgspec.Raw, now: float) -> bool:
        """Address a job to the receivers in turn, and return whether there is one."""
        preferred = self._preferred(channel, now).values()
        addresses = [each.channels[channel][1] for each in preferred]
        known_until = 0
        if offer := self._offer(channel):
            addresses.append(offer[1])
        elif all(each.is_doubted for each in preferred):
            offers = [each.channels[channel] for each in self._others.values() if channel in each.channels]
            if not addresses and len(offers) < 2:
                return False
            addresses = addresses or [address for _, address in offers]
            known_until = max(offers)[0]
        # Each job of a task queue is a new sender, so the first turn is random.
        turn = self._turns.pop(channel, self._id) + 1
        self._turns[channel] = turn
        if len(self._turns) > NAMED_CHANNELS:
            del self._turns[next(iter(self._turns))]
        self._send_to(sorted(addresses)[turn % len(addresses)], channel, content, known_until)
        return True

    # ------------------------------------------------------------------ receiving

    @property
    def channels(self) -> list[str]:
        """The channels from which this process receives, or has received."""
        return [*self._own]

    def is_receiving(self, channel: str) -> bool:
        """Return whether this process announces itself for `channel`."""
        return self._offer(channel) is not None

    def has_other_receiver(self, channel: str, now: float) -> bool:
        """Return whether `withdraw` would find an heir."""
        return bool(self._others_of(channel, now))

    def takes_unaddressed(self, channel: str, now: float) -> bool:
        """Return whether no other process is known to have received from `channel` for longer than this one."""
        offer = self._offer(channel)
        return all(offer and offer < each.channels[channel] for each in self._others_of(channel, now).values())

    def begin(self, channel: str, now: float) -> None:
        """Become a receiver of `channel`."""
        if not self.is_receiving(channel) and (channel in self._own or len(self._own) < NAMED_CHANNELS):
            offer = time.time_ns(), _new_id()
            self._own.setdefault(channel, _Reception()).offer = offer
            # A program may use a new channel for each reply, so the cost must not grow with their number.
            asks = self.asked_at is None
            self._put(PRESENCE, self._member, _Presence(self._id, {channel: offer}, asks, is_addition=True))
            if asks:
                self.asked_at = now

    def withdraw(self, channel: str, unread: Iterable[msgspec.Raw], now: float) -> None:
        """Stop receiving from `channel`. Another receiver, if there is one, gets `unread` and what is under way."""
        reception = self._own[channel]
        addresses = [*reception.addresses, *(reception.offer or ())[1:]]
        self._own[channel] = _Reception()
        heirs = self._preferred(channel, now)
        heir = min(heirs, key=lambda process: heirs[process].channels[channel], default=0)
        for content in unread if heir else ():
            self._send_to(heirs[heir].channels[channel][1], channel, content)
        seen = {sender: number for sender, (number, _) in self._seen.items()}
        self._put(WITHDRAWAL, channel, _Withdrawal(self._id, heir, addresses, seen))

    def forget(self, channel: str) -> None:
        """Drop what is kept of a channel from which this process has withdrawn."""
        del self._own[channel]

    def beat(self, now: float) -> None:
        """Repeat the announcement, and drop what has expired. Call this every `BEAT_S` while there are `channels`."""
        self._trim_recent(now)
        self._seen = {sender: entry for sender, entry in self._seen.items() if now - entry[1] < 2 * RECENT_S}
        if any(each.offer for each in self._own.values()):
            self._announce(asks=False)

    def handle(self, kind: int, name: str, content: msgspec.Raw, now: float) -> list[msgspec.Raw]:
        """Process a message, and return the jobs of the channel `name` that this process takes.

        Raises `msgspec.DecodeError`.
        """
        if kind == JOB:
            return self._job_came(name, _decode_job(content), now) if name in self._own else []
        if kind == WITHDRAWAL:
            return self._withdrawal_came(name, msgspec.msgpack.decode(content, type=_Withdrawal))
        presence = msgspec.msgpack.decode(content, type=_Presence)
        if presence.process != self._id:
            self._presence_came(name, presence, now)
        return []

    # ------------------------------------------------------------------ inside

    def _offer(self, channel: str) -> tuple[int, int] | None:
        return self._own[channel].offer if channel in self._own else None

    def _others_of(self, channel: str, now: float) -> dict[int, _Receiver]:
        return {key: each for key, each in self._others.items() if channel in each.channels and now < each.expires_at}

    def _preferred(self, channel: str, now: float) -> dict[int, _Receiver]:
        """Return the other receivers of `channel` that are most surely running."""
        others = self._others_of(channel, now)
        trusted = {key: each for key, each in others.items() if not each.is_doubted}
        return trusted if trusted or self.is_receiving(channel) else others

    def _put(self, kind: int, name: str, content: object) -> None:
        self.outgoing.append(msgspec.msgpack.encode((kind, name, content)))

    def _send_to(self, address: int, channel: str, content: msgspec.Raw, known_until: int = 0) -> None:
        self._sent += 1
        self._put(JOB, channel, _Job(address, self._id, self._sent, content, known_until))

    def _announce(self, *, asks: bool) -> None:
        channels = {channel: each.offer for channel, each in self._own.items() if each.offer}
        self._put(PRESENCE, self._member, _Presence(self._id, channels, asks))

    def _presence_came(self, member: str, presence: _Presence, now: float) -> None:
        channels = presence.channels
        known = self._others.pop(presence.process, None)
        for process, each in [*self._others.items()]:
            shares_a_channel = not each.channels.keys().isdisjoint(channels.keys())
            if now >= each.expires_at and (shares_a_channel or len(self._others) > KEPT_RECEIVERS):
                del self._others[process]
            elif shares_a_channel and presence.is_addition:
                each.is_doubted = True
                each.expires_at = min(each.expires_at, now + BEAT_S + ANSWER_S)
        if any(map(self.is_receiving, self._own if presence.asks else channels if presence.is_addition else ())):
            self._announce(asks=False)
        if known is not None and presence.is_addition:
            known.channels |= channels
            channels = known.channels
        if channels:
            self._others[presence.process] = _Receiver(member, channels, now + LEASE_S)

    def _job_came(self, channel: str, job: _Job, now: float) -> list[msgspec.Raw]:
        self._seen.pop(job.sender, None)
        self._seen[job.sender] = job.number, now
        if len(self._seen) > SENDERS:
            del self._seen[next(iter(self._seen))]
        reception = self._own[channel]
        if (reception.offer and job.address == reception.offer[1]) or job.address in reception.addresses:
            return [job.content]
        is_unknown = job.known_until and (reception.offer is None or reception.offer[0] > job.known_until)
        if is_unknown and self.takes_unaddressed(channel, now):
            return [job.content]
        self._recent.append((now, job))
        self._recent_bytes += len(job.content)
        self._trim_recent(now)
        return []

    def _trim_recent(self, now: float) -> None:
        recent = self._recent
        while recent and (
            len(recent) > RECENT_JOBS or self._recent_bytes > RECENT_BYTES or now - recent[0][0] > RECENT_S
        ):
            self._recent_bytes -= len(recent.popleft()[1].content)

    def _withdrawal_came(self, channel: str, withdrawal: _Withdrawal) -> list[msgspec.Raw]:
        if (receiver := self._others.get(withdrawal.process)) is not None:
            receiver.channels.pop(channel, None)
        is_heir = withdrawal.heir == self._id and channel in self._own
        if is_heir:
            self._own[channel].addresses.extend(withdrawal.addresses)
        addresses = set(withdrawal.addresses)
        taken = []
        kept: deque[tuple[float, _Job]] = deque()
        for came_at, job in self._recent:
            is_unseen = job.number > withdrawal.seen.get(job.sender, 0)
            if job.address not in addresses or (is_unseen and not is_heir):
                kept.append((came_at, job))
            elif is_unseen:
                taken.append(job.content)
        self._recent = kept
        self._recent_bytes = sum(len(job.content) for _, job in kept)
        return taken
