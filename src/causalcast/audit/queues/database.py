"""The DuckDB in which one task judges one bucket of rows. Tables come and go as Arrow."""

from __future__ import annotations

import contextlib
import os
import tempfile
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

import numpy as np
import pyarrow as pa

from causalcast.audit.errors import AuditError
from causalcast.support.extras import require

if TYPE_CHECKING:
    import duckdb

_BATCH_ROWS: Final = 1_000_000
SHORT_TASK_S: Final = 0.25
"""The CPU time up to which a task leaves its instance of DuckDB to the next. Only closing it frees its memory."""
_idle_instances: dict[int, list[duckdb.DuckDBPyConnection]] = {}
"""By process id, the instances of DuckDB that nobody uses now. A forked process must not touch its parent's."""


class SqlDatabase:
    """Named tables and views, and queries over them. A name that is defined again replaces the earlier one."""

    def __init__(self, connection: duckdb.DuckDBPyConnection) -> None:
        self._connection = connection

    def put(self, name: str, table: pa.Table) -> None:
        """Name a copy of an Arrow table."""
        with self.passing("arriving", table):
            self.keep(name, "FROM arriving")

    @contextlib.contextmanager
    def passing(self, name: str, table: pa.Table) -> Iterator[None]:
        """Name an Arrow table, without a copy, for one query that reads it once."""
        # As a stream, since scanning a table would import pyarrow.dataset, which takes longer than a small audit.
        self._connection.register(name, table.__arrow_c_stream__())
        yield
        self._connection.unregister(name)

    def put_text(self, name: str, text: str) -> None:
        """Name a table with the one value `text`, so that a query can use text of the logs without containing it."""
        self.put(name, pa.table({"text": [text]}))

    def view(self, name: str, query: str) -> None:
        """Name a query, which runs whenever the name is used."""
        self._connection.execute(f"CREATE OR REPLACE TEMP VIEW {name} AS {query}")

    def keep(self, name: str, query: str) -> None:
        """Name the result of a query, which runs once."""
        self._connection.execute(f"CREATE OR REPLACE TEMP TABLE {name} AS {query}")

    def change(self, statement: str) -> None:
        """Run a statement that changes the rows of a table."""
        self._connection.execute(statement)

    def rows(self, query: str) -> list[dict[str, Any]]:
        """Return the result of a query, which must be small."""
        answer = self._connection.execute(query)
        names = [column[0] for column in answer.description]
        return [dict(zip(names, row, strict=True)) for row in answer.fetchall()]

    def value(self, query: str) -> Any:
        """Return the first column of a query's only row."""
        ((value, *_),) = self._connection.execute(query).fetchall()
        return value

    def table(self, query: str) -> pa.Table:
        """Return the result of a query."""
        return self._connection.sql(query).to_arrow_reader(_BATCH_ROWS).read_all()

    def split(self, query: str, hashed: str, buckets: int) -> Iterator[tuple[int, pa.Table]]:
        """Yield the number and the rows of each bucket, also of an empty one, by the expression `hashed`."""
        if buckets == 1:
            yield 0, self.table(query)
            return
        bucket = f"CAST({hashed} % {buckets} AS INTEGER)"
        rows = self.table(f"SELECT *, {bucket} AS bucket FROM ({query})").combine_chunks()
        numbers = np.asarray(rows["bucket"])
        rows = rows.drop_columns("bucket")
        ends = np.cumsum(np.bincount(numbers, minlength=buckets))
        for number, chosen in enumerate(np.split(np.argsort(numbers, kind="stable"), ends[:-1])):
            yield number, rows.take(chosen)  # a slice would be pickled with all the other buckets


@contextlib.contextmanager
def duck_database(*, all_cores: bool = False) -> Iterator[SqlDatabase]:
    """Yield an empty database, which spills to a temporary folder.

    Raises:
        MemoryError: a query needs more memory than the machine has.
        AuditError: the temporary folder is full.
    """
    require("the audit of a queue", "audit-local", "duckdb")
    import duckdb  # noqa: PLC0415 - only now is it known to be installed

    with (
        tempfile.TemporaryDirectory(prefix="causalcast-queue-") as folder,
        _instance(folder, all_cores=all_cores) as instance,
        instance.cursor() as connection,
    ):
        try:
            connection.execute("SET enable_progress_bar = false; SET python_enable_replacements = false")
            yield SqlDatabase(connection)
        except duckdb.OutOfMemoryException as error:
            raise MemoryError(str(error)) from error
        except duckdb.IOException as error:
            raise AuditError(
                f"{folder}: {str(error).splitlines()[0]}; set TMPDIR to a directory with free space"
            ) from error


@contextlib.contextmanager
def _instance(folder: str, *, all_cores: bool) -> Iterator[duckdb.DuckDBPyConnection]:
    """Yield an instance of DuckDB that spills to `folder`, and that nobody else uses meanwhile.

    Starting one takes about 20 ms, which is more than a small task does. So after a short task, one without threads
    serves the next task too. It is empty again, since temporary tables and views end with their connection.
    """
    import duckdb  # noqa: PLC0415 - optional

    idle = [] if all_cores else _idle_instances.setdefault(os.getpid(), [])
    try:
        instance = idle.pop()
    except IndexError:
        settings: dict[str, Any] = {"preserve_insertion_order": False, "autoinstall_known_extensions": False}
        instance = duckdb.connect(config=settings if all_cores else settings | {"threads": 1})
    with contextlib.ExitStack() as ending:
        ending.callback(instance.close)
        quoted = folder.replace("'", "''")  # a parameter would import pandas
        instance.execute(f"SET temp_directory = '{quoted}'")
        began = time.thread_time()
        yield instance
        if not all_cores and time.thread_time() - began <= SHORT_TASK_S:
            with contextlib.suppress(duckdb.Error):  # DuckDB refuses this once it has spilled
                instance.execute("SET temp_directory = ''")
                ending.pop_all()
                idle.append(instance)
