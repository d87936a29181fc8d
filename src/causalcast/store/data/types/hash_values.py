"""A hash and a set as a `Value`. Neither needs an index, since their fields have no order."""

from __future__ import annotations

from causalcast.store.data.types.values import Value


class Hash(Value):
    """A hash. The value of a field is its bytes, or a pair of these and the field's deadline."""

    __slots__ = ()
    kind = "h"
    title = "hash"


class Set(Value):
    """A set. Its members are fields with empty values."""

    __slots__ = ()
    kind = "u"
    title = "set"
