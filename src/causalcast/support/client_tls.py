"""The TLS context of a port for Redis or MQTT clients.

The commands that open such a port make it. Each new connection uses the current certificate files, so a renewal needs
no restart.
"""

import logging
import ssl
from pathlib import Path
from typing import Any, override

from causalcast.support.secret_files import SecretError, Watch

logger = logging.getLogger("causalcast")


class _RenewingContext(ssl.SSLContext):
    """A context that gives each connection to the context of the latest usable files.

    A server keeps the context with which it was started, and asyncio, uvloop and the MQTT broker all call its
    `wrap_bio`. A switch of contexts during the handshake would not do: OpenSSL looks up the sessions of TLS 1.2 in the
    first context, so a client could resume one that a replaced authority had admitted.
    """

    def follow(self, certificate: Path, key: Path | None, authority: Path | None) -> None:
        """Load the files, and watch them. Raises `SecretError`."""
        self._files = (certificate, key, authority)
        self._watch = Watch(*filter(None, self._files))
        self._current = _context(*self._files)
        self.verify_mode = self._current.verify_mode

    @override
    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        if self._watch.changed():
            try:
                self._current = _context(*self._files)
            except SecretError as error:
                logger.warning("keeps its earlier certificate for clients: %s", error)
            else:
                logger.info("uses the renewed certificate %s for clients", self._files[0])
        return self._current.wrap_bio(*arguments, **options)


def renewing_context(certificate: Path, key: Path | None, authority: Path | None) -> ssl.SSLContext:
    """Return a context for an event loop's server. Each connection uses the files as they are when it begins.

    Raises `SecretError`. Changed files that cannot be used leave the earlier ones in force.
    """
    context = _RenewingContext(ssl.PROTOCOL_TLS_SERVER)
    context.follow(certificate, key, authority)
    return context


def _context(certificate: Path, key: Path | None, authority: Path | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        context.load_cert_chain(certificate, key, password="")
        if authority:
            context.load_verify_locations(authority)
            context.verify_mode = ssl.CERT_REQUIRED
            # A ticket would let a client in without a new check of its certificate, which may have expired.
            context.options |= ssl.OP_NO_TICKET
            context.num_tickets = 0
    except OSError as error:
        files = ", ".join(str(path) for path in (certificate, key, authority) if path)
        advice = "give PEM files, the key unencrypted"
        raise SecretError(f"cannot use {files} for TLS: {error.strerror}; {advice}") from None
    return context
