"""Paths and URIs are listed, read and uploaded through one interface.

A URI is served by the Spark session's Hadoop connector for its scheme, if there is one, and else by `pyarrow.fs`.

A connector is configured by Spark's `fs.*` settings and `HADOOP_CONF_DIR`. pyarrow takes the usual `AWS_` variables,
`GOOGLE_APPLICATION_CREDENTIALS`, or `HADOOP_HOME` and `CLASSPATH`, and a cluster's executors need the same
(`spark.executorEnv.NAME`). With a connector, executors read only large Parquet files and UTF-8 lines, and the driver
holds the rows of all other files in memory. Only a connector reads a file that is still open on HDFS to its visible
end. A run through a connector or with a remote `--out` keeps no cache.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from fnmatch import fnmatchcase
from functools import cache, lru_cache, partial
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final, NamedTuple, TypeAlias
from urllib.parse import unquote

import pyarrow as pa
from pyarrow import fs

from causalcast.audit.errors import InputUnusable
from causalcast.audit.reading import archives
from causalcast.spark.session import is_connect
from causalcast.support import file_status
from causalcast.support.whole_files import replacing

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

Look: TypeAlias = tuple[int, int, int, int]
"""Size, modification time, change time and inode of a file; 0 for those that its storage does not have."""

_URI: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/]*)(.*)", re.DOTALL)
_S3: Final = ("s3", "s3a", "s3n")
_GCS: Final = ("gs", "gcs")
_HDFS: Final = ("hdfs", "viewfs")
_AZURE: Final = ("abfs", "abfss")
_ADVICE: Final = {
    **dict.fromkeys(_S3, "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL"),
    **dict.fromkeys(_GCS, "GOOGLE_APPLICATION_CREDENTIALS"),
    **dict.fromkeys(_HDFS, "HADOOP_HOME and CLASSPATH for Hadoop's libhdfs, or use --engine spark, which needs none"),
}
_GCS_RETRY_SECONDS: Final = 15
"""The client's default is a quarter of an hour."""
_CONNECTORS: Final[ContextVar[Callable[[str, str], fs.FileSystem | None]]] = ContextVar(
    "connectors", default=lambda _scheme, _authority: None
)
_UNSEEN: Final = ContextVar("unseen", default=False)


class ListedFile(NamedTuple):
    """A file of a listing. `below` is its path within the listed directory, empty where the file itself was named."""

    path: str
    below: tuple[str, ...]
    look: Look | None
    """The size and times of the file, or `None` for a dangling link, a pipe or a device."""
    partition: tuple[tuple[str, str], ...] | None = None
    """Columns that the log of a table gives for the file; `None` where the names of its directories do."""


def is_remote(source: str | Path) -> bool:
    """Return whether a source is a URI of other storage than this machine's files."""
    found = _URI.match(str(source))
    return found is not None and found[1].lower() != "file"


@contextlib.contextmanager
def connectors(connect: Callable[[str, str], fs.FileSystem | None]) -> Iterator[None]:
    """Prefer, within the block and its context, the file systems that `connect` has for a scheme and authority."""
    token = _CONNECTORS.set(cache(connect))
    try:
        yield
    finally:
        _CONNECTORS.reset(token)


def connectors_of(session: SparkSession) -> contextlib.AbstractContextManager[None]:
    """Prefer, within the block, the Hadoop connectors of a session. Those of a Connect server are out of reach."""
    if is_connect(session):
        return contextlib.nullcontext()
    from causalcast.audit.reading.hadoop import connector  # noqa: PLC0415 - the local engine needs no PySpark

    return connectors(partial(connector, session))


@contextlib.contextmanager
def unseen_by_executors() -> Iterator[None]:
    """Within the block, treat local files like those of a connector, which only the driver can open."""
    token = _UNSEEN.set(True)
    try:
        yield
    finally:
        _UNSEEN.reset(token)


def by_connector(path: str) -> bool:
    """Return whether a path is served by one of `connectors`, so that no other process can open it."""
    if not is_remote(path):
        return _UNSEEN.get()
    found = _URI.match(path)
    try:
        return bool(found and _CONNECTORS.get()(found[1].lower(), found[2]))
    except OSError:  # it has a connector, which fails again when the path is opened
        return True


def is_being_written(path: str) -> bool:
    """Return whether a file is still open on HDFS. Spark's own readers would stop at its listed length."""
    if not (is_remote(path) and by_connector(path)) or archives.MEMBER_PATH.fullmatch(path):
        return False
    system, inner = _locate(path)
    return bool(getattr(system, "is_open", lambda _: False)(inner))


def local_path(source: str | Path) -> Path:
    """Return a path or a `file://` URI as a path."""
    found = _URI.match(str(source))
    if found is None:
        return Path(source)
    if found[2] not in ("", "localhost"):
        raise InputUnusable(f"{source}: a file URI has three slashes before an absolute path: file:///directory")
    return Path(unquote(found[3]))


def canonical(source: str | Path) -> str:
    """Return the one name under which a file or directory is known, however it was written."""
    return str(source).rstrip("/") if is_remote(source) else os.path.realpath(local_path(source))


@contextlib.contextmanager
def named_errors(path: str, verb: str = "read") -> Iterator[None]:
    """Turn errors of the storage into one line that names the file."""
    try:
        yield
    except (OSError, EOFError, pa.ArrowException) as error:
        reason = getattr(error, "strerror", None) or (str(error).strip().splitlines() or [type(error).__name__])[0]
        advice = _ADVICE.get(path.partition("://")[0].lower()) if is_remote(path) and not by_connector(path) else None
        where = getattr(error, "filename", None) or path
        raise InputUnusable(f"{where}: cannot be {verb}: {reason}{f' (check {advice})' if advice else ''}") from error


def open_file(path: str) -> IO[bytes]:
    """Open a file for reading at any offset."""
    if member := _member(path):
        return member[0].open(member[1])
    if not is_remote(path):
        return Path(path).open("rb")
    system, inner = _locate(path)
    opened: IO[bytes] = system.open_input_file(inner)
    return opened


def read_small(path: str) -> bytes | None:
    """Return the content of a small file, or `None` if there is no such file. Raises `InputUnusable`."""
    with named_errors(path):
        if look_of(path) is None:
            if not is_remote(path):
                file_status.exists(path)  # which raises if a permission is missing
            return None
        with open_file(path) as file:
            return file.read()


def write_whole(path: str, content: bytes) -> None:
    """Replace a file, and make its directory. On disk and in a bucket, nobody sees a part. Raises `InputUnusable`."""
    with named_errors(path, "written"):
        if is_remote(path):
            system, inner = _locate(path)
            with system.open_output_stream(inner, None) as file:
                file.write(content)
        else:
            Path(path).parent.mkdir(parents=True, exist_ok=True)
            with replacing(Path(path)) as file:
                file.write(content)


def for_spark(path: str) -> str:
    """Return a canonical path or URI as Spark's readers take it, which would read brackets and stars as a pattern."""
    return re.sub(r"([\\\[\]{}*?])", r"\\\1", path if is_remote(path) else f"file:{path}")


def look_of(path: str) -> Look | None:
    """Return the size and times of a regular file, `None` where there is none."""
    if member := _member(path):
        unpacked, name, archive = member
        return unpacked.members[name][1], *archive[1:]
    if is_remote(path):
        system, inner = _locate(path)
        return _remote_look(system.get_file_info(inner))
    try:
        status = os.stat(path)
    except OSError:
        return None
    if not stat.S_ISREG(status.st_mode):
        return None
    return status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino


def listing(source: str | Path) -> list[ListedFile]:
    """Return the file `source`, or the files in the directory `source` at any depth, sorted.

    Links to directories are followed, each directory once. A URI may be a pattern, since no shell expands it.

    Raises:
        InputUnusable: there is no such file or directory, or it cannot be listed.
    """
    with named_errors(str(source)):
        found = _list(source)
        if found is None and _URI.match(str(source)):
            found = [entry for pattern in _alternatives(str(source)) for entry in _matching(pattern)] or None
    if found is None:
        raise InputUnusable(f"{source}: no such file or directory")
    return sorted(found, key=lambda entry: entry.below)


def members_of(archive: ListedFile) -> list[ListedFile]:
    """Return the files within an archive, as if the archive were a directory.

    Raises:
        InputUnusable: the archive cannot be read, or is beyond the limits of `archives`.
    """
    assert archive.look is not None
    path = canonical(archive.path) if archives.ARCHIVE_NAME.fullmatch(canonical(archive.path)) else archive.path
    with named_errors(archive.path):
        members = _unpacked(path, archive.look).members
    return [
        ListedFile(f"{path}{archives.SEPARATOR}{name}", (*archive.below, *name.split("/")), (size, *archive.look[1:]))
        for name, (_, size) in sorted(members.items())
    ]


def _member(path: str) -> tuple[archives.Unpacked, str, Look] | None:
    """Return the archive that has the file at a path, the file's name there, and the archive's look."""
    found = archives.MEMBER_PATH.fullmatch(path) if archives.SEPARATOR in path else None
    if found is None or (look := look_of(found["archive"])) is None:
        return None
    unpacked = _unpacked(found["archive"], look)
    return (unpacked, found["member"], look) if found["member"] in unpacked.members else None


@lru_cache(maxsize=2)
def _unpacked(path: str, _look: Look) -> archives.Unpacked:
    with open_file(path) as archive:
        return archives.unpack(archive)


@contextlib.contextmanager
def output_folder(out: str | Path) -> Iterator[Path]:
    """Yield a local directory to write to. For a remote `out` its visible files are uploaded when the block ends.

    Raises:
        InputUnusable: a remote `out` cannot be written to; this is tried before the block begins.
    """
    if not is_remote(out):
        yield local_path(out)
        return
    with tempfile.TemporaryDirectory(prefix="causalcast-out-") as folder:
        with named_errors(str(out), "written"):
            system, inner = _locate(canonical(out))
            probe = f"{inner}/.{Path(folder).name}"
            if system.type_name not in ("s3", "gcs"):
                system.create_dir(inner)
            with system.open_output_stream(probe, None):
                pass
        with contextlib.suppress(OSError):  # a role may be allowed to write and not to delete
            system.delete_file(probe)
        yield Path(folder)
        written = [path for path in Path(folder).iterdir() if path.is_file() and not path.name.startswith(".")]
        with named_errors(str(out), "written"):
            # The verdict goes last, so that a reader who finds it finds the rest.
            for path in sorted(written, key=lambda path: path.suffix == ".json"):
                with path.open("rb") as file, system.open_output_stream(f"{inner}/{path.name}", None) as target:
                    shutil.copyfileobj(file, target)


def _list(source: str | Path) -> list[ListedFile] | None:
    return _list_remote(canonical(source)) if is_remote(source) else _list_local(local_path(source))


def _list_local(source: Path) -> list[ListedFile] | None:
    """Return the files of a local file or directory, or `None` if the path does not exist."""

    def refuse(error: OSError) -> None:
        raise error

    if not file_status.is_directory(source):
        return [ListedFile(str(source), (), look_of(str(source)))] if source.exists() else None
    found: list[ListedFile] = []
    seen: set[str] = set()
    for at, folders, names in os.walk(source, onerror=refuse, followlinks=True):
        real = os.path.realpath(at)
        if real in seen:
            folders.clear()
            continue
        seen.add(real)
        folders.sort(key=lambda name: (name.startswith((".", "_")), name))  # a visible name wins over a hidden one
        above = Path(at).relative_to(source).parts
        for name in names:
            path = os.path.join(real, name)
            if (look := look_of(path)) is None:
                with contextlib.suppress(FileNotFoundError):
                    os.lstat(path)  # which raises in a directory that may be listed but not searched
            found.append(ListedFile(path, (*above, name), look))
    return found


def _list_remote(uri: str) -> list[ListedFile] | None:
    """Return the files of a remote file or directory, or `None` if the URI does not exist."""
    system, inner = _locate(uri)
    info = system.get_file_info(inner)
    if info.type != fs.FileType.Directory:
        return [ListedFile(uri, (), _remote_look(info))] if info.is_file else None
    found = []
    for info in system.get_file_info(fs.FileSelector(inner, recursive=True)):
        if info.is_file:
            below = info.path.lstrip("/").removeprefix(inner.lstrip("/")).lstrip("/")
            found.append(ListedFile(f"{uri}/{below}", tuple(below.split("/")), _remote_look(info)))
    return found


def _alternatives(pattern: str) -> Iterator[str]:
    """Yield a pattern with each choice of its `{a,b}`."""
    waiting = [pattern]
    while waiting:
        if found := re.fullmatch(r"(.*)\{([^{}]*)\}(.*)", one := waiting.pop()):
            waiting += [found[1] + choice + found[3] for choice in reversed(found[2].split(","))]
        else:
            yield one


def _matching(uri: str) -> list[ListedFile]:
    found = re.fullmatch(r"(.*?://[^*?\[]*)/([^/]*[*?\[].*?)/?", uri)
    if found is None:
        return _list(uri) or []
    wanted = found[2].replace("[^", "[!").split("/")
    every = _list(found[1]) or []
    return [one for one in every if len(one.below) >= len(wanted) and all(map(fnmatchcase, one.below, wanted))]


def _remote_look(info: fs.FileInfo) -> Look | None:
    return (info.size, info.mtime_ns or 0, 0, 0) if info.is_file else None


def _locate(uri: str) -> tuple[fs.FileSystem, str]:
    """Return the file system of a URI, and the URI's path within that file system."""
    found = _URI.match(uri)
    assert found is not None
    scheme = found[1].lower()
    authority = found[2]
    path = found[3]
    if (system := _CONNECTORS.get()(scheme, authority)) is not None:
        return system, path or "/"
    if scheme not in (*_S3, *_GCS, *_HDFS, *_AZURE):
        raise InputUnusable(
            f"{uri}: {scheme}:// is not read without --engine spark and a Hadoop connector for it: "
            "use those, or a path, file://, s3://, s3a://, gs:// or hdfs://"
        )
    if scheme in (*_S3, *_GCS) and not re.fullmatch(r"[\w.-]+", authority):
        # Not repeated in the message: it may contain a secret.
        raise InputUnusable(f"write {scheme}://BUCKET/PATH; server and keys are taken from {_ADVICE[scheme]}")
    settings = tuple(sorted(item for item in os.environ.items() if item[0].startswith("AWS_")))
    system, root = _connect(scheme, authority, settings)
    return system, root.rstrip("/") + path or "/"


@lru_cache(maxsize=16)
def _connect(scheme: str, authority: str, settings: tuple[tuple[str, str], ...]) -> tuple[fs.FileSystem, str]:
    """Return a file system and the path of `authority` in it. Changed `settings` make a new connection."""
    if scheme in _S3:
        given = dict(settings)
        endpoint = given.get("AWS_ENDPOINT_URL_S3") or given.get("AWS_ENDPOINT_URL")
        if endpoint:  # another server than Amazon's, so Amazon is not asked for the bucket's region
            region = given.get("AWS_REGION") or given.get("AWS_DEFAULT_REGION") or "us-east-1"
            return fs.S3FileSystem(endpoint_override=endpoint, region=region), authority
        scheme = "s3"
    options = f"?retry_limit_seconds={_GCS_RETRY_SECONDS}" if scheme in _GCS else ""
    system, root = fs.FileSystem.from_uri(f"{scheme}://{authority or 'default'}/{options}")
    return system, root
