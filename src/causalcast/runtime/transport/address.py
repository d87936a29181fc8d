"""This module parses and prints addresses of the form `host:port`."""

import ipaddress
from typing import NamedTuple, override

from causalcast.model import CausalcastError


class InvalidAddressError(CausalcastError, ValueError):
    """An address does not have the form `host:port`."""


class Address(NamedTuple):
    """Where a member listens; the empty host is every interface."""

    host: str
    port: int

    @override
    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @classmethod
    def parse(cls, text: str) -> Address:
        """Parse `host:port`, `[ipv6]:port` or `:port`. Raises `InvalidAddressError`."""
        host, colon, port = text.rpartition(":")
        if host.startswith("[") and host.endswith("]"):
            host = host[1:-1]
        elif ":" in host:
            colon = ""
        is_port = port.isascii() and port.isdigit() and int(port) <= 65535
        if not (colon and is_port and _is_host(host)):
            raise InvalidAddressError(
                f"{text!r} is not an address; write host:port, such as localhost:7400 or [::1]:7400"
            )
        return cls(host, int(port))


def is_loopback(host: str) -> bool:
    """Return whether `host` is known, without a look-up, to be on this machine only."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _is_host(text: str) -> bool:
    """Return whether `text` can be passed to the resolver. For other text, asyncio raises `UnicodeError`."""
    try:
        text.encode("idna")
    except UnicodeError:
        return False
    return not text or text.isprintable()
