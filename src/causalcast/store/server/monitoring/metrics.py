"""The figures of INFO for Prometheus. Needs the extra `metrics`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final, override

from prometheus_client import Metric
from prometheus_client.registry import Collector

from causalcast.store.server.monitoring.info_fields import CAUSAL_FIELDS, LINK_FIELDS

if TYPE_CHECKING:
    from causalcast.store.server.server import SiteServer

ANSWER_SECONDS: Final = 5.0
_CAUSAL_GAUGES: Final = (
    "sites",
    "sites_connected",
    "accepts_writes",
    "oldest_unstable_seconds",
    "unsettled_keys",
    "unsettled_bytes",
    "unsettled_limit",
    "differing_keys",
    "homes_here",
    "homes_unreachable",
    "homes_settled",
    "voters_gone",
    "places_here",
    "places_elsewhere",
    "places_unreachable",
    "places_incomplete",
    "places_changing",
    "places_kept",
    "places_in_conflict",
    "clocks_off",
    "backlog_bytes",
    "backlog_limit",
    "backlog_full_seconds",
    "disk_bytes",
    "disk_free_bytes",
    "certificate_expires_at",
    "certificate_due",
    "behind_seconds",
    "stale_seconds",
)
_GAUGES: Final = {
    **{name: CAUSAL_FIELDS[name] for name in _CAUSAL_GAUGES},
    "connected_clients": "Open client connections.",
    "blocked_clients": "Clients in a blocking command.",
    "used_memory": "Estimated bytes of data, which maxmemory bounds, plus unsettled_bytes.",
    "used_memory_rss": "Resident bytes of the process.",
    "maxmemory": "The limit on used_memory less unsettled_bytes; 0 is no limit.",
}
_COUNTERS: Final = {
    "total_commands_processed": "Commands run.",
    "total_error_replies": "Errors replied.",
    "total_net_input_bytes": "Bytes read from clients.",
    "total_net_output_bytes": "Bytes written to clients.",
    "journal_commits": "Times that replies have waited for the journal.",
    "journal_commit_seconds": "Total time that replies have waited for the journal.",
    "forwarded_commands": "Commands sent to a home.",
    "forward_timeouts": "Requests that a home or a place has not answered in time.",
    "home_failovers": "Times that this site has become the leader of a home in place of another site.",
    "returned_pops": "Pops whose elements were put back, because their clients had gone.",
    "keyspace_hits": "Keys that reads found.",
    "keyspace_misses": "Keys that reads did not find.",
    "expired_keys": "Expired keys that this site removed.",
    "evicted_keys": "Keys that this site evicted.",
    **{name: CAUSAL_FIELDS[name] for name in ("comparisons", "dropped_messages", "lost_commands")},
}
_LINKS: Final = {
    name: LINK_FIELDS[name]
    for name in (
        "up",
        "lag_writes",
        "lag_seconds",
        "kept_bytes",
        "round_trip_ms",
        "queued_bytes",
        "stale_seconds",
        "clock_offset_ms",
    )
}


class StoreCollector(Collector):
    """The metrics `causalcast_store_*`. Made in the event loop, scraped from another thread."""

    def __init__(self, server: SiteServer) -> None:
        self._server = server
        self._loop = asyncio.get_running_loop()

    @override
    def collect(self) -> Iterator[Metric]:
        try:
            figures = asyncio.run_coroutine_threadsafe(self._figures(), self._loop).result(ANSWER_SECONDS)
        except TimeoutError:
            return
        yield from metrics_of(figures)

    async def _figures(self) -> dict[str, Any]:
        return self._server.figures()


def metrics_of(figures: dict[str, Any]) -> Iterator[Metric]:
    """Yield the metrics for what `SiteServer.figures` has returned."""

    def family(name: str, kind: str, text: str, samples: list[tuple[dict[str, str], float]]) -> Metric:
        metric = Metric(f"causalcast_store_{name.removeprefix('total_')}", text, kind)
        for labels, value in samples:
            metric.add_sample(metric.name + "_total" * (kind == "counter"), {"site": figures["site"], **labels}, value)
        return metric

    undecided = "1 during a split brain, in which an operator must choose a partition with CAUSAL RESYNC."
    yield family("causal_conflict", "gauge", undecided, [({}, bool(figures["causal_conflict"]))])
    is_ready = not (figures["loading"] or figures["unready"])
    yield family("ready", "gauge", "1 while the site serves all that it is listed for.", [({}, is_ready)])
    troubles = [({"trouble": figures["unfit"]}, 1.0)] if figures["unfit"] else []
    yield family("unfit", "gauge", "1 while the site cannot serve: trouble is disk, quorum or deliveries.", troubles)
    if not figures["sites"]:
        return
    for name, text in (_GAUGES | _COUNTERS).items():
        yield family(name, "gauge" if name in _GAUGES else "counter", text, [({}, figures[name])])
    for name, text, value in (
        ("last_backup_timestamp_seconds", "When the last backup was made, or 0.", figures["rdb_last_save_time"]),
        ("last_backup_failed", "1 if the last backup has failed.", bool(figures["rdb_last_error"])),
        ("changes_since_backup", "Writes since the last backup, capped.", figures["rdb_changes_since_last_save"]),
    ):
        yield family(name, "gauge", text, [({}, value)])
    links = [each for name, each in figures.items() if name.startswith("link")]
    for name, text in _LINKS.items():
        yield family(f"link_{name}", "gauge", text, [({"peer": link["site"]}, link[name]) for link in links])
    for name in ("sent_bytes", "received_bytes"):
        samples = [({"peer": link["site"]}, link[name]) for link in links]
        yield family(f"link_{name}", "counter", LINK_FIELDS[name], samples)
    behind = [({"peer": figures["places_wait_for"]}, figures["places_behind"])] if figures["places_behind"] else []
    yield family("places_behind", "gauge", "Places that lack a write of the peer. All later writes wait.", behind)
    options = [({"option": each}, 1.0) for each in figures["missing_homes"].split("; ") if each]
    yield family("missing_home", "gauge", "An option to add: two sites pop or lock keys without a home.", options)
    lost = [({"kind": kind}, figures["lost_batches"][kind]) for kind in ("certain", "unproven")]
    yield family("lost_batches", "counter", "Batches written to the file of lost writes.", lost)
    conflicts = [({"kind": kind}, count) for kind, count in figures["conflicts"].items()]
    yield family("conflicts", "counter", "Writes that met a concurrent one at their key.", conflicts)
    keys = [({"db": name[2:]}, each["keys"]) for name, each in figures.items() if name.startswith("db")]
    yield family("keys", "gauge", "Keys in a database.", keys)
