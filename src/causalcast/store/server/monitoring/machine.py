"""This module reports what runs out on a site's machine: the space on its disk, and the life of its certificates."""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path

from causalcast.support.certificates import CertificateFiles, CertificateWatch


class MachineFigures:
    """The fields of INFO about the machine. `folder` has the journal; a site without one reports no disk."""

    def __init__(self, folder: Path | None, certificates: Sequence[CertificateFiles]) -> None:
        self._folder = folder
        self._certificates = CertificateWatch(certificates)

    def causal_fields(self) -> dict[str, int]:
        """Return the figures for the section `causal` of INFO. Certificates are read again only when they change."""
        expiry = self._certificates.check()
        fields = {
            "disk_bytes": 0,
            "disk_free_bytes": 0,
            "certificate_expires_at": expiry.expires_at,
            "certificate_due": int(bool(expiry.warning)),
        }
        if self._folder is not None:
            with contextlib.suppress(OSError):
                disk = os.statvfs(self._folder)
                fields["disk_bytes"] = disk.f_blocks * disk.f_frsize
                fields["disk_free_bytes"] = disk.f_bavail * disk.f_frsize
        return fields
