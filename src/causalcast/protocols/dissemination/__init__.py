"""Dissemination layers for a fixed group: how a message reaches every member. Each system has its own besides."""

from causalcast.protocols.dissemination.direct import Direct

__all__ = ["Direct"]
