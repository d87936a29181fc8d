"""The responses of search APIs: one JSON object with many entries, which may be one page of more.

| API | The entries | It says that there is more by |
|---|---|---|
| CloudWatch `FilterLogEvents` | `events` | `nextToken` |
| CloudWatch `GetLogEvents` | `events` | a full page, since `nextForwardToken` is never absent |
| CloudWatch `GetQueryResults` | `results` | `nextToken`, `statistics.recordsMatched`, a `status` but `Complete` |
| Loki `query_range` | `data.result[].values` | whole hundreds of entries, unless `totalPostFilterLines` is as many |
| Elasticsearch `_search` | `hits.hits` | `hits.total`, `timed_out`, `terminated_early`, `_shards`, `_clusters` |
| Datadog `logs/events` | `data`, `logs` | `meta.page.after`, `links.next`, `nextLogId`, a time-out, warnings |
| Google Cloud `entries.list` | `entries` | `nextPageToken`. An empty last page is `{}` |
| Grafana's download as JSON | the array | whole thousands of entries |

Without any total, a page of Elasticsearch is taken to be full if it has whole tens of entries. Without an exact total,
one that is shorter than another is the last.

`GetLogEvents` may also end a page early, and Loki does not repeat its limit. So these can be cut without a sign.

Sources: the models in botocore 1.45, elasticsearch 9.6, datadog-api-client 2.62 and google-cloud-logging 3.17; Loki's
`loki-http-api.md` and `stats.proto`.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from causalcast.audit.mapping.envelopes.entries import entry_in
from causalcast.audit.mapping.envelopes.entry import CollectedEntry, at_path
from causalcast.audit.mapping.times import time_of

_Record = Mapping[str, Any]

_FULL_EVENTS: Final = 10_000
_FULL_BYTES: Final = 1_000_000
_BYTES_OF_AN_EVENT: Final = 26
"""CloudWatch counts these bytes beside an event's message. Its pages end at `_FULL_EVENTS` or at about 1 MB."""
_LOKI_LIMIT: Final = 100
"""The default limit of Loki's API. The server's maximum, and most limits that people choose, are multiples of it."""
_GRAFANA_LIMIT: Final = 1000
_SIGNS_OF_A_PARTIAL_SEARCH: Final = (
    *("timed_out", "terminated_early", "_shards.failed"),
    *("_clusters.skipped", "_clusters.partial", "_clusters.failed", "_clusters.running"),
)
_START: Final = re.compile(
    rb'\s*\{\s*"(events|searchedLogStreams|[nN]ext\w+|results|statistics|status|queryLanguage|data|meta|links|logs'
    rb'|took|timed_out|_shards|_scroll_id|pit_id|hits|entries)"'
)
_ENTRIES: Final = re.compile(
    rb'"hits"\s*:\s*\[|"resultType"\s*:\s*"streams"|"results"\s*:\s*\[\s*\[|"(events|data|logs|entries)"\s*:\s*\[\s*[{\]]'
)


class ResponsePage(NamedTuple):
    """What a response says of its own completeness."""

    api: str
    entries: int
    processes: frozenset[str | None]
    period: tuple[int, int]
    """The times of its first and its last entry, the earlier first."""
    has_next: bool = False
    total: int | None = None
    """The entries of all pages together, where the API tells."""
    is_cut: bool = False
    """Whether the search ended early, so that no further page can complete it."""


EMPTY_PAGE: Final = ResponsePage("Google Cloud", 0, frozenset(), (0, 0))
"""What `{}` is: Google leaves out an empty list."""


class SearchResponse(NamedTuple):
    """A response that was taken apart."""

    entries: list[CollectedEntry]
    page: ResponsePage


def _response(api: str, records: Any, *, is_known: bool, **said: Any) -> SearchResponse | None:
    """Return the response with a list of records. An empty list counts only if other keys show the API: `is_known`."""
    if not isinstance(records, list) or not (records or is_known):
        return None
    entries = [entry_in(each) if isinstance(each, Mapping) else None for each in records]
    found = [entry for entry in entries if entry is not None]
    if records and not found:
        return None
    return SearchResponse(found, _page(api, len(records), found, **said))


def _page(api: str, size: int, entries: Sequence[CollectedEntry], **said: Any) -> ResponsePage:
    times = [time_of(entry.time) or 0 for entry in (*entries[:1], *entries[-1:])] or [0]
    return ResponsePage(api, size, frozenset(entry.process for entry in entries), (min(times), max(times)), **said)


def _events(record: _Record) -> SearchResponse | None:
    events = record["events"]
    is_known = not record.keys().isdisjoint(("searchedLogStreams", "nextToken", "NextToken", "nextForwardToken"))
    if not isinstance(events, list) or not all(isinstance(each, Mapping) and "message" in each for each in events):
        return None
    if not (is_known or len(record) == 1):
        return None
    size = sum(len(str(each["message"]).encode(errors="replace")) + _BYTES_OF_AN_EVENT for each in events)
    is_full = "nextForwardToken" in record and (len(events) >= _FULL_EVENTS or size >= _FULL_BYTES)
    has_next = is_full or bool(record.get("nextToken") or record.get("NextToken"))
    # An event is recognized by this key, which a user's query may have left out.
    marked = [each if "ingestionTime" in each else {"ingestionTime": None, **each} for each in events]
    return _response("CloudWatch", marked, is_known=True, has_next=has_next)


def _insights(record: _Record) -> SearchResponse | None:
    try:
        rows = [{cell["field"]: cell.get("value") for cell in row} for row in record["results"]]
    except TypeError, KeyError:
        return None
    return _response(
        "CloudWatch Logs Insights",
        rows,
        is_known="statistics" in record,
        has_next=bool(record.get("nextToken")),
        total=_number(at_path(record, "statistics.recordsMatched")),
        is_cut=record.get("status", "Complete") != "Complete",
    )


def _loki(record: _Record) -> SearchResponse | None:
    try:
        lines = [
            {"labels": stream["stream"], "timestamp": value[0], "line": value[1]}
            for stream in record["data"]["result"]
            for value in stream["values"]
        ]
    except TypeError, LookupError:
        return None
    matched = _number(at_path(record, "data.stats.summary.totalPostFilterLines"))
    is_full = bool(lines) and len(lines) % _LOKI_LIMIT == 0 and matched != len(lines)
    return _response("Loki", lines, is_known=True, has_next=is_full)


def _elasticsearch(record: _Record) -> SearchResponse | None:
    total = at_path(record, "hits.total")
    is_lower_bound = at_path(total, "relation") == "gte"
    hits = at_path(record, "hits.hits")
    return _response(
        "Elasticsearch",
        hits,
        is_known="took" in record,
        has_next=bool(hits) and (is_lower_bound or (total is None and isinstance(hits, list) and len(hits) % 10 == 0)),
        total=None if is_lower_bound else _number(at_path(total, "value") or total),
        is_cut=any(at_path(record, path) for path in _SIGNS_OF_A_PARTIAL_SEARCH),
    )


def _data(record: _Record) -> SearchResponse | None:
    if at_path(record, "data.resultType") == "streams":
        return _loki(record)
    return _response(
        "Datadog",
        record.get("data", record.get("logs")),
        is_known=at_path(record, "meta.request_id") is not None or "nextLogId" in record,
        has_next=any(at_path(record, path) for path in ("meta.page.after", "links.next", "nextLogId")),
        is_cut=at_path(record, "meta.status") == "timeout" or bool(at_path(record, "meta.warnings")),
    )


def _google(record: _Record) -> SearchResponse | None:
    has_next = bool(record.get("nextPageToken"))
    is_known = record.keys() <= {"entries", "nextPageToken"}
    return _response("Google Cloud", record.get("entries", []), is_known=is_known, has_next=has_next)


def page_of_a_download(entries: Sequence[CollectedEntry]) -> ResponsePage | None:
    """Return the page that a bare array of entries is, if that is Grafana's and ends at its limit of lines."""
    is_of_grafana = all("line" in entry.outer and "fields" in entry.outer for entry in entries)
    if not (entries and is_of_grafana and len(entries) % _GRAFANA_LIMIT == 0):
        return None
    return _page("Grafana", len(entries), entries, has_next=True)


def _number(value: Any) -> int | None:
    return int(value) if type(value) in (int, float) and 0 <= value < 2**63 else None


_READERS: Final[dict[str, Callable[[_Record], SearchResponse | None]]] = {
    "events": _events,
    "results": _insights,
    "hits": _elasticsearch,
    **dict.fromkeys(("data", "logs"), _data),
    **dict.fromkeys(("entries", "nextPageToken"), _google),
}
RESPONSE_KEYS: Final = frozenset(_READERS)
"""A record without any of these keys is no response."""


def response_in(record: _Record) -> SearchResponse | None:
    """Return the response that a JSON object is, or `None`."""
    if RESPONSE_KEYS.isdisjoint(record):
        return None
    return next(filter(None, (read(record) for key, read in _READERS.items() if key in record)), None)


def may_begin_a_response(head: bytes) -> bool:
    """Return whether the first bytes of a file look like those of a response."""
    return bool(_START.match(head) and _ENTRIES.search(head))


def missing_pages(pages: Sequence[tuple[str, ResponsePage]]) -> Iterator[str]:
    """Yield a sentence for each file with a page whose search the given pages, each with its file, do not complete.

    Pages do not name their search. Those with one total are taken to be of one search.
    """
    entries = Counter[tuple[str, int | None]]()
    for _, page in pages:
        entries[page.api, page.total] += page.entries
    unended = _without_a_last_page([page for _, page in pages if page.total is None])
    said = {}
    for file, page in pages:
        given = entries[page.api, page.total]
        if page.is_cut:
            said[file] = f"{file} is from a search of {page.api} that did not finish: repeat the search"
        elif page.total is not None and given < page.total:
            said[file] = f"{file} is one page of more, with {given:,} of {page.total:,} entries: export all pages"
        elif page in unended:
            said[file] = f"{file} is one page of more, and the last page of {page.api} is missing: export all pages"
    yield from said.values()


def _without_a_last_page(pages: Sequence[ResponsePage]) -> set[ResponsePage]:
    """Return the pages that say that there is more, and that no last page fits.

    Pages that share processes are taken to be of one search, unless they overlap in time. An empty page fits any
    search, but ends only one.
    """
    last_pages = [page for page in pages if not page.has_next]
    empty = Counter(page.api for page in last_pages if not page.entries)
    # An empty page with a token shares no process, so any last page of its API will do.
    ended_apis = {page.api for page in last_pages}
    unended = {page for page in pages if page.api not in ended_apis}
    for search in _by_processes([page for page in pages if page.entries]):
        full = max(page.entries for page in search) if search[0].api == "Elasticsearch" else 0
        ends = [page.period for page in search if not page.has_next or page.entries < full]
        unended.difference_update(search if ends else ())
        waiting = [
            page
            for page in search
            if page.has_next and page.entries >= full and all(_overlap(page.period, end) for end in ends)
        ]
        if waiting and empty[search[0].api]:
            empty[search[0].api] -= 1
        else:
            unended.update(waiting)
    return unended


def _by_processes(pages: Sequence[ResponsePage]) -> list[list[ResponsePage]]:
    """Group the pages of each API that share processes, directly or through other pages."""
    groups: dict[frozenset[tuple[str, str | None]], list[ResponsePage]] = {}
    for page in pages:
        own = frozenset((page.api, process) for process in page.processes)
        sharing = [processes for processes in groups if not own.isdisjoint(processes)]
        others = [other for processes in sharing for other in groups.pop(processes)]
        groups[own.union(*sharing)] = [*others, page]
    return list(groups.values())


def _overlap(one: tuple[int, int], other: tuple[int, int]) -> bool:
    return one[0] < other[1] and other[0] < one[1]
