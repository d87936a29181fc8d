"""Paths and URIs are searched, read and written alike: on a mock for every scheme, and on MinIO if installed."""

import gzip
import json
import os
import shutil
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from pyarrow import fs
from pyspark.sql import SparkSession

from causalcast.audit.broadcasts.live.watcher import state_folder
from causalcast.audit.errors import InputUnusable
from causalcast.audit.reading import spark_rows, storage
from harness.ports import free_address
from harness.processes import SyncChild
from tests.audit import internals
from tests.audit.conftest import classic_only
from tests.audit.internals import forbid_connections
from tests.audit.local import run_audit
from tests.audit.logs import PAIR, log
from tests.audit.reading.files import THIRD, parquet
from tests.audit.reading.writers import json_lines, outcome, sheet

FILES = {
    "run 1/a.jsonl": json_lines(PAIR[2:3]).encode(),
    "run 1/a.jsonl.1.gz": gzip.compress(json_lines(PAIR[:2]).encode()),
    "run 1/deep/er/b#?%20.csv": sheet(PAIR[3:]).encode(),
    "run 1/process=c/part-0.parquet": parquet([{k: v for k, v in row.items() if k != "process"} for row in THIRD]),
    "run 1/_SUCCESS": b"",
    "import/clocks.import": b'{"process":"a","file":"f","line":1,"clock":{"a":1}}\n',
    "import/rejected.import": b'{"file":"f","line":2,"reason":"torn","text":""}\n',
}


def fill(system: fs.FileSystem, root: str) -> None:
    for name, data in FILES.items():
        system.create_dir(os.path.dirname(f"{root}/{name}"))
        with system.open_output_stream(f"{root}/{name}", None) as file:
            file.write(data)


def check_storage(system: fs.FileSystem, root: str, uri: str) -> None:
    fill(system, root)
    clean = outcome([*PAIR, *THIRD])

    assert outcome(f"{uri}/run*") == outcome(f"{uri}/run [^2]/{{a.*,deep,process=c}}") == clean
    for _ in range(2):
        assert outcome(f"{uri}/run 1/", out=f"{uri}/run 1/out", report=True) == clean
    assert json.loads(system.open_input_file(f"{root}/run 1/out/audit.json").read())["counts"] == {"causal-order": 1}
    assert system.get_file_info(f"{root}/run 1/out/report.html").size
    imported = run_audit(f"{uri}/import")
    assert (imported.events, imported.quarantined) == (1, 1)
    with pytest.raises(InputUnusable, match="absent: no such file or directory"):
        run_audit(f"{uri}/absent")


def test_file_uris(tmp_path: Path) -> None:
    check_storage(fs.LocalFileSystem(), str(tmp_path), tmp_path.as_uri())


@pytest.mark.sampled(2)
@pytest.mark.parametrize("uri", ["s3://bucket", "s3a://bucket", "gs://bucket", "hdfs://namenode:8020"])
def test_every_scheme_on_a_mock(uri: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    if uri.startswith("hdfs"):  # its paths are absolute, and have no bucket
        system, top, root, uri = fs.LocalFileSystem(), "/", str(tmp_path), f"{uri}{tmp_path}"
    else:
        system, top, root = fs.SubTreeFileSystem(str(tmp_path), fs.LocalFileSystem()), "bucket", "bucket"
    internals.serve_uris_from(monkeypatch, system, top)

    check_storage(system, root, uri)


@pytest.mark.parametrize(
    ("uri", "said"),
    [("ftp://x/y", "ftp:// is not read"), ("file://run/a", "three slashes"), ("s3://a:b@c/d", "^write s3://BUCKET")],
)
def test_a_uri_that_cannot_work_is_refused_at_once(uri: str, said: str, monkeypatch: pytest.MonkeyPatch) -> None:
    forbid_connections(monkeypatch)

    with pytest.raises(InputUnusable, match=said):
        run_audit(uri)


@classic_only
def test_a_hadoop_connector_of_the_session_serves_its_scheme(
    spark: SparkSession, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits
) -> None:
    """Hadoop's mount table stands for any connector: only Java, with the session's settings, finds the files."""
    forbid_connections(monkeypatch)
    fill(fs.LocalFileSystem(), str(tmp_path))
    (tmp_path / "d[1].jsonl").write_bytes(json_lines(log("d", *["join", "leave"] * 150)).encode() + b"\n\xff\n")
    spark.conf.set(f"fs.viewfs.mounttable.mounted.link.{tmp_path}", tmp_path.as_uri())
    uri, here = f"viewfs://mounted{tmp_path}", run_audit(tmp_path)
    assert (here.counts["causal-order"], here.quarantine[0].line) == (1, 302)
    limits(spark_rows, BY_DRIVER=0)
    spark.conf.set("spark.sql.files.maxPartitionBytes", "8k")
    spark.conf.set("spark.sql.files.openCostInBytes", "0")
    try:
        there = run_audit(uri, out=f"{uri}/out", engine="spark")
    finally:
        spark.conf.unset("spark.sql.files.maxPartitionBytes")
        spark.conf.unset("spark.sql.files.openCostInBytes")

    assert repr(there).replace("viewfs://mounted", "") == repr(here)
    assert json.loads((tmp_path / "out" / "audit.json").read_bytes())["counts"] == here.counts
    for source, said in ((f"{uri}/absent", "no such file"), ("other://x/y", "a Hadoop connector for it")):
        with pytest.raises(InputUnusable, match=said):
            run_audit(source, engine="spark")


@pytest.fixture
def minio(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[fs.FileSystem]:
    """A server on loopback. Endpoint, region and keys are explicit, so the client asks no other host."""
    address = free_address()
    key = "only-for-this-test"
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    client = {"ENDPOINT_URL": f"http://{address}", "REGION": "us-east-1", "EC2_METADATA_DISABLED": "true"}
    for name, value in (client | {"ACCESS_KEY_ID": key, "SECRET_ACCESS_KEY": key}).items():
        monkeypatch.setenv(f"AWS_{name}", value)
    for name, value in {"ROOT_USER": key, "ROOT_PASSWORD": key, "UPDATE": "off", "BROWSER": "off"}.items():
        monkeypatch.setenv(f"MINIO_{name}", value)
    command = ["minio", "server", "--quiet", "--address", address, "--certs-dir", "certs", "data"]
    with SyncChild(command, cwd=tmp_path) as server:
        try:
            system = fs.S3FileSystem(
                endpoint_override=f"http://{address}", region="us-east-1", allow_bucket_creation=True
            )
            while server.poll() is None:
                try:
                    system.create_dir("bucket")
                    break
                except OSError:
                    time.sleep(0.2)
            yield system
        finally:
            server.kill()


@pytest.mark.skipif(shutil.which("minio") is None, reason="needs MinIO's server (conda-forge: minio-server)")
def test_a_bucket_of_minio(minio: fs.FileSystem, monkeypatch: pytest.MonkeyPatch) -> None:
    check_storage(minio, "bucket", "s3a://bucket")

    with pytest.raises(InputUnusable, match="s3://other/out: cannot be written"):
        run_audit("s3://bucket/run 1", out="s3://other/out")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "mistyped")
    with pytest.raises(InputUnusable, match=r"cannot be read: .*check AWS_ACCESS_KEY_ID"):
        run_audit("s3://bucket/run 1")


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes")
@pytest.mark.parametrize(("closed", "mode"), [("service", 0o000), ("service/logs", 0o000), ("service/logs", 0o444)])
def test_a_directory_without_permission_is_reported_as_that(closed, mode, tmp_path, monkeypatch):
    (tmp_path / "service/logs").mkdir(parents=True)
    (tmp_path / "service/logs/a.jsonl").write_text("{}")
    tmp_path.chmod(0o755)
    monkeypatch.chdir(tmp_path)
    os.chmod(closed, mode)
    user = os.geteuid()
    os.seteuid(user or 4321)  # root may read everything
    try:
        with pytest.raises(InputUnusable, match="Permission denied"):
            storage.listing("service/logs")
        with pytest.raises(InputUnusable, match="Permission denied"):
            storage.read_small("service/logs/a.jsonl")
        if not mode:
            with pytest.raises(InputUnusable, match="Permission denied"):
                state_folder(Path("service/logs"), None)
    finally:
        os.seteuid(user)
        os.chmod(closed, 0o700)
