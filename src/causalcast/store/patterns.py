"""Redis's glob patterns. They differ from `fnmatch` in escapes, negation and unclosed brackets."""

import functools
import itertools
import re
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

from causalcast.store.errors import ReplyError

MAX_PATTERN_BYTES: Final = 4096
_TOKEN: Final = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*+)\]?|\\.|.", re.DOTALL)
_MEMBER: Final = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)
_SPECIAL: Final = re.compile(rb"[*?[\\]|\Z")


@functools.lru_cache(maxsize=4096)
def matcher(pattern: bytes) -> Callable[[bytes], object]:
    """Return a test for a pattern.

    Raises `ReplyError` if the pattern is too long. The test takes O(pattern x text), since what stands between two
    stars is matched only once.
    """
    return re.compile(_expression(pattern), re.DOTALL).fullmatch


def any_of(patterns: Iterable[bytes]) -> Callable[[bytes], object]:
    """Return a test for several patterns. A pattern that `matcher` would refuse matches nothing."""
    expressions = [_expression(each) for each in patterns if len(each) <= MAX_PATTERN_BYTES]
    return re.compile(b"|".join(expressions or [b"(?!)"]), re.DOTALL).fullmatch


def first_of(patterns: Iterable[bytes]) -> Callable[[bytes], int | None]:
    """Return a function that gives the position of the first pattern that matches a text, or `None`."""
    test = re.compile(b"|".join([b"%b()" % _expression(each) for each in patterns] or [b"(?!)"]), re.DOTALL).fullmatch
    return lambda text: (found.lastindex or 0) - 1 if (found := test(text)) else None


class PatternIndex:
    """A set of patterns that finds those which match a text.

    A search tests only the patterns whose literal beginning is that of the text. It costs one look-up for each
    different length of such beginnings.
    """

    def __init__(self) -> None:
        self._by_prefix: dict[bytes, dict[bytes, tuple[int, Callable[[bytes], object]]]] = {}
        """By literal beginning and then by pattern: a number that rises with each `add`, and the pattern's test."""
        self._lengths: Counter[int] = Counter()
        """How many patterns have a literal beginning of each length."""
        self._numbers = itertools.count()

    def add(self, pattern: bytes) -> None:
        """Add a pattern that is not in the set. Raises `ReplyError` as `matcher` does."""
        test = matcher(pattern)
        prefix = _literal_prefix(pattern)
        self._by_prefix.setdefault(prefix, {})[pattern] = next(self._numbers), test
        self._lengths[len(prefix)] += 1

    def remove(self, pattern: bytes) -> None:
        """Remove a pattern that is in the set."""
        prefix = _literal_prefix(pattern)
        del self._by_prefix[prefix][pattern]
        if not self._by_prefix[prefix]:
            del self._by_prefix[prefix]
        self._lengths[len(prefix)] -= 1
        if not self._lengths[len(prefix)]:
            del self._lengths[len(prefix)]

    def matching(self, text: bytes) -> list[bytes]:
        """Return the patterns that match a text, in the order in which they were added."""
        found = []
        for length in self._lengths:
            if length <= len(text) and (candidates := self._by_prefix.get(text[:length])):
                found += [(number, pattern) for pattern, (number, test) in candidates.items() if test(text)]
        return [pattern for _, pattern in sorted(found)]


def _literal_prefix(pattern: bytes) -> bytes:
    """Return the bytes of a pattern before its first special character."""
    return _SPECIAL.split(pattern, 1)[0]


def _expression(pattern: bytes) -> bytes:
    """Return a pattern as a regular expression."""
    if len(pattern) > MAX_PATTERN_BYTES:
        raise ReplyError(f"ERR a pattern has at most {MAX_PATTERN_BYTES} bytes, not {len(pattern)}")
    segments = [b""]
    for token in _TOKEN.finditer(pattern):
        if token[0] == b"*":
            segments.append(b"")
        elif token[2] is not None:
            segments[-1] += _class(token[1], token[2])
        else:
            segments[-1] += b"." if token[0] == b"?" else re.escape(token[0][-1:])
    middle = b"".join(b"(?>.*?%b)" % segment for segment in segments[1:-1])
    return segments[0] + middle + (b".*" + segments[-1] if segments[1:] else b"")


def _class(negation: bytes, members: bytes) -> bytes:
    if not members:
        return b"." if negation else b"(?!)"
    ranges = map(b"".join, _MEMBER.findall(members))
    return b"[%b%b]" % (negation, b"".join(rb"\x%02x-\x%02x" % (min(ends), max(ends)) for ends in ranges))
