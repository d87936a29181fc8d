"""This module renders the page for people on the metrics port. It has no script, no form and no name of a key."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from html import escape
from typing import TYPE_CHECKING, Any, Final

from causalcast import Status
from causalcast.store.engine.client import Client
from causalcast.store.table import find
from causalcast.support.printable import printable
from causalcast.support.version import __version__

if TYPE_CHECKING:
    from causalcast.store.engine.engine import Engine
    from causalcast.store.server.server import SiteServer

REFRESH_S: Final = 5
MAX_ROWS: Final = 200
_STYLE: Final = """
:root { color-scheme: light dark; --line: #8884; --bad: #b3261e; --good: #176b34 }
@media (prefers-color-scheme: dark) { :root { --bad: #ff9c94; --good: #7bd697 } }
body { font: 16px/1.45 system-ui, sans-serif; max-width: 60rem; margin: 2rem auto; padding: 0 1rem }
h1 { margin-bottom: 0 } h2 { font-size: 1.15rem; margin: 2rem 0 .3rem }
h1, p, li { overflow-wrap: anywhere }
section div { overflow-x: auto }
table { border-collapse: collapse; font-variant-numeric: tabular-nums }
th, td { text-align: left; padding: .3rem 1.5rem .3rem 0; border-bottom: 1px solid var(--line) }
td:not(:last-child) { white-space: nowrap }
.bad { color: var(--bad) } .good { color: var(--good) } footer { margin: 2rem 0; font-size: .85rem }
"""
_BAD: Final = frozenset(("down", "unreachable"))


def render(server: SiteServer) -> str:
    """Return the page. Call it in the event loop."""
    name = server.site.group.name
    figures = server.figures()
    status = server.status_if_begun()
    alarms = list(_alarms(figures, status and server.site.group.status()))
    is_ready = server.ready and not figures["unready"]
    state = "serving" if is_ready else f"not ready: {figures['unready'] or (status and status.waiting) or 'starting'}"
    parts = [
        f"<header><h1>{_text(name)}</h1><p id=state class={'good' if is_ready else 'bad'}>{_text(state)}</header>",
        f"<main><ul id=alarms class=bad>{''.join(f'<li>{_text(each)}' for each in alarms)}</ul>",
        *(_sections(server.site.engine, figures, status) if status and figures["sites"] else ()),
        f"</main><footer>causalcast {_text(__version__)}, {_moment(time.time())}. <a href=metrics>Metrics</a></footer>",
    ]
    return (
        "<!doctype html><html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width'>"
        f"<meta http-equiv=refresh content={REFRESH_S}><link rel=icon href='data:,'>"
        f"<title>{'! ' * bool(alarms)}{_text(name)} - causalcast store</title><style>{_STYLE}</style>{''.join(parts)}"
    )


def _alarms(figures: dict[str, Any], status: Status | None) -> Iterator[str]:
    """Yield a sentence for each thing that an operator should look at."""
    if status is None:
        return
    yield from filter(None, (status.conflict, status.isolation, status.exposure))
    if status.obstacle:
        yield f"Writes wait for {status.obstacle}."
    if absent := figures["sites"] - figures["sites_connected"]:
        yield f"Sites that cannot be reached: {absent}."
    for field, text in (
        ("homes_unreachable", "Homes that cannot be reached: {}. Writes to their keys fail."),
        ("differing_keys", "Keys that differ at another site: {}. CAUSAL DIFFERENCES lists them."),
        ("lost_commands", "Lost commands: {}. CAUSAL LOST LIST shows them."),
        ("clocks_off", "Sites whose clocks are seconds off: {}."),
        ("rdb_last_error", "The last backup has failed: {}."),
        ("places_unreachable", "Places that cannot be reached: {}. Commands on their keys fail."),
        ("places_wait_for", "A place lacks a write of {}. This site applies nothing that was written after it."),
        ("places_in_conflict", "Kept copies of places that the store has gone on without: {}. The log names them."),
        ("missing_homes", "Two sites pop or lock keys without a home. Add {}."),
    ):
        if figures.get(field):
            yield text.format(figures[field])


def _sections(engine: Engine, figures: dict[str, Any], status: Status) -> Iterator[str]:
    """Yield the HTML of the page's tables."""
    reasons = {link.peer: link.reason for link in status.links if not link.connected}
    links = [each for name, each in figures.items() if name.startswith("link")]
    yield _table(
        "Sites",
        f"{figures['sites_connected']} of {figures['sites']} can be reached. Lag counts this site's writes.",
        ("Site", "Link", "Lag in writes", "Lag in seconds", "Kept for it", "Clock", "Why it is down"),
        [
            (
                link["site"],
                "up" if link["up"] else "down",
                f"{link['lag_writes']:,}",
                f"{link['lag_seconds']:,.1f}",
                _size(link["kept_bytes"]),
                f"{link['clock_offset_ms']:+,} ms",
                reasons.get(peer) or "",
            )
            for peer, link in zip(engine.sites.others(), links, strict=True)
        ],
    )
    used = status.backlog_bytes
    limit = engine.config.backlog
    in_memory = f"{_size(figures['unsettled_bytes'])} of {_size(figures['unsettled_limit'])}"
    yield _table(
        "Backlog",
        f"{_size(used)} of {_size(limit)} ({used / limit:.0%}) is kept on disk for unreachable sites, "
        f"and {in_memory} in memory.",
    )
    request = [b"causal", b"homes"]
    homes: Any = find(request).run(Client(engine, engine.users.default), request)
    yield _table(
        "Homes",
        "Writes to these keys run at one site." if homes else "No key has a home.",
        ("Pattern", "Sites", "Now at", "State"),
        [
            (
                *((each[name] or b"").decode(errors="backslashreplace") for name in (b"pattern", b"sites", b"home")),
                "reachable" if each[b"reachable"] else "unreachable",
            )
            for each in homes
        ],
    )
    conflicts = figures["conflicts"]
    yield _table(
        "Conflicts",
        "Arriving writes that met a concurrent one at their key, since this process started. All are resolved.",
        [kind.capitalize() for kind in conflicts],
        [[f"{count:,}" for count in conflicts.values()]],
    )
    yield _table("Last backup", _backup(figures))
    keys = sum(each["keys"] for name, each in figures.items() if name.startswith("db"))
    bound = f" of {_size(figures['maxmemory'])}" if figures["maxmemory"] else ""
    yield _table(
        "Data",
        "It is kept in a journal." if figures["aof_enabled"] else "This site has no journal.",
        ("Keys", "Memory of the data", "Of the process", "Clients", "Commands a second"),
        [
            (
                f"{keys:,}",
                _size(figures["used_memory"] - figures["unsettled_bytes"]) + bound,
                _size(figures["used_memory_rss"]),
                f"{figures['connected_clients']:,}",
                f"{figures['instantaneous_ops_per_sec']:,}",
            )
        ],
    )


def _backup(figures: dict[str, Any]) -> str:
    running = " One is being written." if figures["rdb_bgsave_in_progress"] else ""
    if not (made := figures["rdb_last_save_time"]):
        return f"There is none.{running}"
    hours = (time.time() - made) / 3600
    return f"{_moment(made)}, {hours:,.1f} hours ago, {_size(figures['rdb_last_save_bytes'])}.{running}"


def _table(title: str, text: str, heads: Sequence[str] = (), rows: Sequence[Sequence[str]] = ()) -> str:
    lines = ["".join(f"<th scope=col>{each}" for each in heads)]
    lines += ("".join(f"<td{' class=bad' * (each in _BAD)}>{_text(each)}" for each in row) for row in rows[:MAX_ROWS])
    table = f"<div><table>{''.join(f'<tr>{each}' for each in lines)}</table></div>" if rows else ""
    more = f"<p>{len(rows) - MAX_ROWS:,} more are not shown." if len(rows) > MAX_ROWS else ""
    return f"<section id={title.lower().replace(' ', '-')}><h2>{title}</h2><p>{_text(text)}</p>{table}{more}</section>"


def _text(text: str) -> str:
    return escape(printable(text))


def _moment(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(seconds))


def _size(count: float) -> str:
    power = min(max(int(count).bit_length() - 1, 0) // 10, 4)
    return f"{count / 1024**power:,.{bool(power):d}f} {('bytes', 'KiB', 'MiB', 'GiB', 'TiB')[power]}"
