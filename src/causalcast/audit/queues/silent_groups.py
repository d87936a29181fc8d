"""Consumer groups that may have got nothing.

Unless the promise lists the groups, a group is known by its events, so one without any would be owed nothing. A
process whose log has no event is therefore a doubt, unless it is an idle pod: its lines or its path name a group that
works, or they name none and it is a replica of a service that works.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from causalcast.audit.broadcasts.findings.notes import listed
from causalcast.audit.mapping.patterns import service_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from causalcast.audit.broadcasts.mapped.account import MappingAccount
    from causalcast.audit.queues.checks import CheckTerms
    from causalcast.audit.queues.database import SqlDatabase
    from causalcast.audit.reading.sources import Unread


def doubts_on_groups(
    database: SqlDatabase, account: MappingAccount, terms: CheckTerms, unread: Sequence[Unread]
) -> Iterator[str]:
    """Yield a sentence if a process without events may be all that the logs show of a consumer group."""
    mapping = account.mapping
    may_show_loss = terms.has_publisher and terms.promise.delivery != "at-most-once"
    may_have_groups = "group" in mapping.fields or mapping.guessed_text is not None  # a guess sees only those that work
    if not (may_show_loss and may_have_groups) or terms.promise.groups is not None:
        return
    by_service = defaultdict[str, set[str]](set)
    for row in database.rows("SELECT DISTINCT process, grp FROM writers"):
        by_service[service_of(row["process"])].update(filter(None, [row["grp"]]))
    working = set[str]().union(*by_service.values())
    has_fallback = len(mapping.fields.get("group", ())) > 1  # a skipped line may then get another group than an event
    silent: set[str] = set()
    for process, groups in account.groups_of_silent([each.path for each in unread if each.is_empty and each.suspect]):
        of_replicas = by_service.get(service_of(process))
        is_publisher = of_replicas == set()
        is_idle = bool(groups & working or (of_replicas and (has_fallback or not groups)))
        is_unrelated = mapping.preset == "opentelemetry" and not groups  # traces have every service of a system
        if not (is_publisher or is_idle or is_unrelated):
            silent |= groups or {process}
    if silent:
        yield (
            f"{listed(sorted(silent))} logged no event, and may have missed every message: "
            "name the groups that are owed the messages, with groups in [promise]"
        )
