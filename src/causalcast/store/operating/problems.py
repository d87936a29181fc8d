"""This module has the one table of a site's problems. It has no I/O.

Each row says how `check-store` finds the problem in INFO, and how Prometheus finds it in the metrics.
`tools/scripts/alert_rules.py` writes `deploy/alerts.yaml` from the table, so neither knows a problem that the other
lacks. A remedy must do no harm to a healthy site: it advises an eviction only for a site that is gone for good.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from typing import Final, Literal, NamedTuple

type Info = Mapping[str, str]
"""The fields of a site's INFO. See also `LOST` and `NOW`."""
type Finder = Callable[[Info], Iterator[str]]
"""Yields a sentence for each instance of a problem."""

LOST: Final = "has_lost_writes"
"""A field that the caller adds: 1 if CAUSAL LOST LIST shows something to recover."""
NOW: Final = "now"
"""A field that the caller adds: the time, in seconds since 1970."""
SLOW_LINK_S: Final = 5.0
"""A link is slow if a write has been on its way for so long. A long round trip takes under a second."""
BACKLOG_SHARE: Final = 0.5
"""From this share of its limit on, a backlog is a problem."""
BACKLOG_WARNING_S: Final = 24 * 3600
"""So is one that will be full within this time."""
MEMORY_SHARE: Final = 0.9
FREE_SHARE: Final = 0.1
FREE_BYTES: Final = 4 * 2**30
"""A disk is nearly full if less than `FREE_SHARE` of it is free, and less than this, the default of `--backlog`."""
BACKUP_AGE_S: Final = 26 * 3600


class Problem(NamedTuple):
    """What is wrong at a site, and what to do."""

    text: str
    remedy: str
    page: str
    """The manual's page with the steps, below `docs/`."""


class Alert(NamedTuple):
    """A rule for Prometheus."""

    name: str
    severity: Literal["critical", "warning"]
    lasting: str
    """For how long `expression` must hold, such as `5m`; empty if the alert fires at once."""
    expression: str
    summary: str
    comment: str = ""


class ProblemKind(NamedTuple):
    """One row of the table."""

    find: Finder
    remedy: str
    page: str
    alert: Alert


def links_of(info: Info) -> list[defaultdict[str, str]]:
    """Return the parts of each line `linkN`. A part that is missing is empty."""
    lines = (line for field, line in info.items() if field.startswith("link") and field.removeprefix("link").isdigit())
    return [defaultdict(str, (part.partition("=")[::2] for part in line.split(","))) for line in lines]


def _number(fields: Info, name: str) -> float:
    return float(fields.get(name) or 0)


def _if_set(field: str, text: str) -> Finder:
    """Find the problem if a field is neither empty nor 0. In `text`, `{}` stands for the field's value."""

    def find(info: Info) -> Iterator[str]:
        if (value := info.get(field, "")) not in {"", "0"}:
            yield text.format(value)

    return find


def _by_the_caller(_info: Info) -> Iterator[str]:
    """A site that does not answer has no INFO."""
    yield from ()


def _starting(info: Info) -> Iterator[str]:
    if info.get("loading") == "1":
        yield f"is loading: {info.get('waiting') or 'it reads its journal'}"
    elif info.get("unready") and not info.get("unfit"):
        yield f"is not ready: {info['unready']}"


def _unfit(info: Info) -> Iterator[str]:
    if info.get("unfit"):
        yield f"cannot serve: {info.get('unready')}"


def _refused_writes(info: Info) -> Iterator[str]:
    if info.get("accepts_writes") == "0" and info.get("loading") != "1":
        code = info.get("write_refusal")
        yield f"refuses writes with -{code}" if code else "refuses writes, because its disk or backlog is full"


def _unsettled_homes(info: Info) -> Iterator[str]:
    if info.get("homes_settled") == "0":
        yield "the table of homes is changing, or this site does not vote yet"


def _links_down(info: Info) -> Iterator[str]:
    for link in links_of(info):
        if link["up"] != "1":
            relay = f", which runs: its writes come through {link['relayed_by']}" if link["relayed_by"] else ""
            yield f"cannot reach {link['site']}{relay}"


def _slow_links(info: Info) -> Iterator[str]:
    for link in (each for each in links_of(info) if each["up"] == "1"):
        site = link["site"]
        if (lag_s := _number(link, "lag_seconds")) >= SLOW_LINK_S:
            queue = f"{_number(link, 'queued_bytes'):,.0f} bytes wait"
            yield f"the link to {site} is slow: a write has waited for {lag_s:.0f} s, and {queue}"
        if (stale_s := _number(link, "stale_seconds")) >= SLOW_LINK_S:
            yield f"the link from {site} is slow: a write has been on its way for {stale_s:.0f} s"


def _filling_backlog(info: Info) -> Iterator[str]:
    for used, limit in (("backlog_bytes", "backlog_limit"), ("unsettled_bytes", "unsettled_limit")):
        if _number(info, used) > BACKLOG_SHARE * _number(info, limit) > 0:
            yield f"its backlog has {int(info[used]):,} of {int(info[limit]):,} bytes"
    if 0 < (seconds := _number(info, "backlog_full_seconds")) < BACKLOG_WARNING_S:
        yield f"its backlog will be full in about {seconds / 60:,.0f} minutes, and it will then refuse writes"


def _full_memory(info: Info) -> Iterator[str]:
    used = _number(info, "used_memory") - _number(info, "unsettled_bytes")
    may_evict = info.get("maxmemory_policy", "").startswith("allkeys") or _number(info, "evicted_keys")
    if used > MEMORY_SHARE * _number(info, "maxmemory") > 0 and not may_evict:
        yield f"uses {used:,.0f} of its maxmemory of {int(info['maxmemory']):,} bytes, and evicts nothing"


def _full_disk(info: Info) -> Iterator[str]:
    if (free := _number(info, "disk_free_bytes")) < min(FREE_SHARE * _number(info, "disk_bytes"), FREE_BYTES):
        yield f"the disk of its journal has only {free:,.0f} bytes free"


def _due_certificate(info: Info) -> Iterator[str]:
    if info.get("certificate_due") == "1":
        hours = (_number(info, "certificate_expires_at") - _number(info, NOW)) / 3600
        yield (
            f"one of its certificates expires in {hours:,.1f} hours"
            if hours > 0
            else "one of its certificates has expired"
        )


def _old_backup(info: Info) -> Iterator[str]:
    saved = _number(info, "rdb_last_save_time")  # a site that has never made one may need none
    if 0 < saved < _number(info, NOW) - BACKUP_AGE_S and _number(info, "rdb_changes_since_last_save"):
        yield f"its last backup is {(_number(info, NOW) - saved) / 3600:,.0f} hours old, and lacks some writes"


_RUNBOOK: Final = "addons/store/runbook.md#"
SITE_DOWN: Final = f"{_RUNBOOK}a-site-is-down"
_NO_LEADER: Final = f"{_RUNBOOK}a-home-has-no-leader"
_RECOVERY: Final = f"{_RUNBOOK}replay-lost-writes"
_WAIT: Final = "Wait, and bring back the unreachable sites."
URL_REMEDY: Final = "If it runs, pass the URL and password by which this machine reaches it."

TABLE: Final = (
    ProblemKind(
        _by_the_caller,
        URL_REMEDY,
        SITE_DOWN,
        Alert(
            "CausalcastSiteDown",
            "critical",
            "2m",
            'up{job="causalcast"} == 0 or up{app_kubernetes_io_name="causalcast"} == 0',
            "{{ $labels.instance }} does not answer. Look at its log.",
        ),
    ),
    ProblemKind(
        _by_the_caller,
        URL_REMEDY,
        SITE_DOWN,
        Alert(
            "CausalcastNoSite",
            "critical",
            "2m",
            "absent(causalcast_store_ready)\n"
            "and (absent(causalcast_up) or count(count_over_time(causalcast_store_ready[1d])))",
            "No site of the store reports, or no member at all. Look for their pods.",
            "A pending or deleted pod has no series that could be 0. Beside nodes, a store is missed for a day.",
        ),
    ),
    ProblemKind(
        _starting,
        "Wait, or read its log. It may need an unreachable site.",
        SITE_DOWN,
        Alert(
            "CausalcastSiteNotReady",
            "warning",
            "15m",
            "causalcast_store_ready == 0",
            "{{ $labels.site }} is still loading, joining or catching up. Its /readyz says what it waits for.",
        ),
    ),
    ProblemKind(
        _unfit,
        "Fix its disk or its links, or bring back the sites that it names.",
        f"{_RUNBOOK}a-site-cannot-serve",
        Alert(
            "CausalcastSiteUnfit",
            "critical",
            "1m",
            "causalcast_store_unfit == 1",
            "{{ $labels.site }} cannot serve because of its {{ $labels.trouble }}. Its /readyz says what it waits for.",
        ),
    ),
    ProblemKind(
        _refused_writes,
        "Raise maxmemory for -OOM, and free disk space for -MISCONF. Otherwise bring back the unreachable sites.",
        f"{_RUNBOOK}writes-are-refused",
        Alert(
            "CausalcastWritesRefused",
            "critical",
            "2m",
            "causalcast_store_accepts_writes == 0",
            "{{ $labels.site }} refuses writes. Its disk, backlog or memory is full, or it lacks other sites.",
        ),
    ),
    ProblemKind(
        _links_down,
        "Start that site if it is stopped, or fix the link.",
        SITE_DOWN,
        Alert(
            "CausalcastLinkDown",
            "warning",
            "5m",
            "causalcast_store_link_up == 0",
            "{{ $labels.site }} cannot reach {{ $labels.peer }}.",
        ),
    ),
    ProblemKind(
        _slow_links,
        "Write less, or give the link more bandwidth. Look at the disk and the CPU of the other site too.",
        "addons/store/operate.md#long-and-slow-links",
        Alert(
            "CausalcastSiteLags",
            "warning",
            "5m",
            "causalcast_store_link_lag_seconds > 30 and causalcast_store_link_up == 1",
            "{{ $labels.peer }} is connected and does not keep up with {{ $labels.site }}.",
        ),
    ),
    ProblemKind(
        _filling_backlog,
        "Bring back the unreachable sites, or raise the limit. Evict only a permanently lost site.",
        f"{_RUNBOOK}the-backlog-is-full",
        Alert(
            "CausalcastBacklogFilling",
            "warning",
            "1m",
            f"causalcast_store_backlog_bytes / causalcast_store_backlog_limit > {BACKLOG_SHARE}\n"
            f"or causalcast_store_unsettled_bytes / causalcast_store_unsettled_limit > {BACKLOG_SHARE}\n"
            f"or (causalcast_store_backlog_full_seconds > 0) < {BACKLOG_WARNING_S}",
            "The backlog of {{ $labels.site }} is over half full, or fills within a day. Bring back the missing site.",
        ),
    ),
    ProblemKind(
        _full_memory,
        "Raise maxmemory, or delete keys.",
        f"{_RUNBOOK}writes-are-refused",
        Alert(
            "CausalcastMemoryNearlyFull",
            "warning",
            "10m",
            "(causalcast_store_used_memory - causalcast_store_unsettled_bytes or causalcast_store_used_memory)\n"
            f"/ (causalcast_store_maxmemory > 0) > {MEMORY_SHARE}\n"
            "unless increase(causalcast_store_evicted_keys_total[1h]) > 0",
            "{{ $labels.site }} is near maxmemory and evicts nothing. Writes will get -OOM.",
        ),
    ),
    ProblemKind(
        _full_disk,
        "Free some space, or enlarge the disk. Delete no file of the journal.",
        f"{_RUNBOOK}the-disk-is-full-or-fails",
        Alert(
            "CausalcastDiskNearlyFull",
            "warning",
            "5m",
            f"causalcast_store_disk_free_bytes / causalcast_store_disk_bytes < {FREE_SHARE}\n"
            f"and causalcast_store_disk_free_bytes < {FREE_BYTES}",
            "The disk of {{ $labels.site }} is nearly full. Free some space.",
        ),
    ),
    ProblemKind(
        _due_certificate,
        "Replace the files, which needs no restart. Once one has expired, no new connection can be made.",
        "operate/security.md",
        Alert(
            "CausalcastCertificateExpires",
            "warning",
            "5m",
            "causalcast_store_certificate_due == 1",
            "A certificate of {{ $labels.site }} expires soon, or has expired. Replace its files.",
        ),
    ),
    ProblemKind(
        _if_set("voters_gone", "{} of the voters of its homes are no longer in the store, so fewer sites may fail"),
        "Start them again, or replace them with other sites in CAUSAL HOMES.",
        f"{_RUNBOOK}replace-a-dead-site",
        Alert(
            "CausalcastVoterGone",
            "warning",
            "10m",
            "causalcast_store_voters_gone > 0",
            "A home at {{ $labels.site }} lists a voter that is no longer in the store. See CAUSAL HOMES.",
        ),
    ),
    ProblemKind(
        _if_set("causal_conflict", "{}"),
        "Choose the partition to keep, and run CAUSAL RESYNC in the other.",
        f"{_RUNBOOK}split-brain",
        Alert(
            "CausalcastSitesInConflict",
            "critical",
            "1m",
            "causalcast_store_causal_conflict == 1",
            "{{ $labels.site }} has a split brain with another site. Resolve it with CAUSAL RESYNC.",
        ),
    ),
    ProblemKind(
        _if_set("causal_difference", "has different data after the same writes: {}"),
        "Find the site that is wrong, and use CAUSAL RESYNC there.",
        f"{_RUNBOOK}two-sites-have-different-data",
        Alert(
            "CausalcastDataDiffers",
            "critical",
            "1m",
            "causalcast_store_differing_keys > 0",
            "{{ $labels.site }} differs from another site after the same writes. See CAUSAL DIFFERENCES.",
        ),
    ),
    ProblemKind(
        _if_set(LOST, "has writes that the store lacks"),
        "Run `causalcast recover` with its journal.",
        _RECOVERY,
        Alert(
            "CausalcastWritesLost",
            "critical",
            "",
            "causalcast_store_lost_commands_total > 0\n"
            "unless causalcast_store_lost_commands_total == causalcast_store_lost_commands_total offset 1d",
            "{{ $labels.site }} has writes that the store lacks. See CAUSAL LOST LIST.",
        ),
    ),
    ProblemKind(
        _if_set("clocks_off", "its clock is seconds off that of {} of the other sites"),
        "Run NTP.",
        "addons/store/operate.md#monitoring",
        Alert(
            "CausalcastClocksOff",
            "warning",
            "10m",
            "causalcast_store_clocks_off > 0",
            "The clock of {{ $labels.site }} is seconds off that of another site.",
        ),
    ),
    ProblemKind(
        _if_set("homes_unreachable", "reaches no leader for {} of its homes"),
        "Bring back the sites that CAUSAL HOMES lists.",
        _NO_LEADER,
        Alert(
            "CausalcastHomeUnreachable",
            "critical",
            "2m",
            "causalcast_store_homes_unreachable > 0",
            "{{ $labels.site }} cannot write some keys. CAUSAL HOMES shows which leader is missing.",
        ),
    ),
    ProblemKind(
        _unsettled_homes,
        _WAIT,
        _NO_LEADER,
        Alert(
            "CausalcastHomesUnsettled",
            "warning",
            "10m",
            "causalcast_store_homes_settled == 0",
            "The homes at {{ $labels.site }} are changing, or it does not vote yet. It needs an unreachable site.",
        ),
    ),
    ProblemKind(
        _if_set("places_unreachable", "reaches no holder for {} of its places"),
        "Bring back a holder that CAUSAL PLACES lists.",
        f"{_RUNBOOK}a-place-has-no-holder",
        Alert(
            "CausalcastPlaceUnreachable",
            "critical",
            "2m",
            "causalcast_store_places_unreachable > 0",
            "{{ $labels.site }} cannot serve some keys. CAUSAL PLACES shows the unreachable holders.",
        ),
    ),
    ProblemKind(
        _if_set("places_incomplete", "{} of the places lack a listed site"),
        "Wait for the copy, or start the site that CAUSAL PLACES lists and that holds nothing.",
        f"{_RUNBOOK}a-place-does-not-fit-a-site",
        Alert(
            "CausalcastPlaceIncomplete",
            "warning",
            "30m",
            "causalcast_store_places_incomplete > 0",
            "A place at {{ $labels.site }} has fewer holders than it lists. See CAUSAL PLACES.",
        ),
    ),
    ProblemKind(
        _if_set("places_changing", "{} of the places are changing"),
        _WAIT,
        SITE_DOWN,
        Alert(
            "CausalcastPlaceChanging",
            "warning",
            "30m",
            "causalcast_store_places_changing > 0",
            "A change of places at {{ $labels.site }} does not end. It may need an unreachable site.",
        ),
    ),
    ProblemKind(
        _if_set("places_wait_for", "applies no writes, since it lacks one of {}"),
        "Connect the two sites. Evict only a permanently lost site.",
        f"{_RUNBOOK}a-site-waits-for-a-missing-write",
        Alert(
            "CausalcastPlaceBehind",
            "critical",
            "1m",
            "causalcast_store_places_behind > 0",
            "{{ $labels.site }} waits for a write of {{ $labels.peer }} to a place. Connect them.",
        ),
    ),
    ProblemKind(
        _if_set("places_in_conflict", "has kept keys that the store has gone on without"),
        "Run `causalcast recover` with its journal.",
        _RECOVERY,
        Alert(
            "CausalcastPlaceInConflict",
            "critical",
            "1m",
            "causalcast_store_places_in_conflict > 0",
            "{{ $labels.site }} has kept keys that the store has gone on without. Its log names the file.",
        ),
    ),
    ProblemKind(
        _if_set("missing_homes", "two sites pop or lock keys that have no home, and lack the option {}"),
        "Give all sites that option.",
        "addons/store/leaders.md",
        Alert(
            "CausalcastHomeMissing",
            "warning",
            "1m",
            "causalcast_store_missing_home == 1",
            "Two sites pop or lock keys without a home. Add {{ $labels.option }}.",
        ),
    ),
    ProblemKind(
        _if_set("isolated", "connects to no site, since its address has changed"),
        "Unless it is a copy, do what its log says.",
        f"{_RUNBOOK}a-site-is-isolated-at-a-new-address",
        Alert(
            "CausalcastSiteIsolated",
            "critical",
            "5m",
            "causalcast_isolated == 1",
            "{{ $labels.member }} is at a new address. Unless it is a copy, do what its log says.",
        ),
    ),
    ProblemKind(
        _if_set("causal_exposure", "whoever reaches its port for sites can join, and has all data"),
        "Give the sites --secret-file in a rolling restart.",
        "operate/security.md",
        Alert(
            "CausalcastAnyoneCanJoin",
            "warning",
            "1h",
            "causalcast_exposure == 1",
            "Whoever reaches {{ $labels.member }} can join and has all data. Remove the secret none.",
        ),
    ),
    ProblemKind(
        _if_set("rdb_last_error", "its last backup has failed: {}"),
        "Fix that, and use BGSAVE.",
        "addons/store/operate.md#backups",
        Alert(
            "CausalcastBackupFailed",
            "warning",
            "1m",
            "causalcast_store_last_backup_failed == 1",
            "The last backup of {{ $labels.site }} has failed. Its log says why.",
        ),
    ),
    ProblemKind(
        _old_backup,
        "Use BGSAVE, and give the setting `save` a schedule.",
        "addons/store/operate.md#backups",
        Alert(
            "CausalcastBackupOld",
            "warning",
            "30m",
            f"(time() - (causalcast_store_last_backup_timestamp_seconds != 0) > {BACKUP_AGE_S}\n"
            "or causalcast_store_last_backup_timestamp_seconds == 0\n"
            f"and on (job, namespace, site) causalcast_store_changes_since_backup offset {BACKUP_AGE_S}s > 0)\n"
            "and causalcast_store_changes_since_backup > 0",
            "{{ $labels.site }} has writes that no backup of the last 26 hours holds.",
            "A site that has made no backup yet gives the time 0. Its writes then count once they are 26 hours old.",
        ),
    ),
)


def problems_of(info: Info) -> Iterator[Problem]:
    """Yield the problems in the fields of a site's INFO."""
    for kind in TABLE:
        for text in kind.find(info):
            yield Problem(text, kind.remedy, kind.page)
