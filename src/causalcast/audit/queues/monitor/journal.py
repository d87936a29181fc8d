"""The folder in which `causalcast watch` keeps a queue's findings, and the checkpoint from which it goes on.

The findings of one step are one file, which a repeated step writes again. A checkpoint that does not fit is discarded.
The findings stay, and those of the new checkpoint get another prefix.
"""

from __future__ import annotations

import contextlib
import shutil
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from causalcast.audit.broadcasts.findings.outputs import write_whole
from causalcast.support.version import __version__

if TYPE_CHECKING:
    from causalcast.audit.queues.monitor.arrivals import Case

_PURPOSE: Final = "purpose.json"


class _Purpose(msgspec.Struct):
    """What a checkpoint was made for. `generation` counts the checkpoints of a folder."""

    made_for: dict[str, str]
    generation: int


class FindingsJournal:
    """A state folder. The caller must hold its lock."""

    def __init__(self, folder: Path, made_for: dict[str, str], say: Callable[[str], None]) -> None:
        """Open the folder for a watch of which `made_for` has the source, the mapping and so on, each as text."""
        self.checkpoint = folder / "checkpoint"
        self.findings = folder / "findings"
        self.counts: Counter[tuple[str, str]] = Counter()
        """The number of findings under this checkpoint, by kind and status."""
        self._folder = folder
        self._say = say
        self._purpose = _Purpose(made_for | {"version": __version__}, 0)
        self.findings.mkdir(exist_ok=True)
        saved = None
        with contextlib.suppress(FileNotFoundError, msgspec.MsgspecError):
            saved = msgspec.json.decode((folder / _PURPOSE).read_bytes(), type=_Purpose)
        if saved is None:
            self.discard_checkpoint("is damaged" if self.checkpoint.exists() else None)
        elif changed := [name for name, text in self._purpose.made_for.items() if saved.made_for.get(name) != text]:
            self.discard_checkpoint(f"was made for another {' and '.join(changed)}")
        elif not self.checkpoint.exists():  # the steps count from 0 again, and would replace the earlier findings
            self.discard_checkpoint("was removed")
        else:
            self._purpose = saved
            for file in self.findings.glob(f"{saved.generation:04d}-*.jsonl"):
                self.counts += _counted(file.read_bytes())

    def discard_checkpoint(self, reason: str | None) -> None:
        """Discard the checkpoint, and say why if there was one."""
        if reason is not None:
            self._say(f"The checkpoint in {self._folder} {reason}: starting over. The findings so far stay there.")
        shutil.rmtree(self.checkpoint, ignore_errors=True)
        self.checkpoint.mkdir()
        prefixes = (file.name.partition("-")[0] for file in self.findings.glob("*.jsonl"))
        self._purpose.generation = 1 + max((int(prefix) for prefix in prefixes if prefix.isdecimal()), default=0)
        self.counts.clear()
        write_whole(self._folder / _PURPOSE, msgspec.json.encode(self._purpose))

    def write(self, step: int, cases: Sequence[Case]) -> None:
        """Write the findings of a step, in place of those of an earlier attempt at that step."""
        file = self.findings / f"{self._purpose.generation:04d}-{step:09d}.jsonl"
        earlier = _counted(file.read_bytes()) if file.exists() else Counter()
        if cases or earlier:
            data = msgspec.json.Encoder().encode_lines(cases)
            write_whole(file, data)
            self.counts = self.counts - earlier + _counted(data)


def _counted(data: bytes) -> Counter[tuple[str, str]]:
    counts: Counter[tuple[str, str]] = Counter()
    with contextlib.suppress(msgspec.MsgspecError):  # a damaged file must not keep the watch from starting
        for case in msgspec.json.Decoder().decode_lines(data):
            counts[case["kind"], case["status"]] += case["count"]
    return counts
