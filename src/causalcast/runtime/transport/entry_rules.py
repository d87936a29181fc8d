"""Who may connect to a member, apart from what its secret and its certificates decide.

* Without a secret or TLS, a member listens only on loopback. On Linux it then talks only to processes of its own user
  and of root, and a worker also to those who may write in its directory. The secret `none` lifts both rules.
* Workers that list no other machine refuse the workers of another directory on their machine. Two applications that
  were given one port would otherwise merge.
"""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from causalcast.runtime.transport.address import is_loopback
from causalcast.runtime.transport.frames import EARLY, REFUSED, LinkError
from causalcast.runtime.transport.local_users import is_trusted, owner_of_socket
from causalcast.support.secret_files import SecretError

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Sequence

    from causalcast.runtime.transport.address import Address
    from causalcast.runtime.transport.channel import Channel


class WorkerDirectory(NamedTuple):
    """The real path of a worker's directory, and what the worker states in `Hello.directory`."""

    path: Path
    digest: bytes
    checks_contacts: bool = False
    """Whether the worker has a `ContactCheck`. Its RPCs are then exempt, so that the check can fail its start."""

    @classmethod
    def of(cls, directory: str | os.PathLike[str], *, has_join: bool, checks_contacts: bool = False) -> WorkerDirectory:
        """Resolve a directory. A worker that `has_join` expects workers of other directories."""
        path = os.path.realpath(directory)
        digest = b"" if has_join else hashlib.sha256(os.fsencode(path)).digest()[:8]
        return cls(Path(path), digest, checks_contacts)


class EntryRules:
    """The rules of one endpoint."""

    def __init__(self) -> None:
        self.directory: WorkerDirectory | None = None
        """Set for a worker, before its endpoint starts."""
        self._checks_users = False

    def begin_unguarded(self, address: Address, sockets: Sequence[Any]) -> None:
        """Take the listening sockets of a member without a secret or TLS. Raises `SecretError` beyond loopback."""
        if not all(is_loopback(each.getsockname()[0]) for each in sockets):
            raise SecretError(
                f"anyone who reaches {address} could join, and would have all data: give all members the same secret "
                "(--secret-file, secret_file= or secret=; `openssl rand -hex 32` makes one) or TLS. "
                "The secret `none` admits everybody, as during the upgrade of an open group"
            )
        self._checks_users = hasattr(sockets[0], "fileno")  # a simulated machine has no users

    def probe(self, listening: Any) -> None:
        """Find out whether the system tells the owners of sockets, by asking for that of one which listens."""
        self._checks_users = self._checks_users and owner_of_socket(listening.getsockname()) is not None

    def apply(self, channel: Channel, transport: asyncio.BaseTransport, *, dials: bool) -> None:
        """Tell a new connection's channel whom to refuse."""
        if self.directory is None and not self._checks_users:
            return
        if transport.get_extra_info("socket") is None:  # a trusted member relays it
            return
        here, there = transport.get_extra_info("sockname"), transport.get_extra_info("peername")
        if not (here and there):
            channel.refusal = LinkError("the connection has ended", EARLY)
            return
        if self.directory is not None and (here[0] == there[0] or is_loopback(there[0])):
            channel.directory = self.directory.digest
            channel.exempts_rpcs = dials and self.directory.checks_contacts
        # A member on loopback may dial a group on another machine, which admits it by the secret `none`.
        if self._checks_users and (not dials or is_loopback(there[0])):
            channel.refusal = self._refusal_of_user(here, there, dials=dials)

    def _refusal_of_user(self, here: tuple[Any, ...], there: tuple[Any, ...], *, dials: bool) -> LinkError | None:
        user = owner_of_socket(there, here)
        if user is None and dials:  # the listener has not accepted the connection yet
            user = owner_of_socket(there)
        if user is None:
            return LinkError("the peer has closed the connection, or is not a process of this machine", EARLY)
        if is_trusted(user, self.directory and self.directory.path):
            return None
        advice = "run both processes as one user, or give both the same secret"
        return LinkError(f"a member of the user {os.geteuid()} does not trust the user {user}: {advice}", REFUSED)
