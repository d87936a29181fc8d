"""When a member's certificates expire.

Open connections outlive a certificate, so without this check an expiry would show only at the next restart. The module
`ssl` cannot read the dates of a certificate's file, and `cryptography` is too large to install with every member. So
the four fields that are needed are read here (RFC 5280, section 4.1). No decision about trust rests on them.
"""

import asyncio
import base64
import re
import time
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

from causalcast.support.secret_files import Watch

RENEWAL_S: Final = 14 * 86_400
RENEWAL_SHARE: Final = 0.2
"""A certificate is due once less than `RENEWAL_S` and less than this share of its life is left.

Tools that renew certificates by themselves usually do so when a third is left, also of a life of one day.
"""
CHECK_S: Final = 60.0
"""How often a member looks whether it has to log a warning."""

_PEM: Final = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]*)-----END")
_VERSION_TAG: Final = b"\xa0"


class CertificateFiles(NamedTuple):
    """A member's own certificate with its chain, and the file of the authorities that may have signed it."""

    chain: Path
    authority: Path | None = None


class CertificateExpiry(NamedTuple):
    """The result of a check."""

    expires_at: int
    """When the first certificate expires, in seconds since 1970. It is 0 if there is none."""
    warning: str
    """Names the most urgent certificate that is due. It is empty if none is."""


class _Certificate(NamedTuple):
    """They sort by their end."""

    expires_at: int
    due_at: float
    file: Path
    issuer: bytes
    subject: bytes


class CertificateWatch:
    """Follows the files of some certificates. A check costs a `stat` for each file, and reads only changed ones."""

    def __init__(self, files: Iterable[CertificateFiles] = ()) -> None:
        self._watches: dict[CertificateFiles, Watch] = {}
        self._chains: dict[CertificateFiles, list[_Certificate]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._warned = ""
        for each in files:
            self.add(each)

    def add(self, files: CertificateFiles) -> None:
        """Follow these files too."""
        self._watches[files] = Watch(*filter(None, files))
        self._chains[files] = _chain_in(files)

    def check(self) -> CertificateExpiry:
        """Return the present state. Like a member's connections, it ignores a new file that cannot be read."""
        for files, watch in self._watches.items():
            if watch.changed():
                self._chains[files] = _chain_in(files) or self._chains[files]
        certificates = sorted(each for chain in self._chains.values() for each in chain)
        if not certificates:
            return CertificateExpiry(0, "")
        now = time.time()
        warnings = (_warning(each, now) for each in certificates if each.due_at <= now)
        return CertificateExpiry(certificates[0].expires_at, next(warnings, ""))

    def keep_checking(self, warn: Callable[[str], None]) -> None:
        """Until `stop`, call `warn` once when a certificate becomes due, and once when it has expired."""
        if not self._watches:
            return
        warning = self.check().warning
        if warning and warning != self._warned:
            warn(warning)
        self._warned = warning
        self._timer = asyncio.get_running_loop().call_later(CHECK_S, self.keep_checking, warn)

    def stop(self) -> None:
        """End `keep_checking`."""
        if self._timer is not None:
            self._timer.cancel()


def _warning(certificate: _Certificate, now: float) -> str:
    end = f"{datetime.fromtimestamp(certificate.expires_at, UTC):%Y-%m-%d %H:%M} UTC"
    if certificate.expires_at < now:
        return f"a certificate in {certificate.file} expired at {end}, so new connections fail: replace it"
    return f"a certificate in {certificate.file} expires at {end}: replace it before then"


def _chain_in(files: CertificateFiles) -> list[_Certificate]:
    """Return a chain's certificates, and that of the authority which has signed it; none if it is unreadable.

    The authority's file may have others too, or an old and a new certificate of one authority. The longest life counts.
    """
    chain = _read(files.chain)
    if not chain or files.authority is None:
        return chain
    signers = sorted(each for each in _read(files.authority) if each.subject == chain[-1].issuer)
    return chain + signers[-1:]


def _read(file: Path) -> list[_Certificate]:
    try:
        if not file.is_file():  # a pipe can be read only once
            return []
        return [_parsed(base64.b64decode(block), file) for block in _PEM.findall(file.read_bytes())]
    except OSError, ValueError:
        return []


def _parsed(der: bytes, file: Path) -> _Certificate:
    """Return the fields of one certificate. Raises `ValueError`."""
    certificate, *_ = _values(der)
    signed, *_ = _values(certificate)
    fields = list(_values(signed))
    if signed.startswith(_VERSION_TAG):  # version 1 leaves its number out
        del fields[0]
    _serial, _algorithm, issuer, validity, subject, *_ = fields
    start, end = map(_seconds, _values(validity))
    return _Certificate(end, end - min(RENEWAL_S, RENEWAL_SHARE * (end - start)), file, issuer, subject)


def _values(der: bytes) -> Iterator[bytes]:
    """Yield the contents of consecutive DER elements, each of which is a tag, a length and the content."""
    while der:
        _tag, length = der[:2]
        start = 2
        if length & 0x80:  # the other bits count the bytes of the length
            start += length & 0x7F
            length = int.from_bytes(der[2:start])
        yield der[start : start + length]
        der = der[start + length :]


def _seconds(value: bytes) -> int:
    """Return a certificate's time in seconds since 1970. A year of two digits lies between 1950 and 2049."""
    text = value.decode()
    if len(text) == len("YYMMDDHHMMSSZ"):
        text = ("19" if text >= "50" else "20") + text
    return int(datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp())
