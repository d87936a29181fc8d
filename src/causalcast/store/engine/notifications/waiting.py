"""Clients that watch keys or are blocked on them."""

from collections import OrderedDict
from typing import TypeAlias

from causalcast.store.data.operations import Name, key_of
from causalcast.store.data.replication.replica import SiteReplica
from causalcast.store.data.types.stream_values import StreamValue
from causalcast.store.engine.client import Block, Client
from causalcast.store.engine.databases import Databases

_Wanted: TypeAlias = tuple[str, bytes | None]
"""The `kind` and the `group` of a `Block`."""
type _Queue = OrderedDict[Client, None]
"""Clients in the order of their arrival. A plain dict would be slow to find its first key after many removals."""


def _wanted_by(block: Block) -> _Wanted:
    return block.kind, block.group


class WaitingClients:
    """The clients that watch each key, and those that are blocked on it.

    The clients that compete for the same elements of a key form a *queue*: those that pop from a list, those that pop
    from a sorted set, and the consumers of one group. If the first of a queue gets nothing, neither would the others.
    So a write costs O(queues of its key + clients that it serves). The readers of XREAD do not compete, and all wake.

    Invariant: `Keyspace.interest` has exactly the names in the two tables. The key space lists a write in `touched`
    only for such a name, so other writes cost nothing here.
    """

    def __init__(self, replica: SiteReplica, databases: Databases) -> None:
        self._databases = databases
        self._keyspace = replica.keyspace
        self._watchers: dict[Name, dict[Client, None]] = {}
        self._blocked: dict[Name, dict[_Wanted, _Queue]] = {}
        self.claims: dict[Name, set[int]] = {}
        """By key, the IDs of the clients whose blocking pops are on their way to its home."""

    def _drop_interest(self, name: Name) -> None:
        if name not in self._watchers and name not in self._blocked:
            self._keyspace.interest.remove(name)

    def watch(self, client: Client, name: Name) -> None:
        """Begin to watch a key for a client, unless the client watches it already."""
        client.watched.setdefault(name, self._databases.of(name).phase(name))
        self._watchers.setdefault(name, {})[client] = None
        self._keyspace.interest.add(name)

    def unwatch(self, client: Client) -> bool:
        """End a client's watches. Returns whether every watched key was left alone and has not expired."""
        intact = not client.disturbed
        for name, phase in client.watched.items():
            intact &= self._databases.of(name).phase(name) == phase
            del self._watchers[name][client]
            if not self._watchers[name]:
                del self._watchers[name]
                self._drop_interest(name)
        client.watched = {}
        client.disturbed = False
        return intact

    def block(self, client: Client, block: Block) -> None:
        """Enter a client as blocked on the keys of `block`. One that blocks again keeps its positions in the queues."""
        wanted = _wanted_by(block)
        if client.block is not None and _wanted_by(client.block) != wanted:
            self.unblock(client)
        client.block = block
        for name in map(client.db.name, block.keys):
            queues = self._blocked.setdefault(name, {})
            queues.setdefault(wanted, OrderedDict())[client] = None
            self._keyspace.interest.add(name)

    def unblock(self, client: Client) -> None:
        """Forget that a client is blocked, if it is."""
        if client.block is None:
            return
        wanted = _wanted_by(client.block)
        for name in map(client.db.name, set(client.block.keys)):
            queues = self._blocked[name]
            del queues[wanted][client]
            if not queues[wanted]:
                del queues[wanted]
            if not queues:
                del self._blocked[name]
                self._drop_interest(name)
        client.block = None

    def awaited_by_others(self, client: Client, names: list[Name]) -> list[Name]:
        """Return those of some keys on which clients are blocked, but not this client."""
        own = set(map(client.db.name, client.block.keys)) if client.block else ()
        return [name for name in names if name in self._blocked and name not in own]

    def serve(self) -> None:
        """Mark the watchers of the keys that were written, and wake the clients that are blocked on these keys.

        A woken command may write more keys, which are served in the same call.
        """
        touched = self._keyspace.touched
        for name in touched:
            for client in self._watchers.get(name, ()):
                client.disturbed = True
            if name in self._blocked:
                self.wake(name)
        touched.clear()

    def wake(self, name: Name) -> None:
        """Run the blocked commands again that a key may serve. The caller is within a step of the `SiteWriter`."""
        db = self._databases.of(name)
        key = key_of(name)
        for (kind, group), queue in list(self._blocked.get(name, {}).items()):
            if kind == StreamValue.kind and group is None:
                for reader in list(queue):
                    if reader in queue:
                        reader.wake(key)
                continue
            while queue:
                found = db.kind(key)
                has_elements = found is not None and found.kind == kind
                if not has_elements and group is None:  # a consumer must also learn that its stream has gone
                    break
                first = next(iter(queue))
                first.wake(key)
                if first in queue:
                    break
