"""`SessionTable` finds a node's sessions by user and client id, and knows which clients have been absent longest."""

from collections.abc import Iterator
from itertools import takewhile

from causalcast.mqtt.sessions import MqttSession


class SessionTable:
    """All sessions of a node. Each user has its own client ids, so no user can take, end or reserve another's session.

    A session's `user` must not change while it is in the table.
    """

    def __init__(self) -> None:
        self.absent: dict[MqttSession, None] = {}
        """The sessions whose clients have left, in the order in which they left."""
        self._by_name: dict[str, dict[str | None, MqttSession]] = {}
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[MqttSession]:
        return (session for owners in self._by_name.values() for session in owners.values())

    def __contains__(self, session: MqttSession) -> bool:
        return self.find(session.user, session.name) is session

    def find(self, user: str | None, name: str) -> MqttSession | None:
        """Return the session that `user` has under a client id.

        The user is `None` at a node that knows no users, and `None` matches every user. So devices keep their sessions
        when the administrator introduces users, or abolishes them.
        """
        owners = self._by_name.get(name, {})
        session = owners.get(user) or owners.get(None)
        if session is None and user is None:
            return next(reversed(owners.values()), None)
        return session

    def before(self, session: MqttSession) -> Iterator[MqttSession]:
        """Return the sessions of other users with the same client id that were added before `session`."""
        return takewhile(lambda each: each is not session, self._by_name.get(session.name, {}).values())

    def add(self, session: MqttSession) -> None:
        """Add a session whose user has no other with that client id."""
        self._by_name.setdefault(session.name, {})[session.user] = session
        self._count += 1

    def remove(self, session: MqttSession) -> None:
        """Remove a session that was added."""
        owners = self._by_name[session.name]
        del owners[session.user]
        if not owners:
            del self._by_name[session.name]
        self.absent.pop(session, None)
        self._count -= 1
