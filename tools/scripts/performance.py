"""What follows from the benchmarks' results: the tables of docs/reference/performance.md, and the README's figures."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, NamedTuple

from marked import DOCS, table

if TYPE_CHECKING:
    from collections.abc import Iterator

PAGE = "reference/performance.md"
OTHER_PAGES = {"demo": "reference/cli.md"}
"""The results whose tables stand elsewhere."""
RESULTS = DOCS.parent / "tools" / "benchmarks" / "results"

HEADINGS = {
    # The demonstration
    "verdict": "Verdict",
    "replies_early": "Replies seen too early",
    "redundancy": "Redundancy",
    "metadata_bytes": "Metadata (bytes)",
    # Long links
    "wall_s": "Time (s)",
    "redis_seconds": "Redis (s)",
    "audit_cpu_s": "Audit's CPU (s)",
    "peer_cpu_s": "Peer's CPU (s)",
    "times_the_peer": "Times the peer",
    "times_redis": "Times Redis",
    "bytes_over_needed": "Bytes over those needed",
    "round_trips": "Round trips",
    "usual_ms": "Usually (ms)",
    # Delivery and groups
    "us_per_delivery": "CPU for a delivery (µs)",
    "cpu_us_a_delivery": "CPU for a delivery (µs)",
    "ratio_to_nats": "Times NATS",
    "ratio_to_plain": "CPU, `tcb-dynamic` without a journal = 1",
    "cpu_us": "CPU for a delivery (µs)",
    "idle_%_of_a_core": "Idle CPU (% of a core)",
    "messages_a_second": "Messages a second",
    "hub_us_a_message": "Hub's CPU for a message (µs)",
    "messages_a_cpu_second": "Messages in a CPU second",
    "times_30_sites": "Times the cost with 30 sites",
    "median_ms": "Median latency (ms)",
    "p99_ms": "p99 latency (ms)",
    "MiB_a_member": "Memory of a member (MiB)",
    "sending_s": "Sending (s)",
    "catching_up_s": "Catching up (s)",
    "catching_up_cpu_s": "Its CPU (s)",
    "peak_memory_mib": "Peak memory (MiB)",
    "joining_s": "Joining (s)",
    "contact_pause_ms": "Pause at the contact (ms)",
    "other_pause_ms": "Pause at the other member (ms)",
    # The bus
    "nats_us": "NATS (µs)",
    "redis": "redis-py",
    "pyzmq": "pyzmq",
    "bus": "`Bus`",
    "sync_bus": "`SyncBus`",
    "group": "`Group`",
    "sync_group": "`SyncGroup`",
    "node": "`causalcast node`",
    "bus:locamu(routed=true)": "`Bus` on a routed tree",
    "times_the_floor": "Times bare asyncio",
    "times_a_group": "Times a `Group`",
    "us_a_subscription": "CPU for one of 10,000 (µs)",
    "times_a_thousand": "10,000 cost so many times 1,000",
    "us_a_layer_message": "CPU for a message (µs)",
    "us_a_group_send": "CPU for a `group_send` (µs)",
    "times_channels_redis": "Times channels_redis with Redis",
    # MQTT
    "broker_us": "Broker's CPU for a delivery (µs)",
    "broker_over_mosquitto": "Times Mosquitto",
    "with_clients_us": "With the clients' CPU (µs)",
    "ratio_to_mosquitto": "Times Mosquitto",
    "lost_at_a_kill": "Lost when the hub is killed",
    "mosquitto": "Mosquitto",
    "mqtt_node": "causalcast",
    "hub_us": "Hub's CPU (µs)",
    "line_bytes": "Home's line (bytes)",
    "disk_bytes": "Home's disk (bytes)",
    "mosquitto_hub_us": "Mosquitto: hub's CPU (µs)",
    "mosquitto_line_bytes": "Mosquitto: line (bytes)",
    "mosquitto_disk_bytes": "Mosquitto: disk (bytes)",
    # Homes
    "times_an_ordinary_write": "Times an ordinary durable write",
    "all_sites_us": "CPU at all sites (µs)",
    # Places
    "memory_mb": "Memory of a site for its keys (MB)",
    "pipelined_bytes": "Bytes between sites for a write, in pipelines of 50",
    "single_bytes": "The same, one write at a time",
    # Data types
    "core_%": "Share of a core at the member (%)",
    "member_pause_cpu_ms": "Longest pause of the member (ms of CPU)",
    "copies_after_restarts": "New copies after a rolling restart",
    "call_us": "CPU for a call (µs)",
    "writer_us": "CPU at the writer (µs)",
    "other_member_us": "CPU at another member (µs)",
    "bytes_left": "Bytes left over",
    "causalcast_s": "causalcast (s)",
    "pycrdt_s": "pycrdt (s)",
    "ratio": "Times pycrdt",
    "longest_step_ms": "Longest pause (ms)",
    "longest_full_collection_ms": "Longest garbage collection (ms)",
    # The store
    "redis_us": "CPU at Redis (µs)",
    "store_us": "CPU at the site (µs)",
    "cpu_over_redis": "CPU, Redis = 1",
    "redis_ms": "At Redis (ms)",
    "store_ms": "At the site (ms)",
    "latency_over_redis": "Latency, Redis = 1",
    "speed_of_redis": "Speed, Redis = 1",
    "other_site_us": "CPU at another site (µs)",
    "cases": "Cases",
    "median_over_redis": "Median CPU, Redis = 1",
    "most_over_redis": "Highest",
    "cliffs": "Cliffs",
    "store_bytes": "Bytes each in the store",
    "memory_over_redis": "Memory, Redis = 1",
    "store_restart_s": "Restart of the site (CPU s)",
    "restart_over_redis": "Restart, Redis = 1",
    "other_site_ms": "Longest pause at another site (ms)",
    "slowest_set_ms": "Slowest SET (ms)",
    "resident_mb": "Memory at rest (MB)",
    "more_memory_percent": "Extra memory (%)",
    "writes": "Writes meanwhile",
    # The audit
    "local_cpu_seconds": "CPU without Spark (s)",
    "spark_cpu_seconds": "CPU on Spark (s)",
    "spark_wall_seconds": "Time on Spark (s)",
    "local_peak_mib": "Peak memory without Spark (MiB)",
    "spark_peak_mib": "Peak memory on Spark (MiB)",
    "clock_mib": "Size of all vector clocks (MiB)",
    "driver_mib": "Memory of Spark's driver (MiB)",
    "one_piece_mib": "Memory without Spark (MiB)",
    "peer_cpu_seconds": "CPU of the other (s)",
    "ratio_to_peer": "Times the other",
    "runs": "Runs",
    "pass": "Pass",
    "inconclusive": "Inconclusive",
    "fail": "Fail",
    "explained": "First sentence names the fault",
    "same_findings": "Findings, equal on both",
    "rows": "Rows",
    "delay_median_seconds": "Median delay (s)",
    "delay_longest_seconds": "Longest delay (s)",
    "state_kib_second_quarter": "State early (KiB)",
    "state_kib_last_quarter": "State late (KiB)",
    # Simulation
    "cpu_s": "CPU (s)",
    "cpu_seconds": "CPU (s)",
    "events_per_cpu_second": "Events a CPU second",
    "peak_mb": "Peak memory (MB)",
    "bytes_per_node": "Bytes for a process",
    "causalcast_is_faster_by": "causalcast's speed, this = 1",
    "join_ms_per_node": "CPU for a join (ms)",
    "states": "States",
    "percent_of_a_core": "CPU (% of a core)",
    "bytes": "Bytes",
    "bytes_of_redis": "Redis (bytes)",
}
"""The heading of each column that a table shows."""

USUAL_MACHINE = "2 cores, x86_64, Python 3.11."
"""How the description of the machine begins that the page names once for all its tables."""


class Excerpt(NamedTuple):
    """The part of a result that its table shows. The result's file keeps the rest."""

    cases: str = "(.*)"
    """A pattern for the names of the cases. If it has a group, that labels the row."""
    without: tuple[str, ...] = ()
    """The columns that are left out."""
    heading: str = "Case"
    """That of the first column."""


FOUR_MEMBERS = "4 members, 8,000 messages: "
FIVE_SYSTEMS = "(?:tcb-dynamic|pc|cptcast|vcube-ps|locamu)"
BESIDE_PEERS = Excerpt(r"(?!.* of \d).*", ("lost", "net_cpu_us", "net_times_the_peer"), "Load and system")
FEW_READERS = BESIDE_PEERS._replace(without=(*BESIDE_PEERS.without, "median_ms"))
SIMULATOR_DETAILS = ("events", "peak_bytes", "cpu_seconds")

EXCERPTS = {
    "demo": Excerpt(heading="System"),
    "breadth": Excerpt(heading="Load"),
    "breadth_few": Excerpt(heading="Load"),
    "peers_mesh": BESIDE_PEERS,
    "peers_overlays": BESIDE_PEERS,
    "peers_topics": BESIDE_PEERS,
    "peers_few_of_12": FEW_READERS,
    "peers_few_of_40": FEW_READERS,
    "delivery": Excerpt(
        FOUR_MEMBERS + "(tcb|tcb-dynamic, .*)", ("members", "messages", "us_per_delivery", "ratio_to_nats")
    ),
    "delivery_one_a_turn": Excerpt(FOUR_MEMBERS + "(.*)", ("members", "messages", "ratio_to_plain")),
    "quiet": Excerpt(without=("ratio_to_last_release", "writes_per_delivery")),
    "groups": Excerpt(rf"\d+ members, {FIVE_SYSTEMS}", ("connections", "cpu_us_a_delivery")),
    "absence": Excerpt(without=("longest_wait_ms",)),
    "join": Excerpt(without=("contact_pause_cpu_ms", "other_pause_cpu_ms")),
    "datatypes": Excerpt("(?!remove-wins|a new counter).*"),
    "large_map": Excerpt("(?!only the imported).*"),
    "returning": Excerpt("(?!restarting).*"),  # store_memory has the restarts, beside those of Redis
    "store": Excerpt(
        r"(?!SADD|LPOP|GEOADD|PFADD,|GET under).*, pipeline 1|(?:GET|SET|PFADD to small keys), pipeline 16",
        ("redis_us", "valkey_speed_of_redis", "speed_of_plain_command"),
    ),
    "store_durable": Excerpt(without=("redis_us",)),
    "store_memory": Excerpt(without=("redis_bytes", "redis_restart_s")),
    "store_pauses": Excerpt("(?!ZSCAN|UNLINK|expiry).*"),
    "commands": Excerpt("all"),
    "explore": Excerpt("(?!.*(?:duplicate|unsubscribe|--nodes 2)).*"),
    "homes": Excerpt("(?!.*, interval).*"),
    "places": Excerpt("(?!share).*"),
    "audit_sizes": Excerpt(
        ".*, 10 processes",
        ("local_cpu_seconds_per_million", "spark_cpu_seconds_per_million", "ratio_to_local", "events"),
    ),
    "queues_on_both_engines": Excerpt(without=("jobs",)),
    "queue_monitor": Excerpt(without=("last_release_events_per_cpu_second", "ratio_to_last_release")),
    "watch": Excerpt(
        without=("rows", "findings", "step_median_seconds", "rows_held_second_quarter", "rows_held_last_quarter")
    ),
    "simulate-scale": Excerpt("flooding, (100,000 nodes.*)", ("events", "peak_bytes")),
    "simulate": Excerpt(
        "(?:flooding, 10,000 nodes, 20 messages: )?((?!.*(?:stack flood|its overlay)).*)", SIMULATOR_DETAILS
    ),
    "overlay": Excerpt(without=("events_per_cpu_second", "events_per_delivery")),
    "pubsub": Excerpt(without=("messages", "deliveries", "deliveries_per_cpu_s")),
}
"""By result. A result that is not named here is shown whole."""


class Figure(NamedTuple):
    """One column of a result, in the cases whose names match a pattern."""

    result: str
    column: str
    cases: str

    def text(self) -> str:
        """The value, or the range of the values, with two significant digits below 100."""
        cases = _labelled(_read(self.result), self.cases)
        values = [case[self.column] for _, case in cases if self.column in case]
        if not values:
            raise SystemExit(f"{self.result}.json has no {self.column} in a case like {self.cases}: see {__file__}")
        ends = dict.fromkeys(_figure(_rounded(end)) for end in (min(values), max(values)))
        return " to ".join(ends)


README_LOADS = {
    "bursts of 100 bytes": ("breadth", "100 B"),
    "bursts of 10 kB": ("breadth", "10 kB"),
    "200 messages of 100 bytes per second": ("breadth", "100 B, 200 a second"),
}
"""For each row of the README's table among four processes, the result and its case."""


def beside_peers() -> str:
    """The README's table of the bus beside its peers, and its sentence on the worst case of the bus."""
    rows = [
        (load, *(Figure(result, column, case).text() for column in ("bus", "redis", "pyzmq")))
        for load, (result, case) in README_LOADS.items()
    ]
    few = Figure("breadth_few", "bus", "one reader")
    routed = Figure("breadth_few", "bus:locamu(routed=true)", "one reader")
    return (
        f"{table(('Load among four processes', '`Bus`', 'redis-py', 'pyzmq'), rows)}\n"
        f"With forty processes and one subscriber per message, the figure is {few.text()} on TCB "
        f"and {routed.text()} on routed LoCaMu.\n"
    )


def sections() -> Iterator[tuple[str, str, str]]:
    """The page, the source named in the mark, and the text of each part. A mark without a kept result stays empty."""
    marked = re.findall(r"<!-- from (\S+)\.json: ", (DOCS / PAGE).read_text(encoding="utf-8"))
    for name in sorted({*marked, *(file.stem for file in RESULTS.glob("*.json"))}):
        yield OTHER_PAGES.get(name, PAGE), f"{name}.json", _table(name)


def _read(name: str) -> dict[str, Any]:
    file = RESULTS / f"{name}.json"
    return json.loads(file.read_text(encoding="utf-8")) if file.exists() else {}


def _labelled(result: dict[str, Any], pattern: str) -> list[tuple[str, dict[str, Any]]]:
    """The cases whose names match, each with the text of the pattern's group, or else with its name."""
    matches = ((re.fullmatch(pattern, case["case"]), case) for case in result.get("cases", ()))
    return [(match[match.lastindex or 0], case) for match, case in matches if match]


def _table(name: str) -> str:
    if not (kept := _read(name)):
        return ""
    excerpt = EXCERPTS.get(name, Excerpt())
    shown = _labelled(kept, excerpt.cases)
    if not shown:
        raise SystemExit(f"{name}.json has no case like {excerpt.cases}: see EXCERPTS in {__file__}")
    written = dict.fromkeys(column for _, case in shown for column in case)
    columns = [column for column in written if column not in ("case", *excerpt.without)]
    if unnamed := [column for column in columns if column not in HEADINGS]:
        raise SystemExit(f"{name}.json: add {', '.join(unnamed)} to HEADINGS in {__file__}")
    rows = ([label, *(_figure(case[each]) if each in case else "" for each in columns)] for label, case in shown)
    machine = "{cpus} cores, {processor}, Python {python}.".format(**kept["machine"])
    text = table([excerpt.heading, *(HEADINGS[column] for column in columns)], rows)
    return text if machine.startswith(USUAL_MACHINE) else f"{text}\n{machine}\n"


def _rounded(value: float) -> float:
    return round(value) if value >= 100 else float(f"{value:.2g}")


def _figure(value: float | str) -> str:
    if isinstance(value, str):
        return value
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
