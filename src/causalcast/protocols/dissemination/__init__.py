"""Dissemination layers, which bring a message to every member of a fixed group. Dynamic protocols have their own."""

from causalcast.protocols.dissemination.direct import Direct

__all__ = ["Direct"]
