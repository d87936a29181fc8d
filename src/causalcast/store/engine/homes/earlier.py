"""This module reads the row of home tables that releases up to 0.2.0 stored. `directory` calls it when a site loads."""

from causalcast.store.data.operations import Table
from causalcast.store.engine.homes.changes import CHANGING, PendingTable, StoredTables, TableHistory
from causalcast.store.engine.homes.patterns import FREE


def implied_history(stored: StoredTables) -> TableHistory:
    """Return the history of a row that has none. During a change, its base closes the patterns of all versions."""
    assert stored.table is not None
    if stored.in_force == stored.table.version:
        return TableHistory(stored.table, [], stored.table.version)
    closed = [(pattern, FREE if pattern in stored.still_free else CHANGING) for pattern in stored.closed]
    return TableHistory(Table(stored.in_force, closed, [], ""), [PendingTable(stored.table)], stored.table.version)
