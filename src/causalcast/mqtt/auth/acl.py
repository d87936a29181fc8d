"""Mosquitto's `acl_file` says who may read and write which topics. The rules are those of Mosquitto 2.

`topic [read|write|readwrite|deny] FILTER` is for the last `user NAME` above it, or else for clients without a name.
`pattern` has the same form and is for everybody, with `%u` for the user and `%c` for the client id. The `topic` lines
decide first, and then the patterns. Within each kind `deny` wins. What no line allows is forbidden.
"""

import re
from collections import defaultdict
from typing import Final

from causalcast.mqtt.filters import FilterTree, is_filter

READ: Final = frozenset((b"read", b"readwrite"))
WRITE: Final = frozenset((b"write", b"readwrite"))
_RULE: Final = re.compile(rb"(topic|pattern)\s+(?:(read|write|readwrite|deny)\s+(.+)|(\S+))").fullmatch
_PLACEHOLDER: Final = re.compile(rb"%[uc]")
_ONE_LEVEL: Final = re.compile(rb"[^+#/]+").fullmatch


class TopicRights:
    """What one client may do."""

    def __init__(self, *trees: FilterTree[bytes, None]) -> None:
        self._trees = trees

    def allow(self, access: frozenset[bytes], topic: bytes) -> bool:
        """Return whether the client may `READ` or `WRITE` a topic."""
        for tree in self._trees:
            words = {word for found in tree.matches(topic) for word in found}
            if b"deny" in words:
                return False
            if words & access:
                return True
        return False


class TopicAcl:
    """The content of one file."""

    def __init__(self, data: bytes) -> None:
        """Raises `ValueError` with the number of the first wrong line."""
        self._topics: dict[bytes, FilterTree[bytes, None]] = defaultdict(FilterTree)
        self._lines: dict[bytes, set[tuple[bytes, bytes]]] = defaultdict(set)
        """By user, the filter and the word of each rule in `_topics`."""
        self._patterns: set[tuple[bytes, bytes]] = set()
        self._draft_patterns: set[tuple[bytes, bytes]] = set()
        """During an edit, the new patterns if they have a new `deny`. They decide only what no other rule does."""
        self.common_patterns: list[int] = []
        """The numbers of the `pattern` lines without `%u` or `%c`."""
        user = b""
        for number, line in enumerate(map(bytes.strip, data.splitlines()), 1):
            if not line or line.startswith(b"#"):
                continue
            if line.decode(errors="replace").encode() != line:  # a `deny` would silently match nothing
                raise ValueError(f"line {number} is not UTF-8: save the file in that encoding")
            if named := re.fullmatch(rb"user\s+(.+)", line):
                user = named[1]
                self._lines.setdefault(user, set())
            elif (rule := _RULE(line)) is None or not is_filter(pattern := rule[3] or rule[4]):
                forms = "`user NAME`, or `topic` or `pattern` with read, write, readwrite or deny and a valid filter"
                raise ValueError(f"line {number} is no rule: write {forms}")
            elif rule[1] == b"topic":
                self._topics[user].add(pattern, rule[2] or b"readwrite", None)
                self._lines[user].add((pattern, rule[2] or b"readwrite"))
            else:
                self._patterns.add((pattern, rule[2] or b"readwrite"))
                if not _PLACEHOLDER.search(pattern):
                    self.common_patterns.append(number)

    def extended(self, draft: TopicAcl) -> TopicAcl:
        """Return these rules with the additions of a file that may be incomplete.

        All old lines stay, since a missing `deny` may be still to come, and all new grants count. So a change of
        `topic plant/line1` to `topic plant/#` counts at once, and the reverse only when the file is complete.

        A user's new `deny` counts beside new grants, or if all old lines are there. Otherwise it may be an old line cut
        short. A new `pattern deny` takes no right away yet, since `topic` lines that override it may be still to come.
        """
        merged = TopicAcl(b"")
        for user in {*self._lines, *draft._lines}:
            old = self._lines.get(user, set())
            new = draft._lines.get(user, set())
            counts = new >= old or any(word != b"deny" for _, word in new - old)
            merged._lines[user] = old | new if counts else old
            for pattern, word in merged._lines[user]:
                merged._topics[user].add(pattern, word, None)
        if any(word == b"deny" for _, word in draft._patterns - self._patterns):
            merged._patterns = self._patterns
            merged._draft_patterns = draft._patterns
        else:
            merged._patterns = self._patterns | draft._patterns
        return merged

    @property
    def names_users(self) -> bool:
        """Whether a client's rights depend on its user name."""
        return any(self._lines) or any(b"%u" in pattern for pattern, _ in self._patterns | self._draft_patterns)

    def rights(self, user: str, client: str) -> TopicRights:
        """Return the rights of a client, in O(patterns). `user` is empty if it has no name."""
        topics = self._topics.get(user.encode(), FilterTree())
        patterns = (_filled_in(each, user, client) for each in (self._patterns, self._draft_patterns) if each)
        return TopicRights(topics, *patterns)


def _filled_in(patterns: set[tuple[bytes, bytes]], user: str, client: str) -> FilterTree[bytes, None]:
    """Return the rules that `patterns` make for one client."""
    names = {b"%u": user.encode(), b"%c": client.encode()}
    rules = FilterTree[bytes, None]()
    for pattern, word in patterns:
        if b"%u" in pattern and not user:
            continue
        # The client id `#` would turn `devices/%c` into all devices, so such a client gets no pattern.
        if not all(_ONE_LEVEL(names[each]) for each in _PLACEHOLDER.findall(pattern)):
            return FilterTree()
        rules.add(_PLACEHOLDER.sub(lambda found: names[found[0]], pattern), word, None)
    return rules
