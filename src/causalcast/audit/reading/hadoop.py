"""The Hadoop connectors of a Spark session, with the methods of `pyarrow.fs.FileSystem` that `storage` calls.

Only the driver can call Java. `spark_rows` brings large inputs to the executors.
"""

import contextlib
import io
import tempfile
from collections.abc import Iterator
from typing import IO, Any, override

from py4j.protocol import Py4JJavaError  # type: ignore[import-untyped]
from pyarrow import fs
from pyspark.errors import PySparkException
from pyspark.sql import SparkSession

from causalcast.spark import internals


def connector(session: SparkSession, scheme: str, authority: str) -> Connector | None:
    """Return the session's file system for a URI's scheme and authority, `None` if it has no class for the scheme.

    Raises:
        OSError: the connector is there and cannot connect.
    """
    jvm = internals.jvm_of(session)
    settings = internals.hadoop_settings(session)
    try:
        jvm.org.apache.hadoop.fs.FileSystem.getFileSystemClass(scheme, settings)
    except Py4JJavaError, PySparkException:
        return None
    with os_errors():
        return Connector(jvm, settings, f"{scheme}://{authority}")


class Connector:
    """One Hadoop file system. Paths are absolute, without scheme and authority; failures are `OSError`s."""

    type_name = "hadoop"

    def __init__(self, jvm: Any, settings: Any, root: str) -> None:
        self._jvm = jvm
        self._root = root
        self._new_path = jvm.org.apache.hadoop.fs.Path
        self._system = self._path("/").getFileSystem(settings)
        self._is_hdfs = root.startswith("hdfs:")

    def get_file_info(self, what: str | fs.FileSelector) -> Any:
        """Return the `FileInfo` of a path, or a list of those of all files below a selector's folder."""
        with os_errors():
            if isinstance(what, str):
                path = self._path(what)
                known = self._system.exists(path)
                return self._info(what, self._system.getFileStatus(path)) if known else fs.FileInfo(what)
            found = []
            folders = [what.base_dir]
            while folders:
                folder = folders.pop().rstrip("/")
                for status in self._system.listStatus(self._path(f"{folder}/")):
                    found.append(self._info(f"{folder}/{status.getPath().getName()}", status))
                    if not found[-1].is_file:
                        folders.append(found[-1].path)
            return found

    def open_input_file(self, path: str) -> io.RawIOBase:
        with os_errors():
            at = self._path(path)
            return _Input(self._jvm, self._size(self._system.getFileStatus(at)), self._system.open(at))

    @contextlib.contextmanager
    def open_output_stream(self, path: str, _compression: None) -> Iterator[IO[bytes]]:
        with tempfile.NamedTemporaryFile(prefix="causalcast-") as file:
            yield file
            file.flush()
            with os_errors():
                self._system.copyFromLocalFile(False, True, self._new_path(f"file://{file.name}"), self._path(path))

    def create_dir(self, path: str) -> None:
        with os_errors():
            self._system.mkdirs(self._path(path))

    def delete_file(self, path: str) -> None:
        with os_errors():
            self._system.delete(self._path(path), False)

    def is_open(self, path: str) -> bool:
        """Return whether a writer still has a file open."""
        with os_errors():
            return self._is_hdfs and not self._system.isFileClosed(self._path(path))

    def _info(self, path: str, status: Any) -> fs.FileInfo:
        if status.isDirectory():
            return fs.FileInfo(path, fs.FileType.Directory)
        changed = status.getModificationTime() * 10**6
        return fs.FileInfo(path, fs.FileType.File, size=self._size(status), mtime_ns=changed)

    def _size(self, status: Any) -> int:
        """Return the bytes that a reader gets. HDFS lists an old length for a file that its writer still has open."""
        if not self._is_hdfs or self._system.isFileClosed(status.getPath()):
            return int(status.getLen())
        with contextlib.closing(self._system.open(status.getPath())) as stream:
            return int(stream.getVisibleLength())

    def _path(self, path: str) -> Any:
        return self._new_path(self._root + path)


class _Input(io.RawIOBase):
    """A Java stream as a file. The bytes pass through a temporary file, since py4j decodes them one by one."""

    def __init__(self, jvm: Any, size: int, stream: Any) -> None:
        self._jvm = jvm
        self._size = size
        self._stream = stream
        self._at = 0

    @override
    def readable(self) -> bool:
        return True

    @override
    def seekable(self) -> bool:
        return True

    @override
    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        self._at = offset + (0, self._at, self._size)[whence]
        return self._at

    @override
    def readinto(self, buffer: Any) -> int:
        if (wanted := min(len(buffer), self._size - self._at)) <= 0:
            return 0
        with os_errors(), tempfile.NamedTemporaryFile(prefix="causalcast-") as file:
            if self._stream.getPos() != self._at:  # some connectors cannot seek
                self._stream.seek(self._at)
            with contextlib.closing(getattr(self._jvm, "java.io.FileOutputStream")(file.name)) as copy:
                getattr(self._jvm, "org.apache.commons.io.IOUtils").copyLarge(self._stream, copy, 0, wanted)
            size: int = file.readinto(buffer)
        self._at += size
        return size

    @override
    def close(self) -> None:
        if not self.closed:
            super().close()
            with os_errors():
                self._stream.close()


@contextlib.contextmanager
def os_errors() -> Iterator[None]:
    """Raise the errors of Java as `OSError`."""
    try:
        yield
    except (Py4JJavaError, PySparkException) as error:
        raise OSError(str(getattr(error, "java_exception", error))) from error
