"""Times as logs write them, in nanoseconds since 1970."""

import contextlib
import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from causalcast.audit.mapping.file import NANOSECONDS

_ERA: Final = range(10**18, 4 * 10**18)
"""Nanoseconds from 2001 to 2096. A number falls within them in at most one unit."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_NUMBER: Final = re.compile(r"-?\d{1,20}([.,]\d{1,20})?")
_GROUPED: Final = re.compile(r"\d{1,3}(?:,\d{3}){2,6}")
"""A number as Kibana shows it. With only one comma, that is a decimal one."""
_DATE: Final = re.compile(
    r"(\d{4})[-/](\d\d)[-/](\d\d)[T ](\d\d:\d\d:\d\d)(?:[.,](\d+))? ?(Z|UTC|[+-]\d\d(?::?\d\d)?)?(?: [A-Z]{3,5})?"
)
MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_OF_KIBANA: Final = re.compile(rf"({'|'.join(MONTHS)}) (\d\d?), (\d{{4}}) @ (.*)")


def nanoseconds(values: Sequence[Any], unit: str | None) -> pa.Array:
    """Return times as int64, null where a value is absent or no time. Text without a zone is in UTC."""
    with contextlib.suppress(pa.ArrowException, UnicodeError):
        if (found := in_iso_8601(pa.array(values, pa.string()))) is not None:
            return found
    times = (time_of(value, unit) for value in values)
    return pa.array([time if time is not None and abs(time) < 2**63 else None for time in times], pa.int64())


def in_iso_8601(texts: pa.Array) -> pa.Array | None:
    """Return a column of times as int64, or `None` unless all are ISO 8601: all with a zone, or all without."""
    # Arrow would take a bare date, which is what a spreadsheet leaves of a time, for midnight.
    shortest = pc.min(pc.binary_length(texts)).as_py()
    if shortest is None:
        return pa.nulls(len(texts), pa.int64())
    if shortest <= len("2024-01-31 12:00"):
        return None
    example = texts.drop_null()[0].as_py()
    for odd, usual in (",.", "/-"):  # as Python and Go write times
        texts = pc.replace_substring(texts, odd, usual) if odd in example else texts
    for kind in (pa.timestamp("ns", "UTC"), pa.timestamp("ns")):
        with contextlib.suppress(pa.ArrowInvalid):
            texts.drop_null()[:1].cast(kind)  # a cast goes on to the end, and is slow where it fails
            return texts.cast(kind).cast(pa.int64())
    return None


def time_of(value: Any, unit: str | None = None) -> int | None:
    """Return one time, `None` for a value that is none. A number without `unit` must be a date of our era."""
    if isinstance(value, datetime):
        return (value.replace(tzinfo=value.tzinfo or UTC) - _EPOCH) // timedelta(microseconds=1) * 1000
    if type(value) is int:
        return _scaled(value, unit)
    text = str(value).strip()
    if _NUMBER.fullmatch(text):
        return _scaled(Decimal(text.replace(",", ".")), unit)
    if _GROUPED.fullmatch(text):
        return _scaled(int(text.replace(",", "")), unit)
    if found := _OF_KIBANA.fullmatch(text):
        text = f"{found[3]}-{MONTHS.index(found[1]) + 1:02d}-{int(found[2]):02d} {found[4]}"
    if found := _DATE.fullmatch(text):
        year, month, day, clock, fraction, zone = found.groups("")
        with contextlib.suppress(ValueError):
            whole = datetime.fromisoformat(f"{year}-{month}-{day}T{clock}{zone.replace('UTC', '') or 'Z'}")
            return (whole - _EPOCH) // timedelta(seconds=1) * 10**9 + int(fraction[:9].ljust(9, "0"))
    return None


def is_newest_first(times: Sequence[Any]) -> bool:
    """Return whether the first of some times is later than the last."""
    first, last = (time_of(times[0]), time_of(times[-1])) if times else (None, None)
    return first is not None and last is not None and first > last


def _scaled(number: int | Decimal, unit: str | None) -> int | None:
    if unit is not None:
        return int(number * NANOSECONDS[unit])
    return next((time for factor in NANOSECONDS.values() if (time := int(number * factor)) in _ERA), None)
