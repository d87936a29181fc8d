"""What the engine needs of the world around it: the group of sites, the journal and the files."""

from typing import Any, Protocol

from causalcast import LinkHealth
from causalcast.store.data.operations import Name
from causalcast.store.engine.client import Client
from causalcast.store.engine.places.claims import KeptCopyFiles
from causalcast.store.resp import Reply


class BackupService(Protocol):
    """What commands need of `server.recovery.backups`, which describes each method."""

    saved_s: int

    def file_name(self) -> str: ...
    def start(self, *, schedule: bool) -> str: ...
    async def save(self) -> str: ...
    async def send(self, client: Client) -> Reply: ...
    def report(self) -> dict[str, Any]: ...


class SiteGroup(Protocol):
    """What the engine needs of the group. `server.site.LocalSite` is the real one, and tests have simulated ones.

    Only the `SiteWriter` calls `read_clock`, `flush` and `soon`.
    """

    @property
    def backups(self) -> BackupService:
        """The backups of this site."""

    @property
    def kept_copies(self) -> KeptCopyFiles:
        """The files in which this site sets keys of places aside."""

    def others(self) -> list[str]:
        """Return the identities of the other sites."""

    def has_others(self) -> bool:
        """Return whether there is another site. This is quicker than `others`."""

    def connected(self) -> list[str]:
        """Return the identities of the other sites that can be reached."""

    def link(self, site: str) -> LinkHealth:
        """Return the health of the link to the site of that identity. Asking may send a probe."""

    def unsettled_bytes(self) -> int:
        """Return the estimate of the memory that is kept until writes are stable. `maxmemory` does not bound it."""

    def has_room(self) -> bool:
        """Return whether a batch can be sent now: neither the journal, the links nor the backlog are full."""

    def has_room_to_remove(self) -> bool:
        """Return whether a batch could be sent but for the bound of the backlog, which removals may pass."""

    def configure(self) -> None:
        """Take over changed settings."""

    def refusal(self) -> str:
        """Return the error for writes if room will not come by itself. While a site is only slow, it is empty."""

    def flush(self) -> None:
        """Send the open batch, and save the changed rows."""

    def soon(self) -> None:
        """Send the open batch at the end of this turn of the event loop."""

    def expedite(self) -> None:
        """Let the open batch, the earlier ones and the next call wait only for the disk, not for the pace of syncs."""

    def may_lose_writes(self) -> bool:
        """Return whether a write of this site is not known to be on its disk. Votes and probes are no writes."""

    def read_clock(self) -> None:
        """Set the replica's clock to the time of day."""

    def applied(self, names: list[Name], flushed: list[str]) -> None:
        """Record that an entry of a home has written these keys, later than the batch that carried the entry.

        `flushed` has the letters of the databases that the entry has emptied.
        """

    def placed(self) -> None:
        """Follow a change of the table of places."""

    async def begin_multicast(self) -> None:
        """Wait until batches can be sent to some sites only. Raises `UnsupportedByStackError`."""

    async def call(
        self, site: str, request: bytes, *, early: bool = False, bulk: bool = False, patient: bool = False
    ) -> bytes:
        """Return what `IncomingCalls.answer` replies at the site of that identity. Raises `CallError`.

        With `early`, neither the request nor the reply waits for its site's disk. With `bulk`, either may be large.
        With `patient`, the reply is not lost with its connection.
        """

    async def replicas(
        self, client: Client, holders: tuple[str, ...], wanted: int, timeout: float, *, on_disk: bool
    ) -> int:
        """Wait until so many other sites have the client's writes, in a journal if `on_disk`; returns how many do.

        This covers the writes that this site has run for these `holders`. Without holders, it covers the writes to
        keys without a place.
        """

    def is_stable(self, site: str, counter: int) -> bool:
        """Return whether all recipients are known to have a site's batches up to `counter`. This needs a place."""

    def disks(self) -> frozenset[str]:
        """Return the names of the sites that have a journal."""

    async def reaches_disk(self, timeout: float) -> bool:
        """Wait until this site's writes so far are on its disk, if it has a journal; returns whether they are."""

    async def arrival(self) -> None:
        """Wait for another site's next batch."""

    def differences(self) -> list[tuple[str, Name]]:
        """Return the keys that are known to differ after the same writes, each with the name of the other site."""

    def evict(self, name: str) -> str:
        """Begin to put another site out of the group; returns its identity, which `others` has until that is done."""

    async def confirm_move(self) -> str:
        """End the isolation of this site at a new address; returns the reply."""

    async def resync(self, client: Client, name: str) -> Reply:
        """Resynchronize from the site of that name, and answer the client before this incarnation ends."""

    def never_gets(self, origin: str, counter: int) -> bool:
        """Return whether this site provably has no batch of that dot, and none can come."""

    async def list_lost(self) -> Reply:
        """Return the reply to CAUSAL LOST LIST."""

    async def replay_lost(self, client: Client, *, unproven: bool) -> Reply:
        """Carry out CAUSAL LOST REPLAY, and return its reply."""

    def stop(self, *, leave: bool) -> None:
        """End this process. With `leave`, the site leaves the group for good."""

    def report(self) -> dict[str, Any]:
        """Return the section `causal` of INFO."""
