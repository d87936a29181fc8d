"""Says what to do when Spark refuses the checkpoint of a user's query because the monitor of 0.2.0 wrote it.

That monitor read its source several times, so Spark fails the query with a sentence about the number of sources.
`monitor_queue` never learns the checkpoint's path, so only a listener can add the advice. It ends when a monitor
runs.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from pyspark.sql.streaming.listener import StreamingQueryListener

if TYPE_CHECKING:
    from pyspark.sql import SparkSession
    from pyspark.sql.streaming.listener import QueryProgressEvent, QueryStartedEvent, QueryTerminatedEvent

ADVICE: Final = (
    "The checkpoint does not fit this query. If monitor_queue of causalcast 0.2.0 wrote it, begin anew: give the query "
    "a new checkpointLocation, and a file sink a new folder. The findings so far stay in the old one."
)
_REFUSALS: Final = ("sources in the checkpoint offsets", "STATEFUL_OPERATOR_NOT_MATCH")
_LOG: Final = logging.getLogger("causalcast.audit")


class CheckpointAdviser(StreamingQueryListener):
    """Logs `ADVICE` if a query ends with one of Spark's refusals before any monitor has made a step."""

    def __init__(self, session: SparkSession) -> None:
        self._streams = session.streams

    def onQueryStarted(self, event: QueryStartedEvent) -> None:  # noqa: N802 - Spark's name
        pass

    def onQueryIdle(self, event: object) -> None:  # noqa: N802 - Spark's name
        """PySpark 3.5.0 demands this method."""

    def onQueryProgress(self, event: QueryProgressEvent) -> None:  # noqa: N802 - Spark's name
        if any("WithState" in operator.operatorName for operator in event.progress.stateOperators):
            self._streams.removeListener(self)

    def onQueryTerminated(self, event: QueryTerminatedEvent) -> None:  # noqa: N802 - Spark's name
        if any(refusal in (event.exception or "") for refusal in _REFUSALS):
            _LOG.error(ADVICE)
            self._streams.removeListener(self)
