"""The ACL commands, which show and change users and their rights. `engine.access.acl` keeps the users."""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from causalcast.store.engine.access.acl import CATEGORIES, DEFAULT, Users
from causalcast.store.engine.client import Client
from causalcast.store.errors import ReplyError, StoreError, shown
from causalcast.store.numbers import integer, natural
from causalcast.store.resp import Arguments, Members, Reply
from causalcast.store.table import NO_KEYS, command, every_command, find

if TYPE_CHECKING:
    from causalcast.store.engine.engine import Engine

_ADMIN: Final = "admin noscript"
_SUBSCRIBING: Final = (b"subscribe", b"psubscribe", b"ssubscribe")


def _enforce(engine: Engine) -> None:
    """Close the clients whose user is gone, or may no longer hear what they are subscribed to."""
    for client in list(engine.clients.values()):
        user = engine.users.named(client.user.name)
        subscribing = ([name, *each] for name, each in zip(_SUBSCRIBING, client.subscriptions, strict=True) if each)
        if user is None or any(user.denial(find(request), request, client.db.number) for request in subscribing):
            client.close()
        else:
            client.user = user


@command("acl|setuser", -3, _ADMIN, NO_KEYS)
def _setuser(client: Client, args: Arguments) -> Reply:
    if not re.fullmatch(rb"[^\s\0]+", args[2]):
        raise ReplyError("ERR Usernames can't contain spaces or null characters")
    client.engine.users.change(args[2], args[3:])
    _enforce(client.engine)
    return "OK"


@command("acl|deluser", -3, _ADMIN, NO_KEYS)
def _deluser(client: Client, args: Arguments) -> Reply:
    if DEFAULT in args[2:]:
        raise ReplyError("ERR The 'default' user cannot be removed")
    count = sum(client.engine.users.remove(name) for name in args[2:])
    _enforce(client.engine)
    return count


@command("acl|getuser", 3, _ADMIN, NO_KEYS)
def _getuser(client: Client, args: Arguments) -> Reply:
    if (user := client.engine.users.named(args[2])) is None:
        return None
    root, *others = (selector.described() for selector in user.selectors)
    return {b"flags": Members(user.flags()), b"passwords": list(user.passwords), **root, b"selectors": others}


@command("acl|users", 2, _ADMIN, NO_KEYS)
def _users(client: Client, _args: Arguments) -> Reply:
    return sorted(user.name for user in client.engine.users.all())


@command("acl|list", 2, _ADMIN, NO_KEYS)
def _list(client: Client, _args: Arguments) -> Reply:
    return sorted(user.line() for user in client.engine.users.all())


@command("acl|whoami", 2, "noscript", NO_KEYS)
def _whoami(client: Client, _args: Arguments) -> Reply:
    return client.user.name


@command("acl|cat", -2, "noscript", NO_KEYS)
def _cat(_client: Client, args: Arguments) -> Reply:
    if not args[2:]:
        return [name.encode() for name in CATEGORIES]
    if (category := shown(args[2].lower())) not in CATEGORIES:
        raise ReplyError(f"ERR Unknown category '{category}'")
    return [name.encode() for name, entry in every_command().items() if category in entry.categories]


@command("acl|genpass", -2, "noscript", NO_KEYS)
def _genpass(_client: Client, args: Arguments) -> Reply:
    bits = integer(args[2], "ERR ACL GENPASS takes a number of bits from 1 to 4096", 1, 4096) if args[2:] else 256
    return secrets.token_hex(bits // 8 + 1)[: (bits + 3) // 4].encode()


@command("acl|log", -2, _ADMIN, NO_KEYS)
def _log(client: Client, args: Arguments) -> Reply:
    if args[-1].lower() == b"reset":
        client.engine.users.reset_denials()
        return "OK"
    return client.engine.users.newest_denials(natural(args[2]) if args[2:] else 10)


@command("acl|dryrun", -4, _ADMIN, NO_KEYS)
def _dryrun(client: Client, args: Arguments) -> Reply:
    if (user := client.engine.users.named(args[2])) is None:
        raise ReplyError(f"ERR User '{shown(args[2])}' not found")
    if (denial := user.denial(find(args[3:]), args[3:], client.db.number)) is None:
        return "OK"
    kind, name = denial
    verb = b"run" if kind == "command" else b"access"
    return b"This user has no permissions to %b the '%b' %b" % (verb, name, kind.encode())


@command("acl|load", 2, _ADMIN, NO_KEYS, action=Users.load)
@command("acl|save", 2, _ADMIN, NO_KEYS, action=Users.save)
def _file(client: Client, _args: Arguments, action: Callable[[Users], None]) -> Reply:
    if client.engine.users.file is None:
        raise ReplyError("ERR This instance is not configured to use an ACL file; start it with --acl-file")
    try:
        action(client.engine.users)
    except (StoreError, OSError) as error:
        raise ReplyError(f"ERR {error}") from None
    _enforce(client.engine)
    return "OK"
