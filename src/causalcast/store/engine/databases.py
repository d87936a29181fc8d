"""The numbered databases of one site."""

from collections.abc import Callable
from typing import Final

from causalcast.store.data.database import Database
from causalcast.store.data.keys.keyspace import MOVING_VALUES
from causalcast.store.data.operations import Name, database_of
from causalcast.store.data.replication.replica import SiteReplica

BASE_MEMORY: Final = 1024
"""The bytes that a site without keys counts as used."""


class Databases(list[Database]):
    """The databases by number: first those of clients, then the two hidden ones for libraries and large moves."""

    def __init__(self, replica: SiteReplica, notify: Callable[[int, str, str, bytes], None]) -> None:
        super().__init__(Database(replica, number, notify) for number in range(MOVING_VALUES + 1))
        self._keyspace = replica.keyspace

    def of(self, name: Name) -> Database:
        """Return the database that contains the key of this name."""
        return self[database_of(name)]

    def stats_fields(self) -> dict[str, int]:
        """Return for INFO how many keys and fields this site has removed because they had expired."""
        return {
            "expired_keys": sum(db.expired for db in self),
            "expired_subkeys": sum(db.expired_fields for db in self),
        }

    def reset_stats(self) -> None:
        """Set the counts of expired keys and fields to 0."""
        for db in self:
            db.expired = 0
            db.expired_fields = 0

    @property
    def used_memory(self) -> int:
        """The estimate that `maxmemory` bounds."""
        return BASE_MEMORY + self._keyspace.size
