"""The options by which a command proves itself to a member's port."""

from pathlib import Path
from typing import Annotated

import typer

from causalcast.cli.common.errors import CommandError
from causalcast.runtime import Tls

SecretFile = Annotated[Path | None, typer.Option(metavar="FILE", help="The group's secret.")]
TlsCertificate = Annotated[
    Path | None, typer.Option(metavar="PEM", help="A certificate signed by the group's authority.")
]
TlsKey = Annotated[Path | None, typer.Option(metavar="PEM", help="The certificate's key.")]
TlsAuthority = Annotated[
    Path | None, typer.Option(metavar="PEM", help="The authority that signs members' certificates.")
]


def tls_from(certificate: Path | None, key: Path | None, authority: Path | None) -> Tls | None:
    """Return the files for TLS, if there are any. Raises `CommandError` if some are missing."""
    if certificate and key and authority:
        return Tls(certificate, key, authority)
    if certificate or key or authority:
        raise CommandError("TLS takes all three of --tls-certificate, --tls-key and --tls-authority", 2)
    return None
