"""The commands that take elements out of a key, and the commands that put those elements back.

The other commands whose reply has something that the key lacks afterwards are in `LEFT_WITH_OWNER` or `DELETIONS`. A
transaction or a script is never undone in part.
"""

from typing import Final, NamedTuple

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
_PUT_WITH_DEADLINE: Final = b"""
local is_new = redis.call('exists', KEYS[1]) == 0
if ARGV[2] == 'zadd' then
    for at = 4, #ARGV, 2 do redis.call('zadd', KEYS[1], 'nx', ARGV[at], ARGV[at + 1]) end
else
    for at = 3, #ARGV do redis.call(ARGV[2], KEYS[1], ARGV[at]) end
end
if is_new then redis.call('pexpireat', KEYS[1], ARGV[1]) end
return 1"""
"""Runs a put, and gives its key a deadline if the put has made the key. A key that others have made keeps its own."""


class Popped(NamedTuple):
    """What another site has answered to a request with pops."""

    replies: list[bytes]
    """To a prefix of the request, in RESP."""
    deadlines: dict[bytes, int]
    """Of those popped keys that had one."""


def takes(request: Forward) -> bool:
    """Return whether the replies to a request may have the only word of an element."""
    return any(args[0].lower() in TAKERS for unit in (request.commands, *request.more) for args in unit)


def undoing(request: Forward, popped: Popped) -> list[tuple[bytes, Arguments]]:
    """Return the commands that put back what a request has popped, each after its key."""
    commands = [request.commands[0] if request.watched is None else [b"exec"]]
    for unit in request.more:
        commands += unit  # within a transaction the reply to a pop is QUEUED, which has no element
    puts = (_put(args, _strings(reply)) for args, reply in zip(commands, popped.replies, strict=False))
    return [(put[1], _with_deadline(put, popped.deadlines.get(put[1]))) for put in puts if put][::-1]


def _with_deadline(put: Arguments, deadline: int | None) -> Arguments:
    """Return a command that does what `put` does, and restores the deadline of a key that the pop has removed."""
    name, key, *rest = put
    return put if deadline is None else [b"eval", _PUT_WITH_DEADLINE, b"1", key, b"%d" % deadline, name, *rest]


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
