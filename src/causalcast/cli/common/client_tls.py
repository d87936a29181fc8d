"""The options by which a server speaks TLS to its clients."""

import ssl
from pathlib import Path

from causalcast.cli.common.errors import CommandError
from causalcast.support.client_tls import renewing_context


def client_context(certificate: Path | None, key: Path | None, authority: Path | None) -> ssl.SSLContext | None:
    """Return the context for the `--client-tls` options, if there is one. Raises `CommandError`, `SecretError`."""
    if certificate is None:
        if key or authority:
            raise CommandError("TLS for clients needs --client-tls-certificate", 2)
        return None
    return renewing_context(certificate, key, authority)
