"""The figures of a running `causalcast watch` of a queue, and their page for Prometheus."""

import contextlib
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from causalcast.audit.errors import InputUnusable
from causalcast.audit.queues.checks import MICROS
from causalcast.audit.queues.monitor.window import BucketStatus
from causalcast.support.extras import require
from causalcast.support.http_server import BoundedHttpServer


@dataclass(eq=False)
class MonitorFigures:
    """The latest figures. A step replaces each field as a whole, since another thread reads them."""

    buckets: dict[int, BucketStatus] = field(default_factory=dict)
    findings: dict[tuple[str, str], int] = field(default_factory=dict)
    """By kind and status."""
    last_step: float = 0.0
    """Seconds since 1970."""

    def lines(self, fate: str) -> int:
        """Return the number of lines that were `read` or `skipped`, or are `waiting`."""
        return sum(getattr(status, fate) for status in self.buckets.values())

    def collect(self) -> Iterator[Any]:
        """Yield the metrics, as a collector of `prometheus_client` does."""
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily  # noqa: PLC0415 - optional

        yield CounterMetricFamily("causalcast_watch_lines_read", "Lines that were read.", self.lines("read"))
        yield CounterMetricFamily("causalcast_watch_lines_skipped", "Lines that are no event.", self.lines("skipped"))
        yield GaugeMetricFamily("causalcast_watch_lines_waiting", "Lines that await a verdict.", self.lines("waiting"))
        yield GaugeMetricFamily("causalcast_watch_last_step_timestamp_seconds", "When a step ended.", self.last_step)
        findings = CounterMetricFamily("causalcast_watch_findings", "Findings so far.", labels=["kind", "status"])
        # An alert on the increase of a series misses its first value, so the usual ones begin at 0.
        usual = {(kind, "violated"): 0 for kind in ("lost", "duplicate", "overlap", "out-of-order", "unreadable")}
        notices = ("silent", "stalled", "misfit", "dropped", "overflow", "withdrawn")
        usual |= {(kind, "undecided"): 0 for kind in notices}
        for labels, number in sorted((usual | self.findings).items()):
            findings.add_metric(labels, number)
        yield findings
        lags = GaugeMetricFamily(
            "causalcast_watch_log_lag_seconds", "The age of a log's last line.", labels=["process"]
        )
        for process, micros in sorted(self.buckets[0].reached.items()) if 0 in self.buckets else ():
            lags.add_metric([process], time.time() - micros / MICROS)
        yield lags


@contextlib.contextmanager
def serving(figures: MonitorFigures, host: str, port: int) -> Iterator[int]:
    """Serve the figures over HTTP while the block runs, and yield the port. Raises `InputUnusable` if it is taken."""
    require("--metrics", "metrics", "prometheus_client")
    from prometheus_client import CollectorRegistry, make_wsgi_app  # noqa: PLC0415 - optional

    registry = CollectorRegistry()
    registry.register(figures)
    try:
        server = BoundedHttpServer(host, port, make_wsgi_app(registry))
    except OSError as error:
        raise InputUnusable(f"--metrics {host}:{port}: {error.strerror}: choose another address") from None
    try:
        yield server.server_port
    finally:
        server.stop()
