"""These commands keep positions in sorted sets. A position is one score, so it is assigned and merged as a whole."""

from itertools import chain
from operator import itemgetter
from typing import Final

from causalcast.store.commands.common import Options, store
from causalcast.store.commands.types.sorted_sets import add_scores
from causalcast.store.data.types.sorted_set_values import SortedSet
from causalcast.store.engine.client import Client
from causalcast.store.errors import SYNTAX, ReplyError, shown
from causalcast.store.geohash import MAX_LATITUDE, MAX_LONGITUDE, Area, distance, position_of, score_of, text_of
from causalcast.store.numbers import double, integer
from causalcast.store.resp import NULL_ARRAY, Arguments, Encoded, Reply
from causalcast.store.table import TWO_KEYS, Keys, command

_READ: Final = "readonly @geo"
_WRITE: Final = "write denyoom @geo"
_METRES: Final = {b"m": 1.0, b"km": 1000.0, b"ft": 0.3048, b"mi": 1609.34}
_ADD_OPTIONS: Final = frozenset((b"nx", b"xx", b"ch"))
_DETAILS: Final = frozenset((b"withdist", b"withhash", b"withcoord"))
_STORING: Final = frozenset((b"store", b"storedist"))


def _position(longitude: bytes, latitude: bytes) -> tuple[float, float]:
    east = double(longitude)
    north = double(latitude)
    if abs(east) > MAX_LONGITUDE or abs(north) > MAX_LATITUDE:
        raise ReplyError(f"ERR invalid longitude,latitude pair {east:f},{north:f}")
    return east, north


def _unit(text: bytes) -> float:
    if text.lower() not in _METRES:
        raise ReplyError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return _METRES[text.lower()]


def _coordinates(client: Client, score: float) -> Reply:
    texts = [(b"%.17f" % degrees).rstrip(b"0").rstrip(b".") for degrees in position_of(score)]
    return [Encoded(b",%b\r\n" % text) for text in texts] if client.resp3 else texts


@command("geoadd", -5, _WRITE)
def _geoadd(client: Client, args: Arguments) -> Reply:
    flags: list[bytes] = []
    start = 2
    while start < len(args) and args[start].isalpha() and args[start].lower() in _ADD_OPTIONS:
        flags.append(args[start].lower())
        start += 1
    has_whole_triples = start < len(args) and (len(args) - start) % 3 == 0
    flags_contradict = b"nx" in flags and b"xx" in flags
    if not has_whole_triples or flags_contradict:
        raise ReplyError(SYNTAX)
    scores = [(args[at + 2], score_of(*_position(args[at], args[at + 1]))) for at in range(start, len(args), 3)]
    return add_scores(client.db, args[1], scores, flags)


def _scores(client: Client, key: bytes, members: Arguments) -> list[float | None]:
    client.db.length(key, SortedSet)  # another type is an error also without members
    return [client.db.field(key, SortedSet, member) for member in members]


@command("geopos", -2, _READ)
def _geopos(client: Client, args: Arguments) -> Reply:
    return [NULL_ARRAY if each is None else _coordinates(client, each) for each in _scores(client, args[1], args[2:])]


@command("geohash", -2, _READ)
def _geohash(client: Client, args: Arguments) -> Reply:
    return [None if each is None else text_of(each) for each in _scores(client, args[1], args[2:])]


@command("geodist", -4, _READ)
def _geodist(client: Client, args: Arguments) -> Reply:
    if len(args) > 5:
        raise ReplyError(SYNTAX)
    unit = _unit(args[4]) if args[4:] else 1.0
    start, end = _scores(client, args[1], args[2:4])
    return None if start is None or end is None else b"%.4f" % (distance(position_of(start), position_of(end)) / unit)


class _GeoSearch:
    """What a search of a sorted set asks for. Each method takes the arguments of one clause, or raises `ReplyError`."""

    def __init__(self, found: SortedSet) -> None:
        self._found = found
        self.given: set[bytes] = set()
        self.target: bytes | None = None
        self._centre = (0.0, 0.0)
        self._reach = (0.0, 0.0)
        self._unit = 1.0
        self._count = 0
        self._order = b""
        self._scores = b"store"

    def frommember(self, member: bytes) -> None:
        if member in self._found.items:
            self._centre = position_of(self._found.items[member])
        elif self._found:
            raise ReplyError("ERR could not decode requested zset member")

    def fromlonlat(self, longitude: bytes, latitude: bytes) -> None:
        self._centre = _position(longitude, latitude)

    def byradius(self, radius: bytes, unit: bytes) -> None:
        if (size := double(radius, "ERR need numeric radius")) < 0:
            raise ReplyError("ERR radius cannot be negative")
        self._unit = _unit(unit)
        self._reach = size * self._unit, size * self._unit

    def bybox(self, width: bytes, height: bytes, unit: bytes) -> None:
        wide = double(width, "ERR need numeric width")
        high = double(height, "ERR need numeric height")
        if min(wide, high) < 0:
            raise ReplyError("ERR height or width cannot be negative")
        self._unit = _unit(unit)
        self._reach = wide * self._unit / 2, high * self._unit / 2

    def read_options(self, arguments: Arguments, *, stores: bool, has_clauses: bool) -> None:
        clauses = {
            b"frommember": (1, b"fromlonlat"),
            b"fromlonlat": (2, b"frommember"),
            b"byradius": (2, b"bybox"),
            b"bybox": (3, b"byradius"),
        }
        for option in (options := Options(arguments)):
            if option in {b"asc", b"desc"}:
                self._order = option
            elif option == b"count":
                if (count := integer(options.value())) < 1:
                    raise ReplyError("ERR COUNT must be > 0")
                self._count = count
            elif stores and option in ({b"storedist"} if has_clauses else _STORING):
                self._scores = option
                if not has_clauses:
                    self.target = options.value()
            elif has_clauses and option in clauses and clauses[option][1] not in self.given:
                getattr(self, option.decode())(*[options.value() for _ in range(clauses[option][0])])
            elif option not in _DETAILS and option != b"any":
                raise ReplyError(SYNTAX)
            self.given.add(option)

    def _matches(self, most: int) -> list[tuple[float, bytes, float]]:
        """Return the distance in metres, the member and the score of the first `most` positions that are found."""
        area = Area(self._centre, *self._reach, b"bybox" in self.given)
        order = self._found.order
        ranges = (order.irange((low, b""), (high, b""), (True, False)) for low, high in area.ranges())
        return area.matches(chain.from_iterable(ranges), most)

    def run(self, client: Client, event: str) -> Reply:
        """Return the reply, and store the result if there is a target."""
        if b"any" in self.given and not self._count:
            raise ReplyError("ERR the ANY argument requires COUNT argument")
        found = self._matches(self._count if b"any" in self.given else len(self._found))
        if self._order or (self._count and b"any" not in self.given):
            found.sort(key=itemgetter(0), reverse=self._order == b"desc")
        found = [(metres / self._unit, member, score) for metres, member, score in found[: self._count or None]]
        if self.target is not None:
            scores = {member: score if self._scores == b"store" else far for far, member, score in found}
            return store(client, self.target, SortedSet, scores, "z", event)
        if not self.given & _DETAILS:
            return [member for _, member, _ in found]
        return [self._details(client, *each) for each in found]

    def _details(self, client: Client, far: float, member: bytes, score: float) -> Reply:
        reply: list[Reply] = [member]
        if b"withdist" in self.given:
            reply.append(b"%.4f" % far)
        if b"withhash" in self.given:
            reply.append(int(score))
        if b"withcoord" in self.given:
            reply.append(_coordinates(client, score))
        return reply

    def refuse_details(self, subject: str) -> None:
        if self.target is not None and self.given & _DETAILS:
            raise ReplyError(f"ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")


def _with_target(start: int) -> Keys:
    def keys(args: Arguments) -> Arguments:
        options = Options(args[start:])
        return [args[1], *[options.value() for option in options if option in _STORING and options][-1:]]

    return keys


@command("georadius", -6, _WRITE, _with_target(6), start=6, stores=True)
@command("georadius_ro", -6, _READ, start=6, stores=False)
@command("georadiusbymember", -5, _WRITE, _with_target(5), start=5, stores=True)
@command("georadiusbymember_ro", -5, _READ, start=5, stores=False)
def _georadius(client: Client, args: Arguments, start: int, stores: bool) -> Reply:
    search = _GeoSearch(found := client.db.read(args[1], SortedSet))
    if start == 6:
        search.fromlonlat(args[2], args[3])
    else:
        search.frommember(args[2])
    if start == 6 or found:
        search.byradius(args[start - 2], args[start - 1])
    search.read_options(args[start:], stores=stores, has_clauses=False)
    search.refuse_details("STORE option in GEORADIUS")
    return search.run(client, "georadiusstore")


@command("geosearch", -7, _READ, stores=False)
@command("geosearchstore", -8, _WRITE, TWO_KEYS, stores=True)
def _geosearch(client: Client, args: Arguments, stores: bool) -> Reply:
    search = _GeoSearch(client.db.read(args[1 + stores], SortedSet))
    search.target = args[1] if stores else None
    search.read_options(args[2 + stores :], stores=stores, has_clauses=True)
    search.refuse_details("GEOSEARCHSTORE")
    if not search.given & {b"frommember", b"fromlonlat"}:
        raise ReplyError(f"ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {shown(args[0])}")
    if not search.given & {b"byradius", b"bybox"}:
        raise ReplyError(f"ERR exactly one of BYRADIUS and BYBOX can be specified for {shown(args[0])}")
    return search.run(client, "geosearchstore")
