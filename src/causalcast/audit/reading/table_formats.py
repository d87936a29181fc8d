"""Table formats, whose folders also contain the files of earlier versions. Delta is read, and the others are refused.

A table is recognised from any source in it too, such as one partition or the files of a shell's pattern.
"""

import posixpath
import re
from collections.abc import Iterator, Sequence
from typing import Final

from causalcast.audit.errors import InputUnusable
from causalcast.audit.reading import delta, storage
from causalcast.audit.reading.storage import ListedFile

DELTA: Final = "a Delta table"
_SIGNS: Final = {
    DELTA: (delta.LOG, re.compile(rf"(.*?)/{delta.LOG}/.*", re.DOTALL)),
    "an Iceberg table": ("metadata", re.compile(r"(.*)/metadata/[^/]*\.metadata\.json(\.gz)?", re.DOTALL)),
    "a Hudi table": (".hoodie", re.compile(r"(.*?)/\.hoodie/.*", re.DOTALL)),
}
"""For each format: the folder of its log, and a pattern of the log's files that captures the table's folder."""


class SourceTables:
    """The tables among the sources of one audit. Each log is read once, so all sources see one version."""

    def __init__(self) -> None:
        self.left_out: dict[str, set[str]] = {}
        """By a Delta table's folder, the files in it that its last version does not have."""
        self.snapshots: dict[str, delta.DeltaSnapshot] = {}
        self._kinds: dict[str, str | None] = {}

    def split(self, source: str, entries: Sequence[ListedFile]) -> tuple[list[ListedFile], list[ListedFile]]:
        """Return the files of a source's listing that belong to no table, and those of its tables' last versions.

        Raises:
            InputUnusable: a table is of another format than Delta, or cannot be read as its log says.
        """
        listed = dict(_signs(entries))
        roots = dict(self._around(source, entries)) | listed
        for root, kind in roots.items():
            if kind != DELTA and not any(_within(root, other) for other in roots if roots[other] == DELTA):
                raise InputUnusable(f"{root}: is {kind}, whose directory has deleted rows too: {delta.THROUGH_SPARK}")
        plain = {storage.canonical(entry.path) if roots and not entry.below else entry.path: entry for entry in entries}
        current: list[ListedFile] = []
        for root in (root for root, kind in roots.items() if kind == DELTA):
            if root not in self.snapshots:
                self.snapshots[root] = delta.snapshot(root)
            table = self.snapshots[root]
            inside = {path: plain.pop(path) for path in list(plain) if _within(path, root)}
            whole = root in listed and not _within(source, f"{root}/{delta.LOG}")
            for path in (path for path in table.files if whole or path in inside or _within(path, source)):
                with storage.named_errors(path):
                    look = inside[path].look if path in inside else storage.look_of(path)
                if look is None:
                    raise InputUnusable(f"{path}: is missing, and version {table.version} of the Delta table has it")
                current.append(ListedFile(path, (), look, table.partition(path)))
            others = (path for path in inside.keys() - table.files.keys() if not _within(path, f"{root}/{delta.LOG}"))
            self.left_out.setdefault(root, set()).update(others)
        return list(plain.values()), current

    def _around(self, source: str, entries: Sequence[ListedFile]) -> Iterator[tuple[str, str]]:
        """Yield the tables whose logs lie outside a source, and whose files it has."""
        paths = (entry.path if entry.below else storage.canonical(entry.path) for entry in entries)
        for folder in sorted({posixpath.dirname(path) for path in paths if path.endswith(".parquet")}):
            above = re.sub(r"(/[^/=]+=[^/]*)+$", "", folder)
            for root in dict.fromkeys((above, above.removesuffix("/data"))):
                if not _within(root, source) and (kind := self._kind(root)):
                    yield root, kind

    def _kind(self, root: str) -> str | None:
        """Return the format of the table in the folder `root`, or `None` if the folder has no table's log."""
        if root not in self._kinds:
            logs: list[ListedFile] = []
            for name, _ in _SIGNS.values():
                try:
                    logs += storage.listing(f"{root}/{name}")
                except InputUnusable:  # there is none, or the user may read only the source
                    continue
            found = dict(_signs(logs))
            self._kinds[root] = found.get(root)
        return self._kinds[root]


def _signs(entries: Sequence[ListedFile]) -> Iterator[tuple[str, str]]:
    """Yield the folder and the format of each table whose log is among some files; Delta last, so that it wins."""
    for kind, (name, pattern) in reversed(_SIGNS.items()):
        for entry in (entry for entry in entries if name in entry.path):
            # Hidden folders, such as a trash, are not searched.
            hidden = any(part.startswith((".", "_")) for part in _before(entry.below, name))
            if not hidden and (found := pattern.fullmatch(entry.path)):
                yield found[1] if entry.below else storage.canonical(found[1]), kind


def _before(parts: tuple[str, ...], name: str) -> tuple[str, ...]:
    return parts[: parts.index(name)] if name in parts else ()


def _within(path: str, folder: str) -> bool:
    return path == folder or path.startswith(f"{folder}/")
