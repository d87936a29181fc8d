"""The command SORT, which orders the elements of a list, set or sorted set."""

import contextlib
from functools import partial
from typing import Any, Final

from causalcast.store.commands.common import Options, store
from causalcast.store.data.types.field_deadlines import unexpired
from causalcast.store.data.types.hash_values import Hash, Set
from causalcast.store.data.types.list_values import List
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.engine.client import Client
from causalcast.store.errors import SYNTAX, ReplyError
from causalcast.store.numbers import double, integer
from causalcast.store.resp import Arguments, Reply, gathered
from causalcast.store.table import command

_CATEGORIES: Final = "@set @sortedset @list @dangerous"


class _Request:
    def __init__(self, args: Arguments) -> None:
        self.descending = False
        self.alphabetic = False
        self.offset = 0
        self.count = -1
        self.by: bytes | None = None
        self.target: bytes | None = None
        self.gets: Arguments = []
        for option in (options := Options(args[2:])):
            if option in {b"asc", b"desc"}:
                self.descending = option == b"desc"
            elif option == b"alpha":
                self.alphabetic = True
            elif option == b"limit" and len(options) > 1:
                self.offset = max(integer(options.value()), 0)
                self.count = integer(options.value())
            elif option == b"store" and args[0].lower() == b"sort":
                self.target = options.value()
            elif option == b"by":
                self.by = options.value()
            elif option == b"get":
                self.gets.append(options.value())
            else:
                raise ReplyError(SYNTAX)


def _keys(args: Arguments) -> Arguments:
    with contextlib.suppress(ReplyError):
        if (target := _Request(args).target) is not None:
            return [args[1], target]
    return args[1:2]


def _look_up(client: Client, pattern: bytes, element: bytes) -> bytes | None:
    if pattern == b"#":
        return element
    before, star, after = pattern.partition(b"*")
    if not star:
        return None
    suffix, _, field = after.partition(b"->")
    key = before + element + (suffix if field else after)
    if client.engine.places.directory.active:
        client.engine.places.directory.require([key], writes=False)
    found = client.db.get(key)
    if field:
        return unexpired(found.items.get(field), client.db.replica.now) if isinstance(found, Hash) else None
    return found if isinstance(found, bytes) else None


def _weight(client: Client, request: _Request, element: bytes) -> tuple[Any, ...]:
    text = _look_up(client, request.by or b"#", element)
    if request.alphabetic:
        return text is not None, text
    return double((text or b"0").lstrip(), "ERR One or more scores can't be converted into double"), element


def _elements(found: List | Set | SortedSet, ranks: range) -> Arguments:
    """Return the elements at ascending ranks. Those of a set are sorted first, so that all sites give the same."""
    if not ranks:
        return []
    if isinstance(found, SortedSet):
        return list(found.fields_at(ranks))
    if isinstance(found, Set):
        return sorted(found.items)[ranks.start : ranks.stop]
    return found.items.values_between(ranks.start, ranks.stop)


@command("sort", -2, f"write denyoom {_CATEGORIES}", _keys)
@command("sort_ro", -2, f"readonly {_CATEGORIES}")
def _sort(client: Client, args: Arguments) -> Reply:
    db = client.db
    request = _Request(args)
    sorts = request.by is None or b"*" in request.by
    reads_other_keys = request.gets or (request.by and sorts)
    if reads_other_keys and not client.user.reads_all_keys:
        raise ReplyError(
            f"ERR {'GET' if request.gets else 'BY'} option of SORT denied due to insufficient ACL permissions."
        )
    found = db.get(args[1])
    if not isinstance(found, Set | SortedSet):
        found = db.read(args[1], List)
    window = slice(request.offset, None if request.count < 0 else request.offset + request.count)
    if sorts:
        elements = _elements(found, range(len(found)))
        is_own_weight = request.alphabetic and request.by is None
        elements.sort(key=None if is_own_weight else partial(_weight, client, request), reverse=request.descending)
        elements = elements[window]
    else:
        ranks = range(len(found))
        elements = _elements(found, ranks[::-1][window][::-1] if request.descending else ranks[window])
        if request.descending:
            elements.reverse()
    looked_up = (_look_up(client, pattern, element) for element in elements for pattern in request.gets)
    result = gathered(looked_up) if request.gets else elements
    if request.target is None:
        return result
    return store(client, request.target, List, [each or b"" for each in result], "l", "sortstore")
