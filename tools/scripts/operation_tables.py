"""Write the manual's tables for operators, from commands to metrics; `--check` only says whether they are current."""

import ast
import importlib
import inspect
import re
import sys
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from importlib import resources
from itertools import pairwise
from types import SimpleNamespace
from typing import Any, cast

from prometheus_client import Metric

from alert_rules import MEMBER_ALERTS
from causalcast import Status
from causalcast.runtime.metrics import GroupCollector
from causalcast.store.config import SCRIPT_TIME_LIMITS, Config
from causalcast.store.engine.homes.library_homes import PATTERNS
from causalcast.store.operating.problems import TABLE, Alert
from causalcast.store.server.monitoring.info_fields import BACKUP_FIELDS, CAUSAL_FIELDS, LINK_FIELDS
from causalcast.store.server.monitoring.metrics import metrics_of
from marked import DOCS, keep_current, table

SITE_LIMITS = {
    "errors.MAX_STRING_BYTES": "A string that grows by APPEND, SETRANGE or SETBIT.",
    "resp.MAX_REPLY_BYTES": "A reply. A larger one is replaced by an error, and its request writes nothing.",
    "lua.runner.MAX_MEMORY_BYTES": "The memory of a script. Beyond it, the script is stopped and writes nothing.",
    "lua.runner.MAX_CACHED_SCRIPTS": "Cached scripts. The oldest is dropped, and its clients get NOSCRIPT.",
    "server.clients.connection.MAX_UNREAD_BYTES": "Unread replies. Commands then wait; subscribers are disconnected.",
    "server.clients.connection.READ_AHEAD_BYTES": "Unparsed requests of a client. Reading from it then pauses.",
    "server.clients.connection.MAX_UNAUTHENTICATED_BYTES": "What a client may send before AUTH.",
    "engine.notifications.pubsub.MAX_DELAYED_BYTES": "Published messages that wait for an unreachable site.",
    "engine.notifications.tracking.MAX_TRACKED_BYTES": "Names of tracked keys. The oldest are then invalidated.",
    "commands.clients.tracking.MAX_PREFIXES": "Prefixes that one client tracks with BCAST.",
    "commands.types.streams.MAX_FOLLOWED_STREAMS": "Streams whose late entries XREAD returns on one connection.",
    "commands.types.stream_groups.MAX_DELIVERED_BYTES": "The write of one XREADGROUP: about 30,000 entries.",
    "engine.keys.held_keys.MAX_HELD_BYTES": "Expired keys that wait for an absent site. The oldest are then removed.",
    "engine.homes.directory.MAX_LISTED": "Sites of one home.",
    "engine.homes.key_uses.MAX_PREFIXES": "Prefixes of CAUSAL PREFIXES. Beyond that, its advice gets coarser.",
    "engine.homes.contention.MAX_NOTED_KEYS": "Keys that a site tracks per minute to detect missing homes.",
    "engine.places.table.MAX_PLACES": "Patterns of places.",
    "engine.places.table.MAX_LISTED": "Sites of one place.",
}
"""The constants of `causalcast.store` that a client can meet, and what each bounds."""


def commands() -> str:
    """The names of the store's commands, in the groups of COMMAND DOCS."""
    text = resources.files("causalcast.store.engine").joinpath("command_docs.txt").read_text(encoding="utf-8")
    rows = []
    for group, lines in re.findall(r"(?m)^# (.*)\n([^#]*)", text):
        names = sorted(set(re.findall(r"(?m)^[\w-]+", lines)))
        rows.append((group, ", ".join(f"`{name.upper()}`" for name in names)))
    return table(("Group", "Commands"), rows)


def libraries() -> str:
    """The patterns of each library of `--home-for`."""
    rows = ((f"`{name}`", ", ".join(f"`{ascii(each)[1:-1]}`" for each in PATTERNS[name])) for name in PATTERNS)
    return table(("Library", "Patterns"), rows)


def site_limits() -> str:
    """Each of `SITE_LIMITS` with its value."""
    rows = []
    for path, meaning in SITE_LIMITS.items():
        module, _, name = path.rpartition(".")
        value = getattr(importlib.import_module(f"causalcast.store.{module}"), name)
        size = f"{value // 2**10} KiB" if value % 2**20 else f"{value // 2**20} MiB"
        rows.append((size if name.endswith("_BYTES") else f"{value:,}", meaning))
    return table(("At most", "Of what"), rows)


def settings() -> str:
    """Each setting of CONFIG SET with its default and its docstring. Exits if a setting has no docstring."""
    (definition,) = ast.parse(inspect.getsource(Config)).body
    assert isinstance(definition, ast.ClassDef)
    defaults = Config(script_time_limit=SCRIPT_TIME_LIMITS["compiled"]).texts()  # whichever core runs this
    rows = []
    for pair in pairwise(definition.body):
        match pair:
            case ast.AnnAssign(target=ast.Name(attribute)), ast.Expr(ast.Constant(meaning)):
                name = attribute.replace("_", "-")
                rows.append((f"`{name}`", f"`{defaults[name]}`" if defaults[name] else "empty", meaning))
            case ast.AnnAssign(target=ast.Name(attribute)), _:
                raise SystemExit(f"give Config.{attribute} a docstring, which the manual shows")
    return table(("Setting", "Default", "Meaning"), sorted(rows, key=lambda row: row[0].strip("`")))


def with_code_names(text: str) -> str:
    """Mark the names of fields in a plain text as code."""
    return re.sub(r"\b[a-z]+(?:_[a-z]+)+\b", r"`\g<0>`", text)


def fields(meanings: Mapping[str, str]) -> str:
    """Each field of INFO with its meaning."""
    return table(("Field", "Meaning"), ((f"`{name}`", with_code_names(text)) for name, text in meanings.items()))


def fields_with_metrics(meanings: Mapping[str, str], prefix: str, families: dict[str, Metric]) -> str:
    """Each field of INFO with its meaning and the type of its metric, whose name is `prefix` and the field's name.

    The metrics that get a row here are taken out of `families`.
    """
    rows = []
    for name, text in meanings.items():
        family = families.get(prefix + name)
        is_shared = family is not None and family.documentation == text
        rows.append((f"`{name}`", families.pop(prefix + name).type if is_shared else "", with_code_names(text)))
    return table(("Field", "Metric", "Meaning"), rows)


def metrics(families: Iterable[Metric], common_labels: set[str]) -> str:
    """Each metric with its help text, and the labels of its first sample beyond those that all metrics have."""
    rows = []
    for family in families:
        sample = family.samples[0]
        labels = ", ".join(f"`{label}`" for label in sample.labels if label not in common_labels)
        rows.append((f"`{sample.name}`", labels, with_code_names(family.documentation)))
    return table(("Metric", "Labels", "Meaning"), sorted(rows, key=lambda row: row[0].strip("`")))


def site_metrics() -> Iterator[Metric]:
    """The metrics of a site whose figures give each metric a sample."""
    figures: dict[str, Any] = defaultdict(lambda: 1)
    figures["link0"] = dict.fromkeys(LINK_FIELDS, 1)
    figures["missing_homes"] = "--home-for rq"
    figures["lost_batches"] = defaultdict(int)
    figures["conflicts"] = {"value": 1}
    figures["db0"] = {"keys": 1}
    return metrics_of(figures)


class SampleMember:
    """A member whose status gives each metric a sample."""

    def __init__(self) -> None:
        self.tables = {"graph": 1}
        self.links = [SimpleNamespace(peer="tokyo", connected=True)]
        self.peers = {"tokyo": SimpleNamespace(state="up", lag=1, lag_s=0)}
        self.silent = {"tokyo": 1}
        self.lagging = ["tokyo"]
        self.pacing = {"tokyo": 1}

    def __getattr__(self, name: str) -> int:
        """Every other field of the status is 1."""
        return 1

    def status(self) -> Status:
        """The member stands in for its own status."""
        return cast("Status", self)


def heading_of(target: str) -> str:
    """The heading that a page of the manual, or one of its anchors, stands for."""
    page, _, anchor = target.partition("#")
    headings: list[str] = re.findall(r"(?m)^#+ (.*)", (DOCS / page).read_text(encoding="utf-8"))
    return next(each for each in headings if anchor in {"", each.lower().replace(" ", "-")})


def alerts(pages: dict[Alert, str], up: str) -> str:
    """Some alerts, grouped by the section of the manual that has their remedy. `up` leads to `docs/`."""
    names = defaultdict(list)
    for alert, page in pages.items():
        names[page].append(f"`{alert.name}`")
    return table(("Alert", "Go to"), ((", ".join(names[page]), f"[{heading_of(page)}]({up}/{page})") for page in names))


def sections() -> Iterator[tuple[str, str, str]]:
    """The page, the source named in the mark, and the text of each generated part."""
    yield "addons/store/runbook.md", "the problems", alerts({kind.alert: kind.page for kind in TABLE}, "../..")
    yield "operate/monitoring.md", "the alerts of a member", alerts(MEMBER_ALERTS, "..")
    yield "reference/store.md", "the table of commands", commands()
    yield "reference/store.md", "the libraries", libraries()
    yield "reference/store.md", "the limits of a site", site_limits()
    yield "reference/store.md", "the settings", settings()
    families = {family.name.removeprefix("causalcast_store_"): family for family in site_metrics()}
    yield "reference/store.md", "the fields of INFO causal", fields_with_metrics(CAUSAL_FIELDS, "", families)
    yield "reference/store.md", "the fields of a link", fields_with_metrics(LINK_FIELDS, "link_", families)
    yield "reference/store.md", "the fields of backups", fields(BACKUP_FIELDS)
    yield "reference/store.md", "the metrics of a site", metrics(families.values(), {"site"})
    member_metrics = GroupCollector(SampleMember()).collect()
    yield "operate/monitoring.md", "the metrics of a member", metrics(member_metrics, {"group", "member"})


if __name__ == "__main__":
    sys.exit(max(keep_current(page, source, "operation_tables.py", text) for page, source, text in sections()))
