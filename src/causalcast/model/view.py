"""Views: the rosters of a group whose members come and go.

A tag keeps the view in which it was made. A view can lack the origin of another tag for two reasons: the origin was
forgotten, and then all of its messages are in the past; or its join was not delivered yet, and then none is. Epochs
tell the two apart, at any member. They are Lamport times that only forgettings advance: a member is born in the epoch
of its join, and is forgotten in a later one. A forgetting takes effect once it is stable, so every join that is
delivered afterwards follows it and is born in its epoch or later.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import override

import msgspec

from causalcast.model.dot import ProcessId
from causalcast.model.roster import Roster


class ViewState(msgspec.Struct, frozen=True, array_like=True, gc=False, omit_defaults=True):
    """A view as it is stored and sent."""

    names: tuple[str, ...]
    version: int
    epoch: int
    born: dict[str, int]
    suffixes: dict[str, int] = {}


class View(Roster):
    """The members known to a process at one time, including those that are gone and not forgotten."""

    __slots__ = ("_next", "born", "column_names", "columns", "epoch", "version")

    is_view = True
    suffixes: dict[ProcessId, int]
    """Each view has a table of its own. A member's entry is added just before its first message gets a tag."""

    def __init__(
        self,
        names: Iterable[ProcessId],
        topic: str,
        version: int,
        group: str = "",
        epoch: int = 0,
        born: Mapping[ProcessId, int] | None = None,
        suffixes: Mapping[ProcessId, int] | None = None,
    ) -> None:
        super().__init__(names, topic, group)
        self.suffixes = {name: suffixes[name] for name in self.names if name in suffixes} if suffixes else {}
        self.version = version
        """The number of this view at its process."""
        self.epoch = epoch
        """The latest epoch whose forgetting has taken effect."""
        self.born = {name: born[name] for name in self.names if born.get(name)} if born else {}
        """The epoch of each member's join, unless it is 0."""
        self._next: View | None = None
        size = len(self.names)
        self.columns = dict(self.slots)
        """The index of each column in a vector: messages first, then the changes of membership, as `NAME/`."""
        self.columns.update((f"{name}/", size + slot) for slot, name in enumerate(self.names))
        self.column_names = tuple(self.columns)

    @classmethod
    def of(cls, state: ViewState, group: str) -> View:
        """The view that `state` was taken of."""
        return cls(state.names, "", state.version, group, state.epoch, state.born, state.suffixes)

    def state(self) -> ViewState:
        """This view as plain data, without its group."""
        return ViewState(self.names, self.version, self.epoch, self.born, self.suffixes)

    @override
    def __reduce__(self) -> tuple[type[View], tuple[object, ...]]:
        # Without the chain of later views, which pickle would follow by recursion.
        return View, (self.names, self.topic, self.version, self.group, self.epoch, self.born, self.suffixes)

    def with_member(self, name: ProcessId, epoch: int) -> View:
        """The next view, after `name` has joined in `epoch`."""
        return self._succeed((*self.names, name), self.epoch, {**self.born, name: max(epoch, self.epoch)})

    def without(self, names: Collection[ProcessId], epoch: int) -> View:
        """The next view, after `names` were forgotten in `epoch`."""
        # Forgettings of release 0.1.0 carry no epoch.
        epoch = max(epoch, self.epoch, *(self.born.get(name, 0) + 1 for name in names))
        return self._succeed([name for name in self.names if name not in names], epoch, self.born)

    def renewed(self) -> View:
        """The next view, with the same members. What is added to its `suffixes` changes no id of an earlier tag."""
        return self._succeed(self.names, self.epoch, self.born)

    def _succeed(self, names: Iterable[ProcessId], epoch: int, born: Mapping[ProcessId, int]) -> View:
        self._next = View(names, self.topic, self.version + 1, self.group, epoch, born, self.suffixes)
        return self._next

    @override
    def shares_order_with(self, other: Roster) -> bool:
        """All views of a group share one order."""
        return isinstance(other, View) and self.group == other.group and self.topic == other.topic

    @override
    def has_forgotten(self, name: ProcessId, known_in: Roster | None = None) -> bool:
        """See `Roster.has_forgotten`. Without `known_in` it costs one look-up per later view of this process."""
        if isinstance(known_in, View):
            return known_in.born.get(name, 0) < self.epoch
        later = self._next
        while later is not None and name not in later:
            later = later._next
        return later is None and self.epoch > 0
