"""This module writes the stored form of a record into its map, within one batch.

A field keeps the data type in which it is stored, whichever class writes it. Replacing a text by a register would
remove the whole text, and a concurrent edit of that text would be all that stays of it. Only a register is replaced by
the counter, set, text or map that a class wants: that begins with the register's whole value, and loses nothing of it.
"""

from typing import Any, Final

from causalcast.datatypes.core.values import checked_element, pack
from causalcast.datatypes.crdts.counter import Counter
from causalcast.datatypes.crdts.map import TYPES, Map, SharedMap
from causalcast.datatypes.crdts.register import Register
from causalcast.datatypes.crdts.sequence import Text
from causalcast.datatypes.crdts.sets import AddWinsSet
from causalcast.datatypes.records.marks import Note, elements, ordered
from causalcast.datatypes.records.models import ABSENT, FieldError, Kind, within
from causalcast.datatypes.records.text_changes import change_text

_KINDS: Final = {
    Register.code: Kind.REGISTER,
    Counter.code: Kind.COUNTER,
    AddWinsSet.code: Kind.SET,
    Text.code: Kind.TEXT,
    Map.code: Kind.RECORD,
}


def differ(old: object, new: object) -> bool:
    """Return whether two plain values differ. Unlike `!=`, this tells 1 from `True` and one time zone from another."""
    return old is not new and repr(old) != repr(new)


def check_change(fields: Map, before: dict[str, Any], after: dict[str, Any]) -> None:
    """Raise `FieldError` if a changed field cannot be written in the data type in which it is stored."""
    for name in before | after:
        old = before.get(name, ABSENT)
        new = after.get(name, ABSENT)
        if new is ABSENT or not differ(old, new):
            continue
        key = fields.shown_key(name)
        if key is None or key[0] == Register.code:
            continue
        kind = _KINDS.get(key[0])
        if not _fits(kind, after, name) or (old is not ABSENT and not isinstance(new, _family(old))):
            reason = f"it is stored as a {TYPES[key[0]].title}, which cannot take this edit; assign the whole record"
            raise FieldError(name, reason)
        if kind is Kind.RECORD:
            try:
                check_change(fields.peek(key), old or {}, new)
            except FieldError as error:
                raise within(name, error) from None


class Writer:
    """Writes the fields of one record. `marks` are those that the record has."""

    def __init__(self, marks: set[Any]) -> None:
        self._marks = marks
        self.emptied: set[str] = set()
        """The paths of the sets and texts that may be empty now."""
        self.note: Note = {}
        """The counters, sets and texts that were given a first value."""

    def assign(self, fields: SharedMap, before: dict[str, Any], after: dict[str, Any], path: str = "") -> None:
        """Replace all fields that the class has. `before` is what it has read, if anything."""
        for name in before.keys() - after.keys():
            fields.discard(name)
        for name, value in after.items():
            here = f"{path}/{name}"
            stored = _stored_kind(fields, name)
            if name not in getattr(after, "kinds", after) and name in fields:  # only another class knows it
                continue
            kind = _wanted_kind(after, name)
            if kind is Kind.REGISTER and _fits(stored, after, name):
                kind = stored or kind
            if kind is not stored:
                fields._discard_seen(name)
            if kind is Kind.RECORD:
                old = before.get(name)
                self.assign(fields.map(name), old if isinstance(old, dict) else {}, value, here)
            elif kind is Kind.REGISTER:
                fields[name] = value
            else:
                self.replace(fields, name, value, here)

    def replace(self, fields: SharedMap, name: str, value: Any, path: str) -> None:
        """Give a counter, set or text a whole new value."""
        if isinstance(value, int):
            fields.counter(name).reset()
            fields.counter(name).seed(value)
            self.note[path] = value
        else:
            kind = Kind.TEXT if isinstance(value, str) else Kind.SET
            (fields.text if kind is Kind.TEXT else fields.set)(name).clear()
            self.begin(fields, name, kind, value, path)

    def begin(self, fields: SharedMap, name: str, kind: Kind, value: Any, path: str) -> None:
        """Give a field its first value, so that it counts once if several members do that concurrently."""
        if kind is Kind.RECORD:
            for inner, each in value.items():
                self.begin(fields.map(name), inner, _wanted_kind(value, inner), each, f"{path}/{inner}")
            return
        if kind is Kind.REGISTER:
            fields.register(name).setdefault(value)
            return
        self.note[path] = value
        if kind is Kind.COUNTER and value:
            fields.counter(name).seed(value)
        elif kind is Kind.COUNTER:  # a seed would beat an earlier assignment
            fields.counter(name).increment(0)
        elif not value:
            self.emptied.add(path)
        elif kind is Kind.TEXT:
            fields.text(name).seed(value)
        else:
            fields.set(name).update(ordered(elements(value)))

    def change(
        self, fields: SharedMap, read: object, before: dict[str, Any], after: dict[str, Any], path: str = ""
    ) -> None:
        """Write the fields that differ, once `check_change` has passed. The class has made `before` out of `read`."""
        for name in before | after:
            old = before.get(name, ABSENT)
            new = after.get(name, ABSENT)
            here = f"{path}/{name}"
            if not differ(old, new):
                continue
            if new is ABSENT:
                fields.discard(name)
                continue
            base = read.get(name, old) if isinstance(read, dict) else old
            kind = _stored_kind(fields, name)
            if kind in (None, Kind.REGISTER):
                kind = _wanted_kind(after, name)
                base = old
                if kind is not Kind.REGISTER and (name in fields or here not in self._marks):
                    fields._discard_seen(name)
                    if isinstance(new, _family(old)):
                        self.begin(fields, name, kind, old, here)
            if kind is Kind.REGISTER:
                fields[name] = new
            elif kind is Kind.RECORD:
                self.change(fields.map(name), base, old if isinstance(old, dict) else {}, new, here)
            else:
                self._merge(fields, name, base if isinstance(new, _family(base)) else type(new)(), new, here)

    def _merge(self, fields: SharedMap, name: str, old: Any, new: Any, path: str) -> None:
        """Make the operations that turn a counter, text or set from `old` into `new`."""
        if isinstance(new, int):
            fields.counter(name).increment(new - old)
        elif isinstance(new, str):
            change_text(fields.text(name), old, new)
            self.emptied.add(path)
        else:
            removed = elements(old) - elements(new)
            fields.set(name).difference_update(ordered(removed))
            fields.set(name).update(ordered(elements(new) - elements(old)))
            self.emptied.update([path] if removed else [])


def _family(value: object) -> type:
    return dict if isinstance(value, dict) else type(value)


def _stored_kind(fields: SharedMap, name: str) -> Kind | None:
    key = fields._state().shown_key(name)
    return None if key is None else _KINDS.get(key[0])


def _wanted_kind(values: dict[str, Any], name: str) -> Kind:
    """Return the data type that the class wants for a field, if that can hold its value."""
    kind: Kind = getattr(values, "kinds", {}).get(name, Kind.REGISTER)
    return kind if _fits(kind, values, name) else Kind.REGISTER


def _fits(kind: Kind | None, values: dict[str, Any], name: str) -> bool:
    """Return whether a field would be read back from a data type as it is. A map does not show what is empty."""
    value = values[name]
    if kind is Kind.COUNTER:
        return type(value) is int
    if kind is Kind.RECORD:
        return isinstance(value, dict) and bool(value) and all(type(key) is str for key in value)
    if kind is Kind.TEXT:
        return type(value) is str
    if kind is Kind.SET and isinstance(value, list):
        try:
            as_set = ordered(elements(value))
            for element in as_set:
                checked_element(element)
        except TypeError:
            return False
        return pack(as_set) == pack(value)
    return kind is Kind.REGISTER
