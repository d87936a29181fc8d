"""This module finds the handle for a type that is known only by its title, as in a lost write or an export."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from causalcast.datatypes.crdts.map import SharedMap

HANDLES: Final[dict[str, Callable[[SharedMap, str], Any]]] = {
    "map": SharedMap.map,
    "text": SharedMap.text,
    "sequence": SharedMap.sequence,
    "sorted set": SharedMap.sorted_set,
    "add-wins set": SharedMap.set,
    "remove-wins set": partial(SharedMap.set, remove_wins=True),
    "grow-only set": SharedMap.grow_only_set,
    "multi-value register": SharedMap.multi_value_register,
    "register": SharedMap.register,
    "cell": SharedMap.cell,
    "counter": SharedMap.counter,
    "enable-wins flag": SharedMap.flag,
    "disable-wins flag": partial(SharedMap.flag, disable_wins=True),
}
