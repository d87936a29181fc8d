"""The keys of well-known libraries that need a home, under the libraries' default names.

A library's patterns cover all keys that it writes in one transaction or script, since those must share a home.
"""

import re
from collections.abc import Iterable
from typing import Final

from causalcast.store.patterns import matcher

PATTERNS: Final = {
    "arq": ("arq:*",),
    "bullmq": ("bull:*",),
    # The queue with its priorities, the counters of chords, and the tasks that are not acknowledged.
    "celery": ("celery", "celery\x06\x16*", "celery-taskset-*", "unacked*"),
    "dramatiq": ("dramatiq*",),
    "huey": ("huey.*",),
    "limits": ("LIMITS*",),
    "pottery": ("redlock:*", "nextid:*"),
    # A lock, and the list on which its waiters block.
    "python-redis-lock": ("lock:*", "lock-signal:*"),
    "rq": ("rq:*",),
    "sidekiq": ("queue:*", "queues", "schedule", "retry", "dead"),
    "socket.io": ("socket.io", "socket.io-*", "sio:session:*"),
    "taskiq": ("taskiq", "autoclaim:taskiq:*"),
    "walrus": ("lock:*", "lock.event:*"),
}
_LOCK_PATTERN: Final = "lock:*"
"""Many programs name their locks so. Such a key is no sign of a library."""
SCRIPTED: Final = (b"bull:", b"dramatiq")
"""How the first keys of those libraries' scripts begin that number and hand out jobs by script."""
_HASH_WRITES: Final = (b"hset", b"hdel")
UNNAMED_ADVICE: Final = "the --home that INFO causal names"


def records_a_job(commands: Iterable[list[bytes]]) -> bool:
    """Return whether a worker of Celery notes that it has popped a job, or has acknowledged one.

    The worker does not retry that write, and drops the job if it fails. The key may have a prefix.
    """
    return any(len(args) > 1 and args[1].endswith(b"unacked") and args[0].lower() in _HASH_WRITES for args in commands)


def without_keys(options: Iterable[str]) -> list[str]:
    """Return results of `advice` for those who may not see keys. One general text stands for all patterns."""
    return list(dict.fromkeys(each if each.startswith("--home-for ") else UNNAMED_ADVICE for each in options))


def _library_of(key: bytes) -> str:
    """Return the library that a key is of under its default names, or an empty text."""
    for library, patterns in PATTERNS.items():
        if any(matcher(pattern.encode())(key) for pattern in patterns if pattern != _LOCK_PATTERN):
            return library
    return ""


def preset_advice(key: bytes) -> str:
    """Return the end of an error about a key that lacks a home: the option for its library, if it has one."""
    library = _library_of(key)
    return f" (--home-for {library})" if library else ""


def advice(key: bytes) -> str:
    """Return the option that gives a home to a key and its like, without the sites. It is ASCII and quoted."""
    if library := _library_of(key):
        return f"--home-for {library}"
    parts = [re.sub(r"[^\w.:/@{}+-]", "?", part, flags=re.ASCII) for part in key.decode("latin-1").split(":")]
    # A part with a digit is taken for an identifier.
    general = ["*" if re.search("[0-9]", part) else part for part in parts]
    return f"--home '{':'.join(general if set(general) - {'*', ''} else parts)}'"
