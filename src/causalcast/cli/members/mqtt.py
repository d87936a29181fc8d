"""The options of `causalcast node` that make it an MQTT broker, and their checks."""

from __future__ import annotations

import ipaddress
import os
from typing import TYPE_CHECKING, Final

from causalcast.cli.common.errors import CommandError
from causalcast.extras import require
from causalcast.mqtt.filters import FILTER_RULE, is_filter
from causalcast.mqtt.messages import ALL, HERE, UP
from causalcast.mqtt.settings import MqttPort
from causalcast.runtime.transport.address import Address

if TYPE_CHECKING:
    import ssl
    from collections.abc import Sequence

SCHEMES: Final = ("mqtt", "mqtts", "ws", "wss")


def parse_ports(texts: Sequence[str], tls: ssl.SSLContext | None, *, may_be_public: bool) -> list[MqttPort]:
    """Return the listeners of `--mqtt`. An address without a scheme has TLS if there is a certificate.

    Unless it `may_be_public`, a listener beyond loopback must demand client certificates. Raises `CommandError`,
    `InvalidAddressError` and `MissingExtraError`.
    """
    ports = []
    for text in texts:
        scheme, _, address = text.rpartition("://")
        scheme = scheme or ("mqtts" if tls else "mqtt")
        if scheme not in SCHEMES:
            raise CommandError(f"--mqtt: the scheme of {text!r} is none of {', '.join(SCHEMES)}", 2)
        has_tls = scheme in ("mqtts", "wss")
        if has_tls and tls is None:
            raise CommandError(f"--mqtt {text} needs --client-tls-certificate", 2)
        port = MqttPort(*Address.parse(address.removesuffix("/")), tls if has_tls else None, scheme in ("ws", "wss"))
        if port.is_websocket:
            require(f"--mqtt {text}", "websocket", "websockets")
        if not (may_be_public or port.demands_certificates or _is_loopback(port.host)):
            advice = "give --mqtt-password-file, or TLS with --client-tls-authority, or else --mqtt-allow-anonymous"
            raise CommandError(f"MQTT at {text} would be open to everybody who reaches it: {advice}", 2)
        ports.append(port)
    if tls is not None and not any(port.tls for port in ports):
        raise CommandError("no listener uses --client-tls-certificate: give --mqtt with mqtts:// or wss://", 2)
    return ports


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def parse_reaches(
    local: Sequence[str], up: Sequence[str], everywhere: Sequence[str], *, is_routed: bool
) -> list[tuple[bytes, str]]:
    """Return the filters of the three options, each with its reach. Raises `CommandError`."""
    reaches = []
    for option, reach, texts in (("--mqtt-local", HERE, local), ("--mqtt-up", UP, up), ("--mqtt-all", ALL, everywhere)):
        for text in texts:
            if is_routed:
                raise CommandError(f"{option} needs a tree that is not routed: use --stack locamu", 2)
            if not is_filter(os.fsencode(text)):
                raise CommandError(f"{option}: {text!r} is invalid: {FILTER_RULE}", 2)
            reaches.append((os.fsencode(text), reach))
    return reaches
