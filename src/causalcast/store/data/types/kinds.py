"""The types of values, by the letter under which they are stored."""

from typing import Final

from causalcast.store.data.types.hash_values import Hash, Set
from causalcast.store.data.types.list_values import List
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.data.types.stream_values import StreamValue
from causalcast.store.data.types.values import String, Value

KINDS: Final[dict[str, type[Value]]] = {each.kind: each for each in (String, Hash, Set, SortedSet, List, StreamValue)}
