"""`MqttAccess` decides who may connect, and as which user, by a password file, an ACL file and client certificates."""

from __future__ import annotations

import asyncio
import hmac
import logging
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from causalcast import SecretError
from causalcast.mqtt.auth.acl import TopicAcl
from causalcast.mqtt.auth.edited_file import EditedFile
from causalcast.mqtt.auth.passwords import extend_passwords, parse_passwords
from causalcast.mqtt.packets import PacketError, Reason

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from causalcast.mqtt.auth.passwords import PasswordHash, Passwords
    from causalcast.mqtt.settings import MqttPort

logger = logging.getLogger("causalcast")

HASH_THREADS: Final = 2
"""The threads that hash for logins. One more checks connected clients after an edit, so neither waits for the other."""
QUEUED_HASHES: Final = 256
"""The most hashes that are handed to threads. A thread's queue would keep those of clients that have given up."""


@dataclass(slots=True)
class MqttLogin:
    """What a client has shown. It is kept while the client is connected, to tell a new salt from a new password."""

    user: str | None
    password: bytes | None = field(repr=False)
    common_name: str | None
    """That of its verified certificate, if it has one."""
    matched: PasswordHash | None = None
    """The hash that its password was last found to have."""


class MqttAccess:
    """The passwords and the ACL of a node. While a file is damaged, connected clients keep their rights."""

    def __init__(
        self, password_file: Path | None = None, acl_file: Path | None = None, *, allow_anonymous: bool = False
    ) -> None:
        """Raises `SecretError`."""
        self._password_file: EditedFile[Passwords] | None = None
        self._acl_file: EditedFile[TopicAcl] | None = None
        if password_file is not None:
            self._password_file = EditedFile(password_file, parse_passwords, extend_passwords, is_secret=True)
        if acl_file is not None:
            self._acl_file = EditedFile(acl_file, lambda data, _: TopicAcl(data), TopicAcl.extended, is_secret=False)
        self._files = [each for each in (self._password_file, self._acl_file) if each is not None]
        self._allows_anonymous = allow_anonymous
        self._has_certificates = False
        self._reading = asyncio.Lock()
        self._refreshes = 0
        self._login_threads = ThreadPoolExecutor(HASH_THREADS, "causalcast passwords")
        self._login_places = asyncio.Semaphore(QUEUED_HASHES)
        self._edit_thread = ThreadPoolExecutor(1, "causalcast new passwords")

    def guard(self, ports: Sequence[MqttPort]) -> None:
        """Learn the node's listeners, and warn of what its administrator will hardly have meant."""
        self._has_certificates = any(port.demands_certificates for port in ports)
        passwords = self.passwords
        if passwords == {}:
            logger.warning("MQTT: the password file has only comments, so it admits nobody: run mosquitto_passwd")
        if isinstance(passwords, bytes) and passwords.startswith(b"#"):
            logger.warning(
                "MQTT: the one word in the password file is everybody's password, even if meant as a comment"
            )
        for port in ports:
            if self.acl is not None and not (isinstance(passwords, dict) or port.demands_certificates):
                advice = "give a file of mosquitto_passwd too, or demand client certificates there"
                logger.warning("MQTT: at port %d a client can claim any user of the ACL: %s", port.port, advice)

    # ------------------------------------------------------------------ the files

    @property
    def passwords(self) -> Passwords | None:
        """The passwords in force. An edit makes a new object."""
        return None if self._password_file is None else self._password_file.content

    @property
    def acl(self) -> TopicAcl | None:
        """The ACL in force. An edit makes a new object."""
        return None if self._acl_file is None else self._acl_file.content

    @property
    def _files_name_users(self) -> bool:
        return self.acl is not None or isinstance(self.passwords, dict)

    def reload(self) -> None:
        """Have the next `refresh` take both files as complete."""
        for file in self._files:
            file.reload()

    def is_outdated(self) -> bool:
        """Return whether a login must wait for `refresh`."""
        return self._reading.locked() or any(file.is_due() for file in self._files)

    async def refresh(self) -> None:
        """Take up the edits that were made before this call. However many call it, each waits for two reads at most."""
        begun = self._refreshes
        async with self._reading:
            if self._refreshes > begun:
                return
            self._refreshes += 1
            for file in self._files:
                try:
                    await file.refresh()
                except SecretError as error:
                    outcome = "admits no further client" if self._files_name_users else "keeps its earlier password"
                    logger.warning("MQTT: %s: %s", outcome, error)

    # ------------------------------------------------------------------ logins

    def hashes_of(self, login: MqttLogin) -> tuple[PasswordHash, ...]:
        """Return the hashes that are in force for the user that a client has named."""
        passwords = self.passwords
        return passwords.get(login.user or "", ()) if isinstance(passwords, dict) else ()

    def needs_hash(self, login: MqttLogin) -> bool:
        """Return whether `verify` has work to do."""
        return isinstance(self.passwords, dict) and bool(login.password) and login.matched not in self.hashes_of(login)

    async def verify(self, login: MqttLogin) -> None:
        """Bring `login.matched` up to date with the passwords that are in force when this returns."""
        loop = asyncio.get_running_loop()
        is_connected = login.matched is not None
        tried = None
        while self.needs_hash(login) and tried != self.hashes_of(login):
            if is_connected:
                tried, login.matched = await loop.run_in_executor(self._edit_thread, self._match, login)
            else:
                async with self._login_places:
                    tried, login.matched = await loop.run_in_executor(self._login_threads, self._match, login)

    def _match(self, login: MqttLogin) -> tuple[tuple[PasswordHash, ...], PasswordHash | None]:
        """Return the user's hashes, and the one that fits. They are looked up only now, after the wait for a thread."""
        password = login.password or b""
        hashes = self.hashes_of(login)
        passwords = self.passwords
        if not hashes and isinstance(passwords, dict) and passwords:
            # An unknown user takes as long as a known one, so that the time reveals no names.
            next(iter(passwords.values()))[0].matches(password)
        return hashes, next((each for each in hashes if each.matches(password)), None)

    def user_of(self, login: MqttLogin) -> str | None:
        """Return the client's user, as `MqttSession.user` has it. Raises `PacketError` if it may not connect.

        A user's own password establishes the user. Otherwise a certificate does, whatever name the client has given.
        """
        passwords = self.passwords
        if self._files_name_users and any(file.is_damaged for file in self._files):
            raise PacketError(Reason.UNAVAILABLE, "the password file or the ACL file is damaged; see the node's log")
        if isinstance(passwords, bytes) and not hmac.compare_digest(passwords, login.password or b""):
            raise PacketError(Reason.BAD_PASSWORD, "the password is wrong")
        if login.matched is not None:
            return login.user
        if isinstance(passwords, dict) and not (login.user is None and self._allows_anonymous):
            raise PacketError(Reason.NOT_AUTHORIZED, f"the user {(login.user or '')[:80]!r} or its password is wrong")
        # Beside passwords and without an ACL a name gives no rights, so anonymous clients stay with their sessions.
        if login.common_name is not None and (self.acl is not None or not isinstance(passwords, dict)):
            return login.common_name
        if self._files_name_users:
            return login.user or ""
        return "" if self._has_certificates else None
