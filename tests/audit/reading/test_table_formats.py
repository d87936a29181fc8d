"""A Delta table is read as its log says or refused by name, however its files are named; other formats are refused."""

from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from causalcast.audit.errors import InputUnusable
from tests.audit.local import run_audit
from tests.audit.logs import log
from tests.audit.reading.files import commit

ANN = log("ann", "broadcast ann:1", "broadcast ann:2")
WHOLE, LOSSY = log("b b", "deliver ann:1", "deliver ann:2"), log("b b", "deliver ann:1")
TEXTS = pa.map_(pa.string(), pa.string())
CHECKPOINT = pa.schema(
    {
        "add": pa.struct({"path": pa.string(), "partitionValues": TEXTS}),
        "metaData": pa.struct({"configuration": TEXTS}),
        "protocol": pa.struct({"minReaderVersion": pa.int32()}),
        "sidecar": pa.struct({"path": pa.string()}),
    }
)


def added(table: Path, name: str, rows: list[dict], **more: object) -> dict:
    """Write a file of a table that is partitioned by process, and return its action."""
    process = rows[0]["process"]
    folder = table / f"process={process.replace(' ', '%20')}"
    folder.mkdir(parents=True, exist_ok=True)
    pq.write_table(pa.Table.from_pylist(rows).drop_columns("process"), folder / f"{name}.parquet")
    path = f"{folder.name.replace('%', '%25')}/{name}.parquet"
    return {"add": {"path": path, "partitionValues": {"process": process}, **more}}


def overwritten(table: Path, before: list[dict], after: list[dict]) -> list[dict]:
    """Write versions 0 and 1, and a file that was never committed; return the actions that add the last version."""
    ann, old, new = added(table, "a", ANN), added(table, "old", before), added(table, "new", after)
    added(table, "aborted", log("cat", "deliver ann:2"))
    commit(table, 0, {"protocol": {"minReaderVersion": 1}}, ann, old)
    commit(table, 1, new, {"remove": old["add"]})
    return [ann, new]


@pytest.mark.parametrize("pattern", ["", "table", "table/*", "table/*/*.parquet", "table/process=*"])
@pytest.mark.parametrize(("before", "after", "counts"), [(WHOLE, LOSSY, {"undelivered": 1}), (LOSSY, WHOLE, {})])
def test_only_the_last_version_is_judged(tmp_path: Path, pattern: str, before, after, counts) -> None:
    overwritten(tmp_path / "table", before, after)

    result = run_audit(sorted(tmp_path.glob(pattern)) if pattern else tmp_path)

    assert (result.counts, [each.process for each in result.processes]) == (counts, ["ann", "b b"])
    assert any("version 1 of a Delta table, without the other files of its directory (2)" in n for n in result.notes)


@pytest.mark.parametrize("form", ["single", "parts", "sidecars"])
def test_a_checkpoint_stands_for_the_commits_before_it(tmp_path: Path, form: str) -> None:
    ann, new = overwritten(tmp_path, LOSSY, WHOLE)
    folder = tmp_path / "_delta_log"
    files = {
        "single": {f"{1:020}.checkpoint.parquet": [ann, new]},
        "parts": {f"{1:020}.checkpoint.{n:010}.{2:010}.parquet": [each] for n, each in ((1, ann), (2, new))},
        "sidecars": {
            f"{1:020}.checkpoint.{'0' * 36}.parquet": [ann, {"sidecar": {"path": "s.parquet"}}],
            "_sidecars/s.parquet": [new],
        },
    }[form] | {f"{2:020}.checkpoint.{1:010}.{2:010}.parquet": [ann]}  # one whose writer was killed
    for version in (0, 1):
        (folder / f"{version:020}.json").unlink()
    (folder / "_sidecars").mkdir()
    for name, actions in files.items():
        pq.write_table(pa.Table.from_pylist(actions, CHECKPOINT), folder / name)
    assert run_audit(tmp_path).counts == {}

    commit(tmp_path, 2, {"remove": new["add"]}, added(tmp_path, "newer", LOSSY))
    assert run_audit(tmp_path).counts == {"undelivered": 1}


def test_a_shallow_clone_is_read_from_the_files_of_its_source(tmp_path: Path) -> None:
    actions = overwritten(tmp_path / "source", WHOLE, LOSSY)
    elsewhere = ({"add": a["add"] | {"path": f"file:{tmp_path}/source/{a['add']['path']}"}} for a in actions)
    commit(tmp_path / "clone", 0, *elsewhere)

    assert run_audit(tmp_path / "clone").counts == {"undelivered": 1}


@pytest.mark.parametrize(
    ("version", "action", "said"),
    [
        (2, {"protocol": {"minReaderVersion": 4}}, "Delta table with reader version 4.*audit_in_session"),
        (2, {"protocol": {"minReaderVersion": 3, "readerFeatures": ["catalogManaged"]}}, "feature catalogManaged"),
        (2, {"metaData": {"configuration": {"delta.columnMapping.mode": "name"}}}, "with column mapping"),
        (2, {"add": {"path": "process=ann/a.parquet", "deletionVector": {"cardinality": 1}}}, "a deletion vector"),
        (2, {"add": {"path": "gone.parquet"}}, "gone.parquet: is missing, and version 2 of the Delta table has it"),
        (2, {"add": {"size": 1}}, "02.json: the log of this Delta table is damaged"),
        (3, {"commitInfo": {}}, "the log of this Delta table lacks version 2"),
    ],
)
def test_what_cannot_be_read_as_the_log_says_is_refused(tmp_path: Path, version: int, action: dict, said: str) -> None:
    overwritten(tmp_path, LOSSY, WHOLE)
    commit(tmp_path, version, action)

    with pytest.raises(InputUnusable, match=said):
        run_audit(tmp_path)


@pytest.mark.parametrize("pattern", ["", "table", "table/data", "table/data/*/*.parquet"])
@pytest.mark.parametrize(("sign", "name"), [("metadata/00001-ab.metadata.json", "Iceberg"), (".hoodie/x", "Hudi")])
def test_other_table_formats_are_refused_by_name(tmp_path: Path, pattern: str, sign: str, name: str) -> None:
    added(tmp_path / "table" / "data", "a", ANN)
    (tmp_path / "table" / sign).parent.mkdir()
    (tmp_path / "table" / sign).write_text("{}")

    with pytest.raises(InputUnusable, match=f"table: is an? {name} table.*audit_in_session"):
        run_audit(sorted(tmp_path.glob(pattern)) if pattern else tmp_path)
