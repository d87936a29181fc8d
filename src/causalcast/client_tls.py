"""This module makes the TLS context of a port for Redis or MQTT clients, which takes up renewed files."""

from __future__ import annotations

import logging
import ssl
from typing import TYPE_CHECKING

from causalcast.secret_files import SecretError, Watch

if TYPE_CHECKING:
    from pathlib import Path

logger = logging.getLogger("causalcast")


def renewing_context(certificate: Path, key: Path | None, authority: Path | None) -> ssl.SSLContext:
    """Return a context whose handshakes use the files as they are then. Raises `SecretError`.

    Changed files that cannot be used leave the earlier ones in force.
    """
    watch = Watch(*filter(None, (certificate, key, authority)))
    first = _context(certificate, key, authority)
    current = first

    # asyncio keeps a server's first context. OpenSSL calls this for every client's hello, with or without a name.
    def choose(connection: ssl.SSLObject | ssl.SSLSocket, *_: object) -> None:
        nonlocal current
        if watch.changed():
            try:
                current = _context(certificate, key, authority)
            except SecretError as error:
                logger.warning("keeps its earlier certificate for clients: %s", error)
            else:
                logger.info("uses the renewed certificate %s for clients", certificate)
        connection.context = current

    first.sni_callback = choose
    return first


def _context(certificate: Path, key: Path | None, authority: Path | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        context.load_cert_chain(certificate, key, password="")
        if authority:
            context.load_verify_locations(authority)
            context.verify_mode = ssl.CERT_REQUIRED
            # A resumed session would outlive the authority that admitted it.
            context.options |= ssl.OP_NO_TICKET
            context.num_tickets = 0
    except OSError as error:
        files = ", ".join(str(path) for path in (certificate, key, authority) if path)
        advice = "give PEM files, the key unencrypted"
        raise SecretError(f"cannot use {files} for TLS: {error.strerror}; {advice}") from None
    return context
