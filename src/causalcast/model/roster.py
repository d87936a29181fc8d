"""The members of a group in their agreed order; a member's position in it is its slot in every vector."""

import re
from collections.abc import Iterable, Iterator, Mapping
from copy import copy
from typing import ClassVar, Final, Self, override

from causalcast.model.dot import ProcessId
from causalcast.model.errors import InvalidNameError, NotAMemberError

MAX_NAME_BYTES = 128
SUFFIX_BITS: Final = 32
"""The size of the random number that tells two starts of one name apart."""
_NO_SUFFIXES: Final[Mapping[ProcessId, int]] = {}
_SEPARATOR = re.compile(r"[\s,=/]")
_SUFFIX: Final = re.compile(r"(?<=.)\+[0-9a-f]{8}\Z")


def member_name(identity: ProcessId) -> str:
    """Return the name that a member was opened with: `paris` for the identities `paris` and `paris+1f0c9a3e`."""
    return _SUFFIX.sub("", identity) if "+" in identity else identity


def is_name(text: str) -> bool:
    """Whether `text` is 1 to `MAX_NAME_BYTES` bytes of UTF-8: an argument of a command need not be UTF-8."""
    try:
        return 1 <= len(text.encode()) <= MAX_NAME_BYTES
    except UnicodeEncodeError:
        return False


class Roster:
    """An immutable set of process names, sorted; `slot(name)` is a name's index.

    Equal names in the same topic make equal rosters. `group` keeps the tags of two groups with equal rosters apart.
    """

    __slots__ = ("_slots", "group", "names", "suffixes", "topic")

    is_view: ClassVar[bool] = False
    """Whether this is one of the changing `View`s of a group."""

    def __init__(self, names: Iterable[ProcessId], topic: str = "", group: str = "") -> None:
        self.group = group
        self.topic = topic
        self.suffixes = _NO_SUFFIXES
        """By origin, the suffix of its name in message ids, see `Message.id`. Comparisons and encodings ignore it."""
        given = list(names)
        for name in given:
            if not is_name(name) or _SEPARATOR.search(name):
                raise InvalidNameError(
                    f"{name!r} cannot name a process: use 1 to {MAX_NAME_BYTES} bytes of UTF-8 without spaces, "
                    "',', '=' or '/'"
                )
        self.names: tuple[ProcessId, ...] = tuple(sorted(given))
        self._slots = {name: slot for slot, name in enumerate(self.names)}
        if len(self._slots) != len(given):
            twice = sorted({name for name in given if given.count(name) > 1})
            raise InvalidNameError(f"each process needs a name of its own, but {', '.join(twice)} is given twice")

    def slot(self, name: ProcessId) -> int:
        """The index of `name`; raises `NotAMemberError` for a non-member."""
        try:
            return self._slots[name]
        except KeyError:
            raise NotAMemberError(f"{name!r} is not a member; members are {', '.join(self.names)}") from None

    @property
    def slots(self) -> dict[ProcessId, int]:
        """Name to slot, for reading only."""
        return self._slots

    def others(self, name: ProcessId) -> tuple[ProcessId, ...]:
        """All members but `name`, in order."""
        self.slot(name)
        return tuple(other for other in self.names if other != name)

    def of_topic(self, topic: str) -> Roster:
        """The same members in a topic, with the same table of `suffixes`."""
        other = Roster(self.names, topic, self.group)
        other.suffixes = self.suffixes
        return other

    def with_suffixes(self, suffixes: Mapping[ProcessId, int]) -> Self:
        """An equal roster that has these `suffixes`. The ids of tags that were made before stay as they are."""
        other = copy(self)
        other.suffixes = suffixes
        return other

    def learn_suffix(self, origin: ProcessId, suffix: int) -> None:
        """Enter the suffix of `origin`, if `with_suffixes` has given this roster a table. An entry never changes."""
        if self.suffixes is not _NO_SUFFIXES and isinstance(self.suffixes, dict):
            self.suffixes.setdefault(origin, suffix)

    def shares_order_with(self, other: Roster) -> bool:
        """Whether tags made in this roster compare with tags made in `other`."""
        return not other.is_view and self.group == other.group and self == other

    def has_forgotten(self, name: ProcessId, known_in: Roster | None = None) -> bool:
        """Whether `name`, which this roster lacks, is a former member; `known_in` is a roster that has it."""
        return False

    def name_of(self, origin: ProcessId) -> str:
        """Return the name that the member `origin` was opened with."""
        return member_name(origin)

    def unique_name(self, origin: ProcessId) -> str:
        """Return the name in the ids of the messages of `origin` whose tags have this roster."""
        suffix = self.suffixes.get(origin)
        return origin if suffix is None else f"{origin}+{suffix:08x}"

    def __contains__(self, name: object) -> bool:
        return name in self._slots

    def __iter__(self) -> Iterator[ProcessId]:
        return iter(self.names)

    def __len__(self) -> int:
        return len(self.names)

    @override
    def __eq__(self, other: object) -> bool:
        return self is other or (isinstance(other, Roster) and self.names == other.names and self.topic == other.topic)

    @override
    def __hash__(self) -> int:
        # Rosters that differ mostly do so here; all names of thousands take long.
        return hash((len(self.names), self.names[:1], self.names[-1:], self.topic))

    @override
    def __repr__(self) -> str:
        return f"Roster({', '.join(self.names)})"


class RunRoster(Roster):
    """The empty roster in the tags of one sender of an overlay, which also says which start of that sender made them.

    Two starts of a member of an overlay can have the same identity. The roster equals any other empty one, so the run
    changes a message's id, but not how its tag compares, prints or is encoded.
    """

    __slots__ = ("run",)

    def __init__(self, group: str, run: int) -> None:
        """`run` is the random number that the sender drew at its start."""
        super().__init__((), group=group)
        self.run = run

    @override
    def unique_name(self, origin: ProcessId) -> str:
        """Return `origin` with the run as its suffix, such as `paris+1f0c9a3e`."""
        return f"{origin}+{self.run:08x}"
