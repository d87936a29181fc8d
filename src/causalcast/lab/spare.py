"""Spare probes: measured though the experiment does not name them, so that naming one later repeats no run."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from causalcast.lab.metrics import PROBES, Probe, probe

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from causalcast.lab.metrics import Measured

_NEVER_FAILING: Final = ("latency", "reach", "traffic", "comings", "tables")
STANDARD_PROBES: Final = (*_NEVER_FAILING, "redundancy", "entries")
"""Those that are not made for one family of stacks. They watch each run of one's own experiment."""
ALL_PROBES: Final = tuple(name for name in PROBES if name not in {"cpu", "links"})
"""`cpu` would time the other probes, and `links` needs an option."""

_HOOKS: Final = ("begin", "broadcast", "published", "sent", "received", "handled", "delivered", "stable", "taken")


class Spare(Probe):
    """A probe without options that is dropped, not the run, if it does not fit the stack. It then measures nothing."""

    metrics = ()

    def __init__(self, name: str) -> None:
        self._probe = probe(name, {})
        self.failed = False
        for hook in (*_HOOKS, "reset"):
            method = getattr(self._probe, hook)
            setattr(self, hook, method if name in _NEVER_FAILING else self._guarded(method))

    def wants(self, hook: str) -> bool:
        return not self.failed and self._probe.wants(hook)

    def result(self) -> Mapping[str, Measured]:
        return self._guarded(self._probe.result)() or {}

    def _guarded(self, method: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: object) -> Any:
            try:
                return None if self.failed else method(*arguments)
            except TimeoutError:  # the run's limit
                raise
            except Exception:  # an experiment that names the probe gets this error
                self.failed = True
                return None

        return call
