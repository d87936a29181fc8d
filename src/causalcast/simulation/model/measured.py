"""Measured latencies from files, for experiments, `causalcast simulate` and programs.

`read_regions` is the general reader. `read_matrix` and `read_links` keep the units and rules of two works' own formats.
A file that is probably misunderstood causes a `UserWarning` rather than an error, because existing scenarios must
keep their runs.
"""

import os
import warnings
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median_low
from typing import Any, Final

import msgspec

from causalcast.model import ProcessId
from causalcast.simulation.model.cities import regions_at
from causalcast.simulation.model.csv_tables import is_number, parse_times, read_rows, read_square
from causalcast.simulation.model.distributions import NS_PER_MS, NS_PER_US, Constant, InvalidModelError
from causalcast.simulation.model.network import Link, Matrix, Regions

_UNITS_NS: Final = {"s": 1000 * NS_PER_MS, "ms": NS_PER_MS, "us": NS_PER_US}
_UNIT_ADVICE: Final = 'give the file as the network\'s `regions`, with unit = "s", "ms" or "us"'
_MOST_DIGITS: Final = 9
"""The longest number of a process in a file of links."""


def read_regions(path: str | os.PathLike[str], *, unit: str | None = None, round_trip: bool = False) -> Regions:
    """Regions from a square table of latencies, with a row for each sender and a column for each receiver.

    Names stand in the first row and column; without them the regions are `site0`, `site1`, ... `unit` is "s", "ms" (the
    default) or "us". With `round_trip` the numbers are halved. Warns of zeros between regions, and of latencies that
    are mostly below 1 ms if no unit is given. Raises `InvalidModelError`, which names the line.

    A table with names may leave its whole diagonal empty, which means 0. Any other empty cell is refused. If the names
    are numbers, write a word into the first cell.
    """
    if unit not in (None, *_UNITS_NS):
        raise InvalidModelError(f'{path}: a unit is "s", "ms" or "us", not {unit!r}')
    if round_trip not in (True, False):
        raise InvalidModelError(f"{path}: round_trip is true or false, not {round_trip!r}")
    factor = _UNITS_NS[unit or "ms"] // (2 if round_trip else 1)
    rows = read_square(path)
    regions = Regions(tuple(rows), tuple(tuple(round(each * factor) for each in row) for row in rows.values()))
    between = _off_diagonal(regions.baselines_ns)
    if unit is None:
        _doubt_unit(path, between, "milliseconds")
    if zeros := between.count(0):
        warnings.warn(
            f"{path}: {zeros} of {len(between)} latencies between regions are 0, so those links take no time. "
            "If they are missing measurements, fill them in",
            stacklevel=2,
        )
    return regions


def read_matrix(path: str | os.PathLike[str]) -> Matrix:
    """Return the matrix in a file of N rows of N whole microseconds, which is the format of Younes 2023.

    Warns if most are below 1 ms, as when the file has milliseconds. Raises `InvalidModelError`.
    """
    separator, rows = read_rows(path)
    baselines = []
    for where, row in rows:
        times = parse_times([(where, [word for word in row if is_number(word.replace("_", ""))])], separator)[0]
        if len(times) < len(row) or any(time % 1 for time in times):
            raise InvalidModelError(f"{where}: not whole microseconds; for names or fractions, {_UNIT_ADVICE}")
        baselines.append(tuple(int(time) * NS_PER_US for time in times))
    matrix = Matrix(tuple(baselines))
    _doubt_unit(path, _off_diagonal(baselines), "microseconds")
    return matrix


def read_links(
    path: str | os.PathLike[str], names: Sequence[ProcessId], *, fractions: str | None = None
) -> tuple[Link, ...]:
    """Return the links of a file with lines `FROM;TO;MILLISECONDS`, where processes are numbered from 0.

    The format is that of the simulator of de Araujo 2019, which drops the fraction of a millisecond. `fractions` is
    "keep" or "drop"; `None` drops them with a warning. Lines about processes beyond `names` are left out, so one file
    serves groups of every size. Raises `InvalidModelError`.
    """
    if fractions not in (None, "keep", "drop"):
        raise InvalidModelError(f'{path}: fractions is "keep" or "drop", not {fractions!r}')
    separator, rows = read_rows(path)
    links = []
    first_fraction = None
    for where, row in rows:
        has_ends = all(word.isdecimal() and len(word) <= _MOST_DIGITS for word in row[:2])
        if len(row) != 3 or not has_ends or not row[2][:1].isdecimal():
            line = separator.join(row)
            raise InvalidModelError(f"{where}: {line[:40]!r} is not FROM;TO;MILLISECONDS, such as 0;7;132.8")
        time = parse_times([(where, row[2:])], ",")[0][0]  # this format has decimal points despite its semicolons
        sender, receiver = int(row[0]), int(row[1])
        if max(sender, receiver) < len(names):
            kept = time if fractions == "keep" else int(time)
            if kept != time and first_fraction is None:
                first_fraction = f"{where}: {time} ms is read as {kept}"
            links.append(Link(names[sender], names[receiver], Constant(round(kept * NS_PER_MS))))
    if first_fraction and fractions is None:
        advice = 'Beside the `file` of `links`, set fractions = "keep" or "drop"'
        warnings.warn(f"{first_fraction}, since this format drops all fractions. {advice}", stacklevel=2)
    return tuple(links)


def with_tables(network: Mapping[str, Any], folder: Path, names: Sequence[ProcessId]) -> dict[str, Any]:
    """A network as TOML or JSON describes it, with the content of the files that it names relative to `folder`.

    `regions`, `matrix` and `links` may each be a path, or a table with `file` and options. `regions` may have `cities`
    instead, and an empty table is no regions. Raises `InvalidModelError`.
    """
    found = dict(network)
    for field in ("regions", "matrix", "links"):
        given = network.get(field)
        if field == "regions" and given == {}:
            del found[field]
        elif isinstance(given, str | dict):
            table = {"file": given} if isinstance(given, str) else dict(given)
            found[field] = _links(table, folder, names) if field == "links" else _baselines(field, table, folder)
    return found


def _links(table: dict[str, Any], folder: Path, names: Sequence[ProcessId]) -> Any:
    if not isinstance(table.get("file"), str) or table.keys() - {"file", "fractions"}:
        raise InvalidModelError(f"links is a list, or has a `file` and perhaps `fractions`, not {table}")
    return msgspec.to_builtins(read_links(folder / table["file"], names, fractions=table.get("fractions")))


def _baselines(field: str, table: dict[str, Any], folder: Path) -> dict[str, Any]:
    has_file = isinstance(table.get("file"), str)
    if "jitter" in table:
        if "scale" in table:
            raise InvalidModelError(f"{field}: `scale` is another name of `jitter`; leave it out")
        table["scale"] = table.pop("jitter")
    elif has_file and table.get("scale"):
        advice = "Call it `jitter`. To halve round trips, give `regions` round_trip = true"
        warnings.warn(f"{field}: `scale` adds jitter, and does not multiply the latencies. {advice}", stacklevel=2)
    if field == "regions" and "cities" in table:
        return _of_cities(table)
    if not has_file:
        return table
    path = folder / table.pop("file")
    if field == "matrix":
        return msgspec.structs.asdict(read_matrix(path)) | table
    regions = read_regions(path, unit=table.pop("unit", None), round_trip=table.pop("round_trip", False))
    return msgspec.structs.asdict(regions) | table


def _of_cities(table: dict[str, Any]) -> dict[str, Any]:
    if other := sorted(table.keys() & {"file", "names", "baselines_ns"}):
        raise InvalidModelError(f"regions: `cities` give all names and latencies; leave out `{other[0]}`")
    try:
        cities = msgspec.convert(table.pop("cities"), dict[str, tuple[float, float]])
    except msgspec.ValidationError as error:
        raise InvalidModelError(f"regions: give each of the `cities` its [latitude, longitude]: {error}") from None
    return msgspec.structs.asdict(regions_at(cities)) | table


def _off_diagonal(rows: Sequence[Sequence[int]]) -> list[int]:
    return [each for sender, row in enumerate(rows) for receiver, each in enumerate(row) if sender != receiver]


def _doubt_unit(path: object, latencies_ns: Sequence[int], assumed: str) -> None:
    if latencies_ns and (median := median_low(latencies_ns)) < NS_PER_MS:
        said = f"{path} is read as {assumed}, so its median latency is only {median / NS_PER_MS:g} ms"
        warnings.warn(f"{said}. To state its unit, {_UNIT_ADVICE}", stacklevel=3)
