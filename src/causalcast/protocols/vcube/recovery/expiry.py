"""One budget of bytes and age for all that a process of VCube-PS keeps of delivered publications.

A publication is *retained* for a subscriber that this process learns of late, and a publisher's latest wave is *kept*
for the case that the publisher has crashed in the middle of it (see `heirs`). Time comes as periods, which the host
ends, and so does an experiment with `deployed = true`. Other simulations and the explorer end none, so only the number
`topic.RETAINED` bounds them there.

* A publication is retained for `AGE_PERIODS`. Beyond the budget, the topics that retain most lose their older half.
* Its topic also drops all but the last `topic.RETAINED`, unless a spare name may be running behind a partition.
* A wave stays kept for `GRACE_PERIODS` longer, in which a crash of its publisher is noticed. That of a suspected
  publisher stays for `AGE_PERIODS`, since its heir may crash too.
* A topic that this process has left shrinks to a `LeftTopic` after `GRACE_PERIODS`. While a member is suspected, that
  waits until its publications have expired: it is a process that was unreachable which is asked for them.

Cost: a period checks only the topics that its `agenda` names, for O(retained publications) each. Each quarter of the
budget costs O(topics log topics).
"""

from collections.abc import Collection
from typing import Final

import msgspec

from causalcast.protocols.vcube.incarnations import SLOT_MASK, Counters
from causalcast.protocols.vcube.topic import PubSubTopic, Stage
from causalcast.protocols.vcube.topology.membership import VCube

AGE_PERIODS: Final = 60
GRACE_PERIODS: Final = 2


class LeftTopic(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The counters of an unsubscribed topic. Without them a later subscription would reuse publication numbers."""

    change: int
    last: tuple[tuple[int, int], ...]
    """Pairs of publisher key and last delivered counter. None of these publications is retained any more."""
    barrier: tuple[tuple[str, int], ...]
    fingerprints: tuple[tuple[int, tuple[int, bytes]], ...] = ()

    @classmethod
    def of(cls, topic: PubSubTopic) -> LeftTopic:
        """Return the counters and fingerprints of `topic` that must outlive its subscription."""
        last = tuple(sorted(topic.last.items()))
        fingerprints = topic.fingerprints | {
            column: wave.fingerprint
            for column, wave in topic.kept.items()
            if wave.counter > topic.fingerprints.get(column, (0,))[0]
        }
        return cls(topic.change, last, tuple(topic.barrier.items()), tuple(sorted(fingerprints.items())))

    def revived(self, name: str) -> PubSubTopic:
        """Rebuild the topic from its saved counters, without any publication."""
        topic = PubSubTopic(name)
        topic.change = self.change
        topic.barrier.update(self.barrier)
        topic.fingerprints.update(self.fingerprints)
        for column, counter in self.last:
            topic.reach(column, counter)
        topic.forgotten = Counters(topic.last)
        return topic


def shrink(topics: Collection[PubSubTopic], size: int, membership: VCube) -> int:
    """Drop retained publications until at most `size` bytes are left, and return the bytes that are left."""
    total = sum(topic.retained_bytes for topic in topics)
    while total > size:
        for topic in sorted(topics, key=lambda topic: -topic.retained_bytes):
            total -= topic.retained_bytes
            topic.drop_oldest((len(topic.retained) + 1) // 2, membership.columns)
            total += topic.retained_bytes
            if total <= size:
                break
    return total


def age(topic: PubSubTopic, period: int, membership: VCube) -> bool:
    """End `period` for `topic`, and drop expired publications. Return whether only its counters need to be kept."""
    topic.retained_in += [period] * (len(topic.retained) - len(topic.retained_in))
    topic.drop_oldest(sum(period - then >= AGE_PERIODS for then in topic.retained_in), membership.columns)
    _age_waves(topic, period, membership)
    topic.copied.clear()
    is_left = topic.stage is Stage.OUT and not (topic.viewing or topic.queue or topic.joining)
    topic.left_for = topic.left_for + 1 if is_left else 0
    return topic.left_for >= GRACE_PERIODS and not (membership.suspects and topic.retained)


def next_expiry(topic: PubSubTopic, period: int) -> int | None:
    """Return the first period after `period` in which expiry (`age`) may change `topic`, if nothing else does."""
    if topic.stage is Stage.OUT or topic.left_for or topic.unretained or len(topic.retained_in) < len(topic.retained):
        return period + 1
    if topic.retained:
        return topic.retained_in[0] + AGE_PERIODS
    return period + 1 if topic.kept else None


def _age_waves(topic: PubSubTopic, period: int, membership: VCube) -> None:
    unretained = {}
    for column, forgotten in topic.forgotten.items():
        wave = topic.kept.get(column)
        if wave is None or wave.counter > forgotten:
            continue
        counter, since = topic.unretained.get(column, (0, 0))
        if counter != wave.counter:
            since = period
        if period - since >= (GRACE_PERIODS if membership.correct >> (column & SLOT_MASK) & 1 else AGE_PERIODS):
            topic.drop_wave(column)
        else:
            unretained[column] = (wave.counter, since)
    topic.unretained = unretained
