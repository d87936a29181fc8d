"""A run is named KIND:WHAT. For groups and buses, WHAT is a seed, a range, a kept plan's name, or a plan's file."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from chaos.buses import plan as buses
from chaos.compare import programs, web
from chaos.compare.outcome import Kind, Trial
from chaos.groups import plan as groups

_SOURCES: Final[dict[Kind, tuple[Path, Callable[[int], groups.Plan]]]] = {
    "buses": (buses.KEPT_PLANS, buses.draw),
    "groups": (groups.KEPT_PLANS, groups.draw),
}
_PROGRAMS: Final[dict[str, Trial]] = {
    **{f"web:{name}": Trial("web", program=name) for name in web.PROGRAMS},
    **{f"programs:{name}": Trial("programs", program=name) for name in programs.PROGRAMS},
}


def kept_runs() -> Iterator[str]:
    """Yield the names of all programs, and of all kept plans."""
    yield from _PROGRAMS
    for kind, (folder, _) in _SOURCES.items():
        yield from (f"{kind}:{file.stem}" for file in sorted(folder.glob("*.json")))


def trials_of(run: str) -> Iterator[tuple[str, Trial]]:
    """Yield the trials that `run` names, each with a name of its own. Without a kind, a run is one of groups."""
    if run in _PROGRAMS:
        yield run, _PROGRAMS[run]
        return
    given, _, what = run.rpartition(":")
    kind = next((each for each in _SOURCES if each == (given or "groups")), None)
    if kind is None:
        raise SystemExit(f"{run} is no run; give groups:SEED, buses:SEED, or one of {', '.join(_PROGRAMS)}")
    folder, draw = _SOURCES[kind]
    kept = folder / f"{what}.json"
    for plan in groups.named(str(kept) if kept.is_file() else what, draw):
        yield f"{kind}:{plan.seed}" if what.replace("-", "").isdecimal() else run, Trial(kind, plan)
