"""This module reads the problems of a site from its INFO, each with its remedy. It has no I/O."""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

SLOW_LINK_S: Final = 5.0
"""A link is slow if a write has been on its way for so long. A long round trip takes under a second."""
BACKLOG_SHARE: Final = 0.5
"""From this share of its limit on, a backlog is a problem. The alert has the same threshold."""


class Problem(NamedTuple):
    """What is wrong at a site, and what to do."""

    text: str
    remedy: str
    page: str
    """The manual's page with the steps, below `docs/`."""


_RUNBOOK: Final = "operate/runbook.md#"
SITE_DOWN: Final = f"{_RUNBOOK}a-site-is-down"
_FULL_BACKLOG: Final = f"{_RUNBOOK}the-backlog-is-full"
_RECOVERY: Final = f"{_RUNBOOK}replay-lost-writes"
_SLOW_LINKS: Final = "operate/long-links.md#when-a-link-is-full"

IF_SET: Final = {
    "causal_conflict": Problem("{}", "Choose the side to keep, and use CAUSAL RESYNC.", f"{_RUNBOOK}split-brain"),
    "isolated": Problem(
        "connects to no site, since its address has changed",
        "Unless it is a copy, use CAUSAL MOVED.",
        f"{_RUNBOOK}a-site-is-isolated-at-a-new-address",
    ),
    "unready": Problem("is not ready: {}", "Wait, and bring back the sites that are away.", SITE_DOWN),
    "homes_unreachable": Problem(
        "reaches no leader for {} of its homes",
        "Bring back the sites that CAUSAL HOMES lists.",
        f"{_RUNBOOK}a-home-has-no-leader",
    ),
    "missing_homes": Problem("two sites pop or lock keys that have no home", "Add {}.", "store/homes.md"),
    "places_unreachable": Problem(
        "reaches no holder for {} of its places",
        "Bring back a holder that CAUSAL PLACES lists.",
        f"{_RUNBOOK}a-place-has-no-holder",
    ),
    "places_incomplete": Problem(
        "{} of the places lack a listed site",
        "Wait for the copy, or replace the site that CAUSAL PLACES lists and that holds nothing.",
        f"{_RUNBOOK}a-place-does-not-fit-a-site",
    ),
    "places_changing": Problem(
        "{} of the places are changing", "Wait, and bring back the sites that are away.", SITE_DOWN
    ),
    "places_wait_for": Problem(
        "applies no writes, since it lacks one of {}",
        "Connect the two sites, or use CAUSAL EVICT.",
        f"{_RUNBOOK}a-site-waits-for-a-missing-write",
    ),
    "places_in_conflict": Problem(
        "has kept keys that the store has gone on without",
        "Run `causalcast recover` with its journal.",
        _RECOVERY,
    ),
    "causal_difference": Problem(
        "has other data after the same writes: {}",
        "Use CAUSAL RESYNC at the site that is wrong.",
        f"{_RUNBOOK}two-sites-have-different-data",
    ),
    "clocks_off": Problem("its clock is seconds off that of {} of the other sites", "Run NTP.", "store/monitoring.md"),
    "rdb_last_error": Problem("its last backup has failed: {}", "Mend that, and use BGSAVE.", "store/backup.md"),
}
"""By field of INFO, the problem if the field is neither empty nor 0. `{}` stands for the field's value."""
IF_ZERO: Final = {
    "accepts_writes": Problem(
        "refuses writes, since its disk or backlog is full",
        "Make room on its disk, or bring back the sites that are away.",
        _FULL_BACKLOG,
    ),
    "homes_settled": Problem(
        "the table of homes is changing, or this site does not vote yet",
        "Wait, and bring back the sites that are away.",
        f"{_RUNBOOK}a-home-has-no-leader",
    ),
}
LOST_WRITES: Final = Problem("has writes that the store lacks", "Run `causalcast recover` with its journal.", _RECOVERY)


def problems_of(info: Mapping[str, str]) -> Iterator[Problem]:
    """Yield the problems in the fields of a site's INFO. A site of an earlier release lacks some fields."""
    if info.get("loading") == "1":
        yield Problem(
            f"is loading: {info.get('waiting') or 'it reads its journal'}", "Wait, or read its log.", SITE_DOWN
        )
        if conflict := info.get("causal_conflict"):
            yield Problem(conflict, "Choose the data to keep.", f"{_RUNBOOK}a-site-refuses-to-rejoin")
        return
    for field, problem in IF_SET.items():
        if (value := info.get(field, "")) not in {"", "0"}:
            yield Problem(problem.text.format(value), problem.remedy.format(value), problem.page)
    yield from (problem for field, problem in IF_ZERO.items() if info.get(field) == "0")
    for used, limit in (("backlog_bytes", "backlog_limit"), ("unsettled_bytes", "unsettled_limit")):
        if int(info.get(used, 0)) > BACKLOG_SHARE * int(info.get(limit, 0)) > 0:
            text = f"its backlog has {int(info[used]):,} of {int(info[limit]):,} bytes"
            yield Problem(text, "Bring back the sites that are away, or use CAUSAL EVICT.", _FULL_BACKLOG)
    for link in links_of(info):
        yield from _link_problems(link)


def links_of(info: Mapping[str, str]) -> list[defaultdict[str, str]]:
    """Return the parts of each line `linkN`. A part that is missing is empty."""
    lines = (line for field, line in info.items() if field.startswith("link") and field.removeprefix("link").isdigit())
    return [defaultdict(str, (part.partition("=")[::2] for part in line.split(","))) for line in lines]


def _link_problems(link: Mapping[str, str]) -> Iterator[Problem]:
    site = link["site"]
    if link["up"] != "1":
        relay = f", whose writes come through {link['relayed_by']}" if link["relayed_by"] else ""
        yield Problem(
            f"cannot reach {site}{relay}", f"Start {site} or mend the link, or use CAUSAL REPLACE.", SITE_DOWN
        )
        return
    remedy = f"Write less, or give the link more bandwidth. Look at the disk and the CPU of {site} too."
    if (lag_s := float(link["lag_seconds"] or 0)) >= SLOW_LINK_S:
        queue = f"{int(link['queued_bytes'] or 0):,} bytes wait"
        yield Problem(
            f"the link to {site} is slow: a write has waited for {lag_s:.0f} s, and {queue}", remedy, _SLOW_LINKS
        )
    if (stale_s := float(link["stale_seconds"] or 0)) >= SLOW_LINK_S:
        yield Problem(
            f"the link from {site} is slow: a write has been on its way for {stale_s:.0f} s", remedy, _SLOW_LINKS
        )
