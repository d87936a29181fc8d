"""The asyncio host: a member of a group on real TCP. `docs/runtime.md` tells how it works."""

from causalcast.runtime.address import InvalidAddressError
from causalcast.runtime.endpoint import LinkState
from causalcast.runtime.group import Group
from causalcast.runtime.identity import member_name
from causalcast.runtime.joining import JoinError
from causalcast.runtime.journal import Durability, JournalError
from causalcast.runtime.opening import open
from causalcast.runtime.state import State
from causalcast.runtime.status import Status
from causalcast.runtime.sync import SyncGroup
from causalcast.runtime.tls import Tls, TlsError
from causalcast.runtime.topic import Topic

__all__ = [
    "Durability",
    "Group",
    "InvalidAddressError",
    "JoinError",
    "JournalError",
    "LinkState",
    "State",
    "Status",
    "SyncGroup",
    "Tls",
    "TlsError",
    "Topic",
    "member_name",
    "open",
]
