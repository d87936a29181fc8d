"""This module leads the members of one task through a run on sockets, in step with the other tasks.

All tasks take the same steps, and tell each other the outcome of each. They decide only by what all were told, so they
agree on when the run ends, and a failure in one ends all. The clock of task 0 is the reference.
"""

import contextlib
import json
import secrets
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from causalcast.lab.deployed.links import end_of_faults_ns
from causalcast.lab.deployed.log import HOOKS
from causalcast.lab.errors import MeasurementError
from causalcast.lab.metrics import probe
from causalcast.lab.model import recording
from causalcast.lab.sockets import clocks
from causalcast.lab.sockets.children import ANSWER_TIMEOUT_S, MemberEndedError, MemberProcess
from causalcast.lab.sockets.member import SocketMember
from causalcast.lab.sweeps.grid import LabRun
from causalcast.lab.sweeps.importing import importable
from causalcast.lab.sweeps.task import Wishes
from causalcast.model.loading import describe
from causalcast.simulation import Crash, Pause, process_names
from causalcast.support.waiting import SLOW_POLL_S, block_until

QUIET_S: Final = 2.0
"""Without `until_ns`, a run ends once no application has had plans or events for so long."""
RECOVERY_S: Final = 15.0
"""Replaces `QUIET_S` after an outage or a pause, since members take some seconds to find each other again."""
LONGEST_S: Final = 600.0
"""The longest time that one run may take."""
START_DELAY_S: Final = 2.0
"""The time from the choice of time 0 until then, within which every member should have been told."""
ACTIVITY_S: Final = 0.5
"""How often the members are asked when they were last active."""


class MemberReport(NamedTuple):
    """The log of one member, and what is needed to read its times."""

    log: bytes
    task: int
    clock: clocks.Correction
    zero_ns: int
    """Time 0 of the run, by the reference."""
    ended: str
    """Why the run ended."""


def conduct(
    run: LabRun, wishes: Wishes, number: int, host: str, all_gather: Callable[[str], list[str]]
) -> Iterator[MemberReport | str]:
    """Yield a report for each member of the task with this `number`, or else why the run has failed.

    `all_gather` waits until each task has given it a text, and returns those. The others reach this task at `host`.
    """
    with tempfile.TemporaryDirectory(prefix="causalcast-members-") as folder:
        try:
            with contextlib.ExitStack() as ending:
                reports = _Conductor(run, number, all_gather, Path(folder), ending).lead(wishes, host)
        except MeasurementError as error:
            yield str(error)
            return
        yield from reports


class _Conductor:
    def __init__(
        self,
        run: LabRun,
        number: int,
        all_gather: Callable[[str], list[str]],
        folder: Path,
        ending: contextlib.ExitStack,
    ) -> None:
        assert run.spec is not None
        self._run = run
        self._spec = run.spec
        self._number = number
        self._all_gather = all_gather
        self._folder = folder
        self._ending = ending
        with importable(run.own):
            self._layout = run.spec.layout(run.seed)
        pauses_ns = sum(fault.for_ns for fault in self._layout.faults if isinstance(fault, Pause))
        self._answer_timeout_s = ANSWER_TIMEOUT_S + pauses_ns / 1e9
        self._alive: list[MemberProcess] = []

    def lead(self, wishes: Wishes, host: str) -> Iterator[MemberReport]:
        """Carry out the run. The logs are read from their files as the result is iterated."""
        places = self._together(lambda: (host, self._ending.enter_context(clocks.answering(host))))
        tasks = len(places)
        everyone = process_names(self._spec.nodes)
        names = everyone[len(everyone) * self._number // tasks : len(everyone) * (self._number + 1) // tasks]
        hooks = self._together(lambda: self._hooks(wishes))[0]
        shares = self._together(lambda: {name: self._start(name, hooks, host) for name in names})
        self._form_group({name: address for share in shares for name, address in share.items()}, tasks)
        before = self._read_clock(*places[0])
        zero_ns = self._together(time.monotonic_ns)[0] + round(START_DELAY_S * 1e9)
        self._together(lambda: self._ask("start", zero_ns - before.ahead_ns))
        ended = self._wait_for_end(zero_ns - before.ahead_ns)
        self._together(lambda: self._ask("report"))
        clock = clocks.Correction(before, self._read_clock(*places[0]))
        return (MemberReport((self._folder / name).read_bytes(), self._number, clock, zero_ns, ended) for name in names)

    def _together(self, step: Callable[[], Any]) -> list[Any]:
        """Take a step, and return what it has returned in each task. Raises `MeasurementError` in all if one fails."""
        try:
            own = ("", step())
        except Exception as error:  # the others must hear of it, or they would wait for this task
            own = (str(error) if isinstance(error, MeasurementError) else describe(error), None)
        told = [json.loads(text) for text in self._all_gather(json.dumps(own))]
        for reason in filter(None, (reason for reason, _ in told)):
            raise MeasurementError(reason)
        return [result for _, result in told]

    def _hooks(self, wishes: Wishes) -> list[str]:
        """The hooks that the members log. `replay` needs three of them itself, and link rows two more."""
        needed = {"published", "row_sent", "taken", *(("sent", "received") if wishes.events else ())}
        with importable(self._run.own):
            probes = [probe(name, options) for name, options in self._run.probes.items()]
        return [hook for hook in HOOKS if hook in needed or any(each.wants(hook) for each in probes)]

    def _start(self, name: str, hooks: list[str], host: str) -> Any:
        recorded = recording.encoded(self._run.recording) if self._run.recording else None
        make = partial(SocketMember, name, self._spec, self._run.seed, hooks, self._folder / name, recorded)
        self._alive.append(self._ending.enter_context(contextlib.closing(MemberProcess(name, make, self._run.own))))
        return self._alive[-1].ask("listen", host)

    def _ask(self, command: str, *given: object) -> list[Any]:
        """Ask one member after the other. One that has left its log and ended has crashed as planned."""
        answers = []
        for member in list(self._alive):
            try:
                answers.append(member.ask(command, *given, timeout_s=self._answer_timeout_s))
            except MemberEndedError:
                if not (self._folder / member.name).exists():
                    raise
                self._alive.remove(member)
        return answers

    def _form_group(self, addresses: dict[str, str], tasks: int) -> None:
        secret = self._together(secrets.token_hex)[0]
        for turn in range(tasks):  # A contact must be there before those who join through it.
            self._together(partial(self._ask, "open", addresses, secret) if turn == self._number else list)
        deadline = time.monotonic() + ANSWER_TIMEOUT_S

        def is_connected() -> bool:
            if not (connected := all(self._ask("connected"))) and time.monotonic() > deadline:
                raise MeasurementError(f"the members did not connect within {ANSWER_TIMEOUT_S:g} s")
            return connected

        block_until(lambda: all(self._together(is_connected)), every_s=SLOW_POLL_S)

    def _read_clock(self, host: str, port: int) -> clocks.ClockReading:
        own = (lambda: clocks.read(host, port)) if self._number else (lambda: (time.monotonic_ns(), 0, 0))
        return clocks.ClockReading(*self._together(own)[self._number])

    def _wait_for_end(self, zero_ns: int) -> str:
        """Return why the run has ended. `zero_ns` is time 0 by this machine's clock."""
        until_ns = self._spec.until_ns
        active_ns = end_of_faults_ns(self._layout)
        quiet_s = QUIET_S if all(isinstance(fault, Crash) for fault in self._layout.faults) else RECOVERY_S

        def poll() -> tuple[int, int]:
            return time.monotonic_ns() - zero_ns, max(self._ask("active"), default=zero_ns) - zero_ns

        while True:
            times, activities = zip(*self._together(poll), strict=True)
            active_ns = max(active_ns, *activities)
            if until_ns is not None:
                if min(times) >= until_ns:
                    return "until"
            elif min(times) - active_ns > quiet_s * 1e9:
                return "quiescent"
            elif min(times) > LONGEST_S * 1e9:
                raise MeasurementError(f"the run did not end in {LONGEST_S:g} s: send fewer messages, or set until_ns")
            time.sleep(ACTIVITY_S)
