"""What must hold when processes come back with an earlier state, and so may use a dot twice.

P1 to P8 know a message by its dot, so they are not judged after a rollback. Here a message is known by its dot and its
payload, and two properties take their position:

* `same-past`: a message is delivered only on the very past that its origin had. The receiver holds all that the origin
  held, with the same payloads, and the origin held all that is stable at the receiver.
* `no-silent-fork`: when nothing is left to do, two members hold different messages under one dot only if one of them
  objects to something, or has forgotten what the other sent it. The numbers of a durable link show the latter.

A joiner's application does not see what came before its join, so what a joiner lacks is not held against it.

`tcb-dynamic` satisfies both properties, and `tcb` does not. The search stops before members resynchronize.
"""

from collections.abc import Iterator, Mapping
from itertools import combinations
from typing import Final, NamedTuple, TypeAlias

from causalcast.model import ProcessId
from causalcast.simulation.world.steps import LogEntry, MessageId, topic_of

SAME_PAST: Final = "same-past"
NO_SILENT_FORK: Final = "no-silent-fork"
AFTER_ROLLBACKS: Final = frozenset({SAME_PAST, NO_SILENT_FORK})

Version: TypeAlias = tuple[MessageId, bytes]
"""A message: its dot and its payload."""

Breach: TypeAlias = tuple[str, str, str, MessageId, MessageId | None]
"""The fields of a `Violation`."""


class Possessions(NamedTuple):
    """What one application has, and what it has broadcast in all its runs. Equal values have equal futures."""

    joiner: bool = False
    held: frozenset[Version] = frozenset()
    stable: frozenset[MessageId] = frozenset()
    made: frozenset[tuple[Version, frozenset[Version]]] = frozenset()
    """Each broadcast, with what was held of its topic then."""
    backups: frozenset[tuple[int, frozenset[Version], frozenset[MessageId]]] = frozenset()

    def after(self, entry: LogEntry) -> Possessions:
        """Return these possessions after one more log entry."""
        match entry.kind:
            case "broadcast":
                version = entry.message, entry.payload
                past = frozenset(each for each in self.held if topic_of(each[0]) == entry.topic)
                return self._replace(held=self.held | {version}, made=self.made | {(version, past)})
            case "deliver":
                return self._replace(held=self.held | {(entry.message, entry.payload)})
            case "stable":
                return self._replace(stable=self.stable | {entry.message})
            case "backup":
                others = (each for each in self.backups if each[0] != entry.backup)
                return self._replace(backups=frozenset((*others, (entry.backup, self.held, self.stable))))
            case "rollback":
                _, held, stable = next(each for each in self.backups if each[0] == entry.backup)
                return self._replace(held=held, stable=stable)
        return self

    def judge(self, name: ProcessId, entry: LogEntry, everybody: Mapping[ProcessId, Possessions]) -> list[Breach]:
        """What `entry`, the next thing that the application at `name` sees, breaks of `same-past`."""
        if entry.kind != "deliver":
            return []
        dot = entry.message
        origin = everybody[dot.origin]
        # Two runs may have sent the same bytes under one dot. Then nobody can tell which it is, and either will do.
        found = [
            min(self._differences(dot, past, whole=not origin.joiner), default=None)
            for version, past in origin.made
            if version == (dot, entry.payload)
        ]
        if None in found:
            return []
        detail, cause = min(filter(None, found), default=(f"{dot} is not what was broadcast", None))
        return [(SAME_PAST, name, detail, dot, cause)]

    def _differences(self, dot: MessageId, past: frozenset[Version], *, whole: bool) -> Iterator[tuple[str, MessageId]]:
        held = dict(self.held)
        theirs = dict(past)
        for cause, _ in past - self.held:
            if cause in held:
                yield f"{dot} on another {cause} than its origin had", cause
            elif not self.joiner:
                yield f"{dot} before its cause {cause}", cause
        for stable in self.stable if whole else ():
            if stable not in theirs and topic_of(stable) == topic_of(dot):
                yield f"{dot} concurrent with {stable}, which is stable", stable


class Dissent(NamedTuple):
    """What one process or its links would tell an operator."""

    objects: bool = False
    """Whether it has refused something since it last came back with an earlier state."""
    forgot: frozenset[ProcessId] = frozenset()
    """The peers of which this member has lost messages that it had received."""


def silent_forks(members: Mapping[ProcessId, tuple[Possessions, Dissent]]) -> Iterator[Breach]:
    """The breaches of `no-silent-fork` among those that are still `members`, when nothing is left to do."""
    for (one, (mine, said)), (other, (theirs, answered)) in combinations(members.items(), 2):
        one_has_forgotten_other = other in said.forgot or one in answered.forgot
        if said.objects or answered.objects or one_has_forgotten_other:
            continue
        dots = dict(theirs.held)
        dot = min((dot for dot, _ in mine.held - theirs.held if dot in dots), key=str, default=None)
        if dot is not None:
            yield NO_SILENT_FORK, one, f"{other} holds another {dot}, and neither objects", dot, None
