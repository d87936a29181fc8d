"""This module lets the batches of a place travel through any site, although only its holders can read them.

A holder that has the header of a batch without the batch can apply nothing that follows, since order is causal. So the
header of a place that is not strict carries the batch, sealed for the other holders. Whoever passes a header on then
passes the batch on too, and no holder waits.

Each listed site has a private key in a row that no joiner gets, and tells its public key in its probes. A batch is sent
to its holders alone, as that of a strict place is, while one of them has told no key. A holder that cannot open a batch
asks the others for it.

Applying the other places while a payload is missing, as PRACTI does, would need a second kind of stability: the
holder's next message acknowledges the header, so the others would drop the payload and end its epoch. With the batch
in the header, no rule of order or stability changes. The price is the traffic of full replication. Each site has its
own key pair, so a change of holders hands over no secret, and a missing key only brings the delay back.
"""

import secrets
from functools import partial
from typing import Final

import msgspec

from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.engine.group.sites import SiteGroup
from causalcast.store.engine.places.ciphers import KEY_BYTES, Opener, Sealer
from causalcast.store.engine.places.table import PlaceTable

PRIVATE_KEY_ROW: Final = "!private-key"
_PUBLIC_KEYS_ROW: Final = "!public-keys"


class Sealing:
    """The cryptographic keys of one site, and the public keys that it knows of the others."""

    def __init__(self, replica: SiteReplica, sites: SiteGroup, name: str) -> None:
        self._replica = replica
        self._sites = sites
        self._name = name
        rows = replica.own_rows
        self._opener = Opener(rows[PRIVATE_KEY_ROW]) if PRIVATE_KEY_ROW in rows else None
        self._public_keys: dict[str, bytes] = {}
        """The public keys of the other sites, by identity."""
        if _PUBLIC_KEYS_ROW in rows:
            self._public_keys = msgspec.msgpack.decode(rows[_PUBLIC_KEYS_ROW], type=dict[str, bytes])
        self._sealers: dict[tuple[str, ...], Sealer | None] = {}
        """A sealer for the holders of each place that is not strict; `None` before their first batch."""

    @property
    def public_key(self) -> bytes:
        """This site's public key; empty if the site has never been listed for a place."""
        return self._opener.public_key if self._opener else b""

    def arrange(self, table: PlaceTable) -> None:
        """Follow a new table. Patterns with the same holders share batches, so one strict pattern decides for all."""
        strict = {each.holders for each in table.places if each.strict}
        self._sealers = {each.holders: None for each in table.places if each.holders not in strict}
        if self._opener is None and any(self._name in each.sites for each in table.places):
            private_key = secrets.token_bytes(KEY_BYTES)
            self._replica.store_later(PRIVATE_KEY_ROW, lambda: private_key)
            self._opener = Opener(private_key)

    def hear(self, identity: str, public_key: bytes) -> None:
        """Record the public key in another site's probe."""
        if len(public_key) == KEY_BYTES and self._public_keys.get(identity) != public_key:
            members = self._sites.others()
            self._public_keys = {each: key for each, key in self._public_keys.items() if each in members}
            self._public_keys[identity] = public_key
            self._replica.store_later(_PUBLIC_KEYS_ROW, partial(msgspec.msgpack.encode, self._public_keys))

    def seal(self, batch: bytes, holders: tuple[str, ...]) -> bytes:
        """Return a batch as all sites may get it; empty if it must go to its holders alone."""
        if holders not in self._sealers:
            return b""
        others = self._sites.others()
        public_keys = [self._public_keys.get(each, b"") for each in holders if each in others]
        if not (public_keys and all(public_keys)):
            return b""
        sealer = self._sealers[holders]
        if sealer is None or sealer.public_keys != public_keys or not sealer.seals_left:
            sealer = Sealer(public_keys)
            self._sealers[holders] = sealer
        return sealer.seal(batch)

    def open(self, sealed: bytes) -> bytes | None:
        """Return a batch that another holder has sealed; `None` if this site cannot read it."""
        return self._opener.open(sealed) if self._opener else None
