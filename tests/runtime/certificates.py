"""Certificates of one authority, as files."""

from pathlib import Path

import trustme

from causalcast import Tls


class Files:
    """Certificates of one authority, as files."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.mkdir(exist_ok=True)
        self.authority = trustme.CA()
        self.authority.cert_pem.write_to_path(str(folder / "ca.pem"))

    def tls(self, name: str, *, common: bool = False) -> Tls:
        """The certificate of `name`, by its common name or a DNS name."""
        issued = (
            self.authority.issue_cert("elsewhere.example", common_name=name)
            if common
            else self.authority.issue_cert(name)
        )
        issued.private_key_pem.write_to_path(str(self.folder / f"{name}.key"))
        with (self.folder / f"{name}.pem").open("wb") as file:
            for blob in issued.cert_chain_pems:
                file.write(blob.bytes())
        return Tls(self.folder / f"{name}.pem", self.folder / f"{name}.key", self.folder / "ca.pem")
