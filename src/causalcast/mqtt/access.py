"""`MqttAccess` decides who may connect, by a password file and an ACL file that are read again when they change."""

from __future__ import annotations

import asyncio
import hmac
import logging
import time
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final

from causalcast import SecretError
from causalcast.mqtt.acl import TopicAcl
from causalcast.mqtt.packets import PacketError, Reason
from causalcast.mqtt.passwords import PasswordHash, parse_passwords
from causalcast.secret_files import Watch, read_private

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from causalcast.mqtt.packets import ConnectRequest

logger = logging.getLogger("causalcast")

SETTLE_S: Final = 0.1
"""A changed file counts once it has been the same for so long, since programs empty a file before they write it."""
RETRY_S: Final = 10
"""A damaged file is read again after so long even without a change, since its disk may have been at fault."""
HASH_THREADS: Final = 2


class MqttAccess:
    """The passwords and the ACL of a node. While a file is damaged, connected clients keep their rights."""

    def __init__(
        self, password_file: Path | None = None, acl_file: Path | None = None, *, allow_anonymous: bool = False
    ) -> None:
        """Raises `SecretError`."""
        self._password_file = password_file
        self._acl_file = acl_file
        self._allows_anonymous = allow_anonymous
        self._watch = Watch(*filter(None, (password_file, acl_file)))
        self._is_stale = False
        self._is_damaged = False
        self._retry_at = 0.0
        self._reading = asyncio.Lock()
        self._threads = ThreadPoolExecutor(HASH_THREADS, "causalcast passwords")
        self._passwords: bytes | dict[str, PasswordHash] | None = None
        self.acl: TopicAcl | None = None
        self._passwords, self.acl = self._read()
        if acl_file is not None and not isinstance(self._passwords, dict):
            logger.warning("MQTT: a client can claim any user of %s: give a file of mosquitto_passwd too", acl_file)

    def _read(self) -> tuple[bytes | dict[str, PasswordHash] | None, TopicAcl | None]:
        passwords = self._passwords
        acl = self.acl
        try:
            # A pipe can be read only once.
            if (path := self._password_file) and (passwords is None or not path.is_fifo()):
                passwords = parse_passwords(read_private(path), had_users=isinstance(passwords, dict))
            if (path := self._acl_file) and (acl is None or not path.is_fifo()):
                acl = TopicAcl(read_private(path, is_secret=False))
        except SecretError:
            raise
        except (ValueError, OSError) as error:
            raise SecretError(f"{path}: {error}") from None
        return passwords, acl

    def _has_changed(self) -> bool:
        self._is_stale |= self._watch.changed() or (self._is_damaged and time.monotonic() > self._retry_at)
        return self._is_stale

    async def refresh(self, on_change: Callable[[set[str]], None]) -> None:
        """Read the files if they have changed, and call `on_change` with the users whose password holds no longer."""
        async with self._reading:
            if not self._has_changed():
                return
            await asyncio.sleep(SETTLE_S)
            before = self._passwords if isinstance(self._passwords, dict) else {}
            try:
                passwords, acl = await asyncio.to_thread(self._read)
            except SecretError as error:
                self._is_damaged = self._knows_users
                self._retry_at = time.monotonic() + RETRY_S
                outcome = "admits no further client" if self._is_damaged else "keeps its earlier password"
                logger.warning("MQTT: %s: %s", outcome, error)
            else:
                if self._watch.changed():
                    return
                self._passwords = passwords
                self.acl = acl
                self._is_damaged = False
                on_change({user for user, hashed in before.items() if self._hash_of(user) != hashed})
            self._is_stale = False

    @property
    def _knows_users(self) -> bool:
        return self.acl is not None or isinstance(self._passwords, dict)

    def _hash_of(self, user: str | None) -> PasswordHash | None:
        return self._passwords.get(user or "") if isinstance(self._passwords, dict) else None

    def is_slow(self) -> bool:
        """Return whether `refresh` and `verify` must come before `user_of`."""
        return isinstance(self._passwords, dict) or self._has_changed()

    async def verify(self, request: ConnectRequest) -> bool:
        """Return whether the client's password has the hash of its user. A thread computes that."""
        if not (isinstance(self._passwords, dict) and self._passwords and request.password):
            return False
        # An unknown user takes as long as a known one, so that the time reveals no names.
        hashed = self._hash_of(request.user) or next(iter(self._passwords.values()))
        matches = await asyncio.get_running_loop().run_in_executor(self._threads, hashed.matches, request.password)
        return matches and hashed == self._hash_of(request.user)

    def user_of(self, request: ConnectRequest, *, is_verified: bool) -> str | None:
        """Return the client's user, as `MqttSession.user` has it. Raises `PacketError` if it may not connect."""
        if self._is_damaged:
            raise PacketError(Reason.UNAVAILABLE, "the password file or the ACL file is damaged; see the node's log")
        if isinstance(self._passwords, bytes) and not hmac.compare_digest(self._passwords, request.password or b""):
            raise PacketError(Reason.BAD_PASSWORD, "the password is wrong")
        if isinstance(self._passwords, dict) and not (is_verified or (request.user is None and self._allows_anonymous)):
            raise PacketError(Reason.NOT_AUTHORIZED, f"the user {(request.user or '')[:80]!r} or its password is wrong")
        return (request.user or "") if self._knows_users else None
