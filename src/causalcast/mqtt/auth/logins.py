"""`MqttLogins` leads each client from its CONNECT to its session, and disconnects it when its password is revoked.

To detect a changed password, the node keeps the passwords of connected clients in memory.
"""

import asyncio
import time
from collections.abc import Callable

from causalcast.mqtt.auth.access import MqttAccess, MqttLogin
from causalcast.mqtt.broker import MqttBroker
from causalcast.mqtt.connection import VERIFYING, MqttConnection
from causalcast.mqtt.limits import TAKEOVER_S
from causalcast.mqtt.packets import ConnectRequest, PacketError, Reason
from causalcast.support.waiting import poll_until


class MqttLogins:
    """The logins of one node. Hashes are computed in the order of arrival, and not for clients that have given up."""

    def __init__(
        self,
        access: MqttAccess,
        broker: MqttBroker,
        accept: Callable[[MqttConnection, ConnectRequest, str | None], None],
    ) -> None:
        """`accept` is called for each client that may connect, with its user. It may raise `PacketError`."""
        self._access = access
        self._broker = broker
        self._accept = accept
        self._pending: dict[MqttConnection, asyncio.Task[None]] = {}
        self._verified: dict[MqttConnection, MqttLogin] = {}
        """The connected clients that a password has admitted."""
        self._passwords = access.passwords
        self._complete_passwords = access.complete_passwords
        self._has_new_passwords = asyncio.Event()

    def admit(self, connection: MqttConnection, request: ConnectRequest) -> None:
        """Accept the client or raise `PacketError`, or leave the decision to a task [3.1.4-2]."""
        access = self._access
        common_name = connection.transport.get_extra_info("common_name")
        if connection.login == "certificate":  # as on Mosquitto, a name and a password are ignored then
            login = MqttLogin(None, None, common_name, connection.login)
        else:
            login = MqttLogin(request.user, request.password, common_name, connection.login)
        if access.needs_hash(login) or access.is_outdated() or self._would_cut_short(login, request):
            self._pending[connection] = asyncio.create_task(self._admit_later(connection, request, login))
        else:
            self._admit(connection, request, login)

    def _admit(self, connection: MqttConnection, request: ConnectRequest, login: MqttLogin) -> None:
        self._accept(connection, request, self._access.user_of(login))
        if self._access.rests_on_password(login):
            self._verified[connection] = login

    async def _admit_later(self, connection: MqttConnection, request: ConnectRequest, login: MqttLogin) -> None:
        access = self._access
        if access.is_outdated():
            await asyncio.shield(self.refresh())  # other logins rely on this read
        await access.verify(login)
        try:
            await poll_until(lambda: not self._would_cut_short(login, request), deadline=time.monotonic() + TAKEOVER_S)
            await access.verify(login)  # which does nothing, unless the password file has changed meanwhile
            if connection.state is VERIFYING:
                self._admit(connection, request, login)
        except PacketError as error:
            connection.fail(error)
        self._pending.pop(connection, None)
        connection.go_on()

    def _would_cut_short(self, login: MqttLogin, request: ConnectRequest) -> bool:
        """Return whether the client's former connection still has packets to handle. Raises `PacketError`."""
        former = self._broker.sessions.find(self._access.user_of(login), request.client)
        return former is not None and former.client is not None and former.client.has_waiting_input

    def forget(self, connection: MqttConnection) -> None:
        """Forget a connection that has ended, and its password."""
        self._verified.pop(connection, None)
        if (task := self._pending.pop(connection, None)) is not None:
            task.cancel()

    async def refresh(self) -> None:
        """Take up the edits of both files, and disconnect the clients of a removed user or a replaced password."""
        access = self._access
        await access.refresh()
        if not access.open_claims():  # a connected client may have claimed a user of the new rules
            self._broker.enforce(access.acl)
        if self._passwords is access.passwords and self._complete_passwords is access.complete_passwords:
            return
        self._passwords = access.passwords
        self._complete_passwords = access.complete_passwords
        self._has_new_passwords.set()
        for connection, login in [*self._verified.items()]:
            if access.is_withdrawn(login):
                self._revoke(connection)

    async def follow_passwords(self) -> None:
        """Until cancelled, check the passwords of connected clients against new hashes. They are served meanwhile."""
        while True:
            await self._has_new_passwords.wait()
            self._has_new_passwords.clear()
            for connection, login in [*self._verified.items()]:
                if connection in self._verified and login.matched is not None:
                    await self._access.verify(login)
                    if login.matched is None:
                        self._revoke(connection)

    def _revoke(self, connection: MqttConnection) -> None:
        self.forget(connection)
        connection.fail(PacketError(Reason.NOT_AUTHORIZED, "its password is no longer valid"))
