"""The Spark session of a sweep or an audit: the one that runs already, local mode, a cluster or Spark Connect.

`javas` finds the Java of a new session, and `tuning` has its settings.

Under `spark-submit` no setting is changed. Any other session on a cluster reads its configuration from
`PYSPARK_SUBMIT_ARGS`, and from `SPARK_CONF_DIR` or `$SPARK_HOME/conf`. Local mode ignores `SPARK_CONF_DIR`,
`SPARK_REMOTE`, `PYSPARK_PYTHON` and a `SPARK_HOME` of another release.
"""

from __future__ import annotations

import contextlib
import importlib.util
import logging
import os
import signal
import sys
import tempfile
import threading
import warnings
from collections.abc import Iterator
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from causalcast.spark import internals
from causalcast.spark.errors import EnvironmentUnusable
from causalcast.spark.javas import release
from causalcast.spark.tuning import (
    INTERPRETED,
    PANDAS_3,
    environment_for,
    is_local,
    settings_for,
    submit_arguments,
    with_connector,
)
from causalcast.support.extras import install_command

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

OLDEST_SPARK: Final = (4, 3)
CONNECT_SECONDS: Final = 15.0
"""The time that a Connect server has to accept the connection. PySpark itself would try for ten minutes."""
_INTERRUPTED: Final = ("KeyboardInterrupt while sending command", "Exception while sending command")
"""What py4j logs on Ctrl-C. The second message appears if Ctrl-C comes while Spark starts."""
_CONNECT_MODE: Final = "SPARK_CONNECT_MODE_ENABLED"
_GIVEN: Final[ContextVar[SparkSession | None]] = ContextVar("session", default=None)


class _Own:
    """The session that this module started. Threads share the session, and the last thread to leave stops it.

    `lock` guards the other fields. `users` counts the open blocks of `spark_session`. `session` is `None` while `users`
    is 0, and also while the blocks use a session that somebody else started.
    """

    lock = threading.Lock()
    users = 0
    session: SparkSession | None = None
    ending = contextlib.ExitStack()


@contextlib.contextmanager
def spark_session(
    master: str | None, given: SparkSession | None = None, *, connector: str | None = None, name: str = "audit"
) -> Iterator[SparkSession]:
    """Yield the session that runs in this process, whichever thread began it, or a new one that ends with the block.

    `master` is a Spark master URL, or the `sc://` URL of a Connect server. `None` is what `spark-submit` or
    `PYSPARK_SUBMIT_ARGS` name, and else local mode on all cores. A `given` session is used instead, by nested
    calls too. `connector` is a module of Spark, which a new session fetches from Maven unless the user names jars.
    A new application is called "causalcast `name`", unless the user has named it.

    Raises:
        EnvironmentUnusable: there is no suitable Java or PySpark, or the session does not start.
    """
    if (given := given or _GIVEN.get()) is not None:
        token = _GIVEN.set(given)
        try:
            yield given
        finally:
            _GIVEN.reset(token)
        return
    if importlib.util.find_spec("pyspark") is None:
        raise EnvironmentUnusable(f"Spark needs pyspark: use --engine local, or run {install_command('audit')}")
    if release() < OLDEST_SPARK:
        found = ".".join(map(str, release()))
        raise EnvironmentUnusable(f"PySpark {found} is too old: install 4.3 or newer, or use --engine local")
    with _Own.lock:
        if (session := _Own.session or internals.running_session()) is None:
            remote = _remote(master)
            session = _Own.ending.enter_context(_connected(remote) if remote else _started(master, connector, name))
            _Own.session = session
        _Own.users += 1
    try:
        yield session
    finally:
        with _Own.lock:
            _Own.users -= 1
            if _Own.users == 0:
                _Own.session = None
                _Own.ending.close()


def is_connect(session: SparkSession) -> bool:
    """Whether a session is one of Spark Connect, which has no `sparkContext`."""
    return any(kind.__module__.startswith("pyspark.sql.connect") for kind in type(session).__mro__)


@contextlib.contextmanager
def columns_for(session: SparkSession) -> Iterator[None]:
    """Have `pyspark.sql.functions` make columns for `session`, also if `spark_session` has connected it to a server.

    PySpark tells by a variable of the environment, which only its own builder sets, and for good.
    """
    is_unmarked = is_connect(session) and _CONNECT_MODE not in os.environ
    if is_unmarked:
        os.environ[_CONNECT_MODE] = "1"
    try:
        yield
    finally:
        if is_unmarked:
            del os.environ[_CONNECT_MODE]


def on_this_machine(session: SparkSession) -> bool:
    """Whether a session's executors are known to see this process's files."""
    return not is_connect(session) and is_local(session.sparkContext.master)


def has_executors(session: SparkSession) -> bool:
    """Whether a session may have executors apart from its driver. `local-cluster[...]` has, on this machine."""
    return is_connect(session) or str(session.sparkContext.master).partition("[")[0] != "local"


def _is_submitted() -> bool:
    """Whether `spark-submit` started this process, and so its JVM runs already."""
    return "PYSPARK_GATEWAY_PORT" in os.environ


def _remote(master: str | None) -> str | None:
    """Return the Connect server to use. `SPARK_REMOTE` counts under Spark's scripts, such as `spark-submit`."""
    if master is None and not {"SPARK_ENV_LOADED", _CONNECT_MODE}.isdisjoint(os.environ):
        master = os.environ.get("SPARK_REMOTE")
    return master if master and master.startswith("sc://") else None


@contextlib.contextmanager
def _connected(url: str) -> Iterator[SparkSession]:
    """Yield a new session on a Connect server. An error never shows the part of the URL that may have a token."""
    server = url.partition("/;")[0]  # the rest may contain a token
    warnings.filterwarnings("ignore", PANDAS_3)
    try:
        grpc = importlib.import_module("grpc")
        session = importlib.import_module("pyspark.sql.connect.session").SparkSession.builder.remote(url).create()
    except ImportError as error:
        raise EnvironmentUnusable(
            f"{server} needs the client of Spark Connect: pip install 'pyspark[connect]'"
        ) from error
    except Exception as error:
        raise EnvironmentUnusable(f"{server}: {_first_line(error).replace(url, server)}") from error
    try:
        grpc.channel_ready_future(internals.channel_of(session)).result(CONNECT_SECONDS)
    except grpc.FutureTimeoutError:
        session.release_session_on_close = False  # it would wait for the server
        session.stop()
        raise EnvironmentUnusable(f"{server}: no Spark Connect server answers there; check host and port") from None
    try:
        yield session
    finally:
        session.stop()


@contextlib.contextmanager
def _started(master: str | None, connector: str | None, name: str) -> Iterator[SparkSession]:
    """Yield a new classic session. Unless `spark-submit` began this process, the session ends with the block."""
    if not hasattr(sys.modules["pyspark"], "SparkContext"):
        raise EnvironmentUnusable("this PySpark is a client only: give --master sc://HOST, or use --engine local")
    if _is_submitted():  # the session ends with the job: YARN gives an application no second one
        with _own_interrupts():
            session = _start({"spark.master": master} if master else {}, {})
        yield session
        return
    with contextlib.ExitStack() as stack:
        scratch = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="causalcast-spark-", ignore_cleanup_errors=True))
        )
        stack.enter_context(_without_interrupted_commands())
        if not internals.has_gateway():
            stack.callback(internals.end_gateway)
        settings = settings_for(master, scratch, name)
        if connector is not None:
            settings = with_connector(settings, connector, scratch)
        with _own_interrupts(), _printing_to_stderr() if connector else contextlib.nullcontext():
            session = _start(settings, environment_for(is_local(settings["spark.master"]), scratch))
        stack.callback(session.stop)
        yield session


@contextlib.contextmanager
def _own_interrupts() -> Iterator[None]:
    """Restore the handler of Ctrl-C after the block. PySpark replaces the handler when it starts."""
    before = signal.getsignal(signal.SIGINT)
    try:
        yield
    finally:
        if threading.current_thread() is threading.main_thread():
            signal.signal(signal.SIGINT, before)


@contextlib.contextmanager
def _printing_to_stderr() -> Iterator[None]:
    """Give a JVM that starts in the block the standard error as its output, where it reports on fetching jars."""
    output = os.dup(1)
    os.dup2(2, 1)
    try:
        yield
    finally:
        os.dup2(output, 1)
        os.close(output)


@contextlib.contextmanager
def _without_interrupted_commands() -> Iterator[None]:
    """Leave out the traceback that py4j logs when Ctrl-C comes."""
    root = logging.getLogger()
    root.addFilter(_says_more_than_interrupted)
    try:
        yield
    finally:
        root.removeFilter(_says_more_than_interrupted)


def _says_more_than_interrupted(record: logging.LogRecord) -> bool:
    return not str(record.msg).startswith(_INTERRUPTED)


def _start(settings: dict[str, Any], changes: dict[str, str | None]) -> SparkSession:
    """Start a session with some settings. The `changes` to the environment last only for the start."""
    from pyspark.sql import SparkSession  # noqa: PLC0415 - an optional dependency, and slow to import

    warnings.filterwarnings("ignore", PANDAS_3)
    before = {name: os.environ.get(name) for name in changes}
    _set(changes)
    try:
        session = SparkSession.Builder().config(map=settings).getOrCreate()
    except Exception as error:
        reason = _first_line(error)
        if "spark.jars.ivySettings" in settings:  # Java has then printed what it could not fetch
            reason += " If its connector could not be fetched, name a mirror of Maven in DEFAULT_ARTIFACT_REPOSITORY"
        raise EnvironmentUnusable(f"Spark does not start: {reason}") from error
    finally:
        _set(before)
    if is_connect(session):
        return session
    # Only the JVM has read spark-defaults.conf and spark-env.sh.
    context: Any = session.sparkContext
    chosen = context.getConf().get("spark.pyspark.python") or internals.jvm_of(session).System.getenv("PYSPARK_PYTHON")
    context.pythonExec = chosen or sys.executable
    return session


def _may_tune(session: SparkSession) -> bool:
    """Return whether this module started the session in local mode, so that its settings are ours to change."""
    return session is _Own.session and on_this_machine(session) and not _is_submitted()


def compile_plans(session: SparkSession) -> None:
    """Let a session that this module started compile its plans again, as Spark is about to read many rows."""
    if _may_tune(session):
        for name in INTERPRETED.keys() - submit_arguments():
            session.conf.unset(name)


def _set(variables: dict[str, str | None]) -> None:
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


def _first_line(error: BaseException) -> str:
    return str(error).strip().splitlines()[0] if str(error).strip() else type(error).__name__
