"""The membership layer of a fixed group. Each system has its own besides."""

from causalcast.protocols.membership.static import StaticMembership

__all__ = ["StaticMembership"]
