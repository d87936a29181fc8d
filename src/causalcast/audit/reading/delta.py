"""The files of a Delta table's last version, from its transaction log (the Delta Transaction Log Protocol).

The last whole checkpoint is read, and then each later commit. The cost is that of these files.

A library could not use Spark's Hadoop connectors, so the log is replayed here. Iceberg is refused, since only its
catalog knows which version is current.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import unquote

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq

from causalcast.audit.errors import InputUnusable
from causalcast.audit.reading import storage

LOG: Final = "_delta_log"
THROUGH_SPARK: Final = "load the table in Spark and give its DataFrame to audit_in_session, or export it to Parquet"
_COMMIT: Final = re.compile(r"(\d{20})\.json")
_CHECKPOINT: Final = re.compile(r"(\d{20})\.checkpoint(?:\.\d{10}\.(\d{10})|\.[0-9a-f-]{36})?\.(?:parquet|json)")
_READER_VERSION: Final = 3
_FEATURES: Final = frozenset(
    {"columnMapping", "deletionVectors", "timestampNtz", "typeWidening", "v2Checkpoint", "vacuumProtocolCheck"}
    | {"variantType", "variantShredding"}
)
"""Features that change nothing for this reader, or whose use it sees and refuses."""
_ACTIONS: Final = ("add.path", "add.partitionValues", "add.deletionVector", "metaData", "protocol", "sidecar.path")


@dataclass(slots=True)
class DeltaSnapshot:
    """The files and settings of one version of the Delta table in the folder `root`."""

    root: str
    version: int = -1
    files: dict[str, dict[str, Any]] = field(default_factory=dict)
    """The action `add` of each file, by its path."""
    protocol: dict[str, Any] = field(default_factory=dict)
    settings: dict[str, str] = field(default_factory=dict)

    def partition(self, path: str) -> tuple[tuple[str, str], ...]:
        """Return the partition columns of a file, whose values are in the table's log and not in the file."""
        return tuple(
            (name, value) for name, value in dict(self.files[path].get("partitionValues") or ()).items() if value
        )

    def apply(self, actions: list[dict[str, Any]]) -> None:
        """Apply one commit. It may remove a file and add it again, in any order."""
        for action in actions:
            if removed := action.get("remove"):
                self.files.pop(_resolved(self.root, removed["path"]), None)
        for action in actions:
            if added := action.get("add"):
                self.files[_resolved(self.root, added["path"])] = added
            if about := action.get("metaData"):
                self.settings = dict(about.get("configuration") or ())
            self.protocol = action.get("protocol") or self.protocol


def snapshot(root: str) -> DeltaSnapshot:
    """Return the last version of the table in the folder `root`.

    Raises:
        InputUnusable: its log is damaged or incomplete, or the table needs a feature that is not read here.
    """
    names = [entry.below[0] for entry in storage.listing(f"{root}/{LOG}") if len(entry.below) == 1]
    table = DeltaSnapshot(root)
    table.version, parts = _last_checkpoint(names)
    commits = {int(found[1]): name for name in names if (found := _COMMIT.fullmatch(name))}
    waiting = [f"{root}/{LOG}/{name}" for name in parts]
    for version in range(table.version + 1, max([*commits, table.version, 0]) + 1):
        if version not in commits:
            raise InputUnusable(f"{root}: the log of this Delta table lacks version {version}: copy all of {LOG}")
        waiting.append(f"{root}/{LOG}/{commits[version]}")
        table.version = version
    waiting.reverse()
    while waiting:
        path = waiting.pop()
        try:
            actions = list(_actions(path))
            table.apply(actions)
            sidecars = (action["sidecar"]["path"] for action in actions if action.get("sidecar"))
            waiting += [_resolved(f"{root}/{LOG}/_sidecars", name) for name in sidecars]
        except (msgspec.MsgspecError, pa.ArrowException, KeyError, TypeError, ValueError, AttributeError) as error:
            raise InputUnusable(f"{path}: the log of this Delta table is damaged: {error!r}") from None
    if feature := _unsupported(table):
        raise InputUnusable(f"{root}: is a Delta table with {feature}, which is not read here: {THROUGH_SPARK}")
    return table


def _last_checkpoint(names: Iterable[str]) -> tuple[int, list[str]]:
    """Return the version and the files of the last checkpoint that has all its parts; -1 where there is none."""
    checkpoints: dict[tuple[int, int, str], list[str]] = {}
    for name in names:
        if found := _CHECKPOINT.fullmatch(name):
            checkpoints.setdefault((int(found[1]), int(found[2] or 1), "" if found[2] else name), []).append(name)
    return max(((key[0], parts) for key, parts in checkpoints.items() if len(parts) == key[1]), default=(-1, []))


def _actions(path: str) -> Iterator[dict[str, Any]]:
    with storage.named_errors(path), storage.open_file(path) as file:
        data = file.read()
    if path.endswith(".json"):
        if not data.strip():
            raise ValueError("the file is empty")
        yield from msgspec.json.Decoder(dict[str, Any]).decode_lines(data)
    else:
        yield from pq.ParquetFile(pa.BufferReader(data)).read(_ACTIONS, use_threads=False).to_pylist()


def _resolved(folder: str, uri: str) -> str:
    """Return the path of a file that the log names, below `folder` or, in a shallow clone, anywhere."""
    if uri.startswith(("file:", "/")):
        return storage.canonical("/" + unquote(uri.removeprefix("file:")).lstrip("/"))
    return unquote(uri) if storage.is_remote(uri) else f"{folder}/{unquote(uri)}"


def _unsupported(table: DeltaSnapshot) -> str:
    """Return the name of a feature of the table that this reader lacks, or empty text."""
    if (version := table.protocol.get("minReaderVersion", 1)) > _READER_VERSION:
        return f"reader version {version}"
    features = {name.removesuffix("-preview") for name in table.protocol.get("readerFeatures") or ()}
    if unknown := sorted(features - _FEATURES):
        return f"the feature {unknown[0]}"
    if table.settings.get("delta.columnMapping.mode", "none").lower() != "none":
        return "column mapping"
    return "a deletion vector" if any(added.get("deletionVector") for added in table.files.values()) else ""
