"""The commands that take elements out of a key, and the commands that put those elements back.

The other commands whose reply has something that the key lacks afterwards are in `LEFT_WITH_OWNER` or `DELETIONS`. A
transaction or a script is never undone in part.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from causalcast.store.data.operations import Forward
    from causalcast.store.resp import Arguments

POPS: Final = {
    **dict.fromkeys((b"lpop", b"blpop"), b"lpush"),
    **dict.fromkeys((b"rpop", b"brpop"), b"rpush"),
    **dict.fromkeys((b"lmpop", b"blmpop"), b"push"),
    **dict.fromkeys((b"zpopmin", b"zpopmax", b"bzpopmin", b"bzpopmax", b"zmpop", b"bzmpop"), b"zadd"),
    b"spop": b"sadd",
}
"""For each pop, the command that undoes it. With `push`, the pop's own arguments name the end of the list."""
LEFT_WITH_OWNER: Final = frozenset((b"lmove", b"blmove", b"rpoplpush", b"brpoplpush", b"xreadgroup"))
"""These leave the element in another list or among a consumer's pending entries, from where it can be reclaimed."""
DELETIONS: Final = frozenset((b"getdel", b"hgetdel"))
"""These are not undone: a one-time code that came back could be used twice, and would have lost its TTL."""
TAKERS: Final = frozenset((*POPS, *LEFT_WITH_OWNER, *DELETIONS))


def takes(request: Forward) -> bool:
    """Return whether the replies to a request may have the only word of an element."""
    return any(args[0].lower() in TAKERS for unit in (request.commands, *request.more) for args in unit)


def undoing(request: Forward, replies: list[bytes]) -> list[Arguments]:
    """Return the commands that put back what a request has popped. `replies` answer a prefix of it, in RESP."""
    commands = [request.commands[0] if request.watched is None else [b"exec"]]
    for unit in request.more:
        commands += unit  # within a transaction the reply to a pop is QUEUED, which has no element
    puts = (_put(args, _strings(reply)) for args, reply in zip(commands, replies, strict=False))
    return [put for put in puts if put][::-1]


def _put(args: Arguments, strings: list[bytes]) -> Arguments:
    """Return the command that undoes a pop whose reply has these strings, or nothing."""
    pop = args[0].lower()
    if pop not in POPS or not strings:
        return []
    put = POPS[pop]
    reply_names_key = pop.startswith(b"b") or pop.endswith(b"mpop")
    key = strings[0] if reply_names_key else args[1]
    elements = strings[1:] if reply_names_key else strings
    if put == b"zadd":
        pairs = zip(elements[1::2], elements[::2], strict=True)
        return [put, key, b"nx", *(word for pair in pairs for word in pair)]  # a newer score stands
    if put == b"push":
        count_at = 2 if pop == b"blmpop" else 1
        end = args[count_at + int(args[count_at]) + 1]
        put = b"lpush" if end.lower() == b"left" else b"rpush"
    return [put, key, *reversed(elements)]


def _strings(reply: bytes) -> list[bytes]:
    """Return the bulk strings and doubles of a reply in RESP, however its arrays nest."""
    strings = []
    at = 0
    while at < len(reply):
        end = reply.index(b"\r\n", at)
        kind = reply[at : at + 1]
        text = reply[at + 1 : end]
        at = end + 2
        if kind == b",":
            strings.append(text)
        elif kind == b"$" and (size := int(text)) >= 0:
            strings.append(reply[at : at + size])
            at += size + 2
    return strings
