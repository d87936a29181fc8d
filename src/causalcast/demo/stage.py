"""This module runs the workload on one stack after the other, in five processes that serve all runs."""

import contextlib
import secrets
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from causalcast.demo.member import DemoMember
from causalcast.demo.workload import MEMBERS, Score, TalkPlan
from causalcast.lab.errors import MeasurementError
from causalcast.lab.model.looks import system_name
from causalcast.lab.sockets.children import MemberProcess, ask_all
from causalcast.lab.sockets.relay import LOOPBACK
from causalcast.model import CausalcastError
from causalcast.protocols import stack

CONTACTS: Final = {"oliver": "", "tess": "oliver", "nadine": "oliver", "iris": "nadine", "marcus": "tess"}
"""Where members join: through whom, and in which order. On `locamu` this is the tree."""
LEAD_SECONDS: Final = 0.7
"""From the last member's entry to the first message, in which the links come up."""
RUN_SECONDS: Final = 90.0
"""The longest time that one talk may take."""


class DemoError(CausalcastError, RuntimeError):
    """A run of the demonstration could not be made."""


class System(NamedTuple):
    """One of the things that are compared."""

    title: str
    stack: str


CONTROL: Final = System(system_name("unordered"), "unordered")
SYSTEMS: Final = (
    *(System(system_name(stack), stack) for stack in ("tcb-dynamic", "pc", "cptcast", "vcube-ps", "locamu")),
    CONTROL,
)


class Performance(NamedTuple):
    """A run that has ended."""

    system: System
    folder: Path
    """It has the folders `traces` and `links`."""
    scores: dict[str, Score]
    late_seconds: float
    """How late the members' timers came, in nine of ten cases at most."""


def judges_prices(system: System) -> bool:
    """Whether the members compare tags. Those of the control claim to compare, and are wrong."""
    return system == CONTROL or "tags" in stack(system.stack).capabilities


def perform(
    systems: Sequence[System], out: Path, plan: TalkPlan, progress: Callable[[System], None]
) -> list[Performance]:
    """Run the plan on each system, and write its traces to a folder below `out`. Raises `DemoError`."""
    out.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as ending:
        members = {}
        for name in MEMBERS:
            with (out / f"{name}.log").open("wb") as log:
                process = MemberProcess(name, partial(DemoMember, name, plan), log=log)
            members[name] = ending.enter_context(contextlib.closing(process))
        done = []
        for system in systems:
            progress(system)
            try:
                done.append(_run(system, members, out / system.stack))
            except MeasurementError as error:
                raise DemoError(f"{system.title}: {error}; see the logs in {out}") from error
        return done


def _run(system: System, members: Mapping[str, MemberProcess], folder: Path) -> Performance:
    for part in ("traces", "links", "audit"):
        shutil.rmtree(folder / part, ignore_errors=True)
    addresses = ask_all(members.values(), "listen", LOOPBACK)
    secret = secrets.token_hex()
    for name, contact in CONTACTS.items():
        members[name].ask("open", system.stack, addresses, contact, secret, folder)
    if "subscribers" in stack(system.stack).capabilities:
        ask_all(members.values(), "take_topic")
    played = ask_all(members.values(), "talk", time.time() + LEAD_SECONDS, judges_prices(system), timeout_s=RUN_SECONDS)
    ask_all(members.values(), "close")
    late = sorted(seconds for each in played.values() for seconds in each.late_seconds)
    return Performance(system, folder, {name: each.score for name, each in played.items()}, late[len(late) * 9 // 10])
