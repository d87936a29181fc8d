"""The errors of this package."""

from causalcast.model import CausalcastError


class ListenError(CausalcastError):
    """A control socket or the port for probes cannot be opened."""


class ControlError(CausalcastError):
    """No node answers at a control socket, or the node refuses the request."""
