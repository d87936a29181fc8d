"""This module turns the options of `causalcast simulate` into its network, workload and faults."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from causalcast.cli.common.errors import CommandError
from causalcast.simulation import (
    NS_PER_MS,
    AnyWorkload,
    Broadcasts,
    Fault,
    Network,
    draw_faults,
    parse_delay,
    process_names,
    read_churn,
    read_matrix,
    read_regions,
)
from causalcast.simulation.model.foreign import CHURN_ADVICE, refuse_graph_formats
from causalcast.simulation.model.measured import with_tables
from causalcast.support.decoding import read_text

_NO_FAULTS: Final = f". It is no JSON list of the simulator's faults. {CHURN_ADVICE}"


def network_of(
    file: Path | None, delay: str | None, matrix: Path | None, reorder: bool, regions: Path | None, nodes: int
) -> Network:
    """Return the network of `file`, or the default one, with what the other options change."""
    network = _read_network(file, nodes) if file is not None else Network()
    changes: dict[str, Any] = {}
    if delay is not None:
        changes["delay"] = parse_delay(delay)
    if matrix is not None:
        changes["matrix"] = read_matrix(matrix)
    if regions is not None:
        if delay is not None:
            raise CommandError("--regions says the delay of every link: leave out --delay", 2)
        changes["regions"] = read_regions(regions)
    if reorder:
        changes["fifo"] = False
    return Network(**msgspec.structs.asdict(network) | changes)


def workload_of(file: Path | None, messages: int, senders: int | None, interval: str | None) -> AnyWorkload:
    """Return the workload of `file`, or broadcasts as the other options say."""
    if file is not None:
        if senders is not None or interval is not None:
            raise CommandError("--workload says who broadcasts when: leave out --senders and --interval", 2)
        workload: AnyWorkload = _read(file, AnyWorkload)
        return workload
    if interval is None:
        return Broadcasts(messages, senders=senders)
    return Broadcasts(messages, parse_delay(interval), senders=senders)


def faults_of(text: str | None, nodes: int, seed: int) -> Sequence[Fault]:
    """Return the faults of a file, or those of `random:N:MS`."""
    if text is None:
        return ()
    if text.lower().endswith(".csv"):
        return (read_churn(text),)
    if not text.startswith("random:"):
        faults: tuple[Fault, ...] = _read(Path(text), tuple[Fault, ...], _NO_FAULTS)
        return faults
    try:
        count, within_ms = map(int, text.removeprefix("random:").split(":"))
    except ValueError:
        raise CommandError(f"--faults: {text!r} does not have the form random:N:MS, whole numbers", 2) from None
    return draw_faults(process_names(nodes), seed=seed, count=count, within_ns=within_ms * NS_PER_MS)


def _read_network(file: Path, nodes: int) -> Network:
    described = with_tables(_read(file, dict), file.parent, process_names(nodes))
    try:
        return msgspec.convert(described, Network)
    except msgspec.ValidationError as error:
        raise CommandError(f"{file}: {error}", 2) from error


def _read(file: Path, kind: Any, advice: str = "") -> Any:
    text = read_text(file)
    try:
        return msgspec.json.decode(text, type=kind)
    except msgspec.DecodeError as error:
        refuse_graph_formats(file, text)
        raise CommandError(f"{file}: {error}{advice}", 2) from error
