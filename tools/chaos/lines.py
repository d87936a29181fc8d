"""Which lines of the product do the runs of a simulator reach? coverage.py records them, in each forked run."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

import coverage

import causalcast

FOLDER: Final = Path("build/simulate")


class Lines:
    """A record of the lines that have run in some parts of the product. It lies in a folder `name` below `FOLDER`."""

    def __init__(self, name: str, parts: Sequence[str]) -> None:
        """Each of the `parts` is a pattern of files, relative to the package."""
        self._folder = (FOLDER / name).resolve()
        self._include = [str(Path(causalcast.__file__).parent / part) for part in parts]

    def clear(self) -> None:
        """Forget what earlier commands have recorded."""
        shutil.rmtree(self._folder, ignore_errors=True)

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """Add the lines that run in this block. Import the product in such a block too, since its definitions count."""
        self._folder.mkdir(parents=True, exist_ok=True)
        measurement = self._measurement()
        with measurement.collect():
            yield
        measurement.save()

    def recorded[R, P](self, how: Callable[[P], R]) -> Callable[[P], R]:
        """Return a function that runs a plan as `how` does, and adds its lines."""

        def run(plan: P) -> R:
            with self.recording():
                return how(plan)

        return run

    def report(self) -> None:
        """Print the lines that have not run, by file."""
        measurement = self._measurement(is_part=False)
        measurement.load()
        measurement.combine()
        measurement.save()
        measurement.report(show_missing=True, skip_covered=True)

    def _measurement(self, *, is_part: bool = True) -> coverage.Coverage:
        file = self._folder / "lines"
        measurement = coverage.Coverage(data_file=file, data_suffix=is_part, include=self._include, config_file=False)
        measurement.exclude("if TYPE_CHECKING:")
        return measurement
