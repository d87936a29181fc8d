"""Sentinel's discovery commands. Those that take the name of a master accept any.

`SENTINEL SENTINELS` lists the other connected sites, so a client may move to one that it was not given. There are no
replicas, so redis-py's `slave_for` reads at the master. A fit site publishes `+sdown` when another is lost, and
`+switch-master` when the site that it names changes. Both reach only its own subscribers.
"""

from typing import Final

from causalcast.store.engine.client import Client
from causalcast.store.resp import Arguments, Reply
from causalcast.store.table import NO_KEYS, command

_FLAGS: Final = "noscript no_multi @connection"


@command("sentinel|get-master-addr-by-name", 3, _FLAGS, NO_KEYS)
def _address(client: Client, args: Arguments) -> Reply:
    return client.engine.sentinel.address(client, args[2])


@command("sentinel|master", 3, _FLAGS, NO_KEYS)
def _master(client: Client, args: Arguments) -> Reply:
    return client.engine.sentinel.master(client, args[2])


@command("sentinel|masters", 2, _FLAGS, NO_KEYS)
def _masters(client: Client, _args: Arguments) -> Reply:
    return client.engine.sentinel.masters(client)


@command("sentinel|sentinels", 3, _FLAGS, NO_KEYS)
def _sentinels(client: Client, _args: Arguments) -> Reply:
    return client.engine.sentinel.others(client)


@command("sentinel|replicas", 3, _FLAGS, NO_KEYS)
@command("sentinel|slaves", 3, _FLAGS, NO_KEYS)
def _replicas(_client: Client, _args: Arguments) -> Reply:
    """There are none, so a client reads where it writes, and sees its own writes."""
    return []
