"""The membership layer of a fixed group. Each dynamic protocol has its own membership layer."""

from causalcast.protocols.membership.static import StaticMembership

__all__ = ["StaticMembership"]
