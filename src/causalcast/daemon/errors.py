"""The error of this package."""

from __future__ import annotations

from causalcast.model import CausalcastError


class DaemonError(CausalcastError):
    """A control socket or a port for probes cannot be opened, or a node does not do what was asked of it."""
