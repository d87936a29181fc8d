"""The commands of client-side caching."""

from typing import Final

from causalcast.store.commands.common import Options, choice
from causalcast.store.engine.client import Client
from causalcast.store.errors import ReplyError, shown
from causalcast.store.numbers import integer
from causalcast.store.resp import Arguments, Members, Reply
from causalcast.store.table import NO_KEYS, command

MAX_PREFIXES: Final = 256
"""The most prefixes that one client may track. Each write is compared with all prefixes."""
_FLAGS: Final = "noscript @connection"
_MODES: Final = (b"bcast", b"optin", b"optout")


@command("client|tracking", -3, _FLAGS, NO_KEYS)
def _tracking(client: Client, args: Arguments) -> Reply:
    tracking = client.engine.tracking
    given = set()
    prefixes = []
    redirect = 0
    for option in (options := Options(args[3:])):
        choice(option, b"redirect", b"prefix", b"noloop", *_MODES)
        given.add(option)
        if option == b"prefix":
            prefixes.append(options.value())
        elif option == b"redirect":
            if redirect:
                raise ReplyError("ERR A client can only redirect to a single other client")
            if (redirect := integer(options.value())) not in client.engine.clients:
                raise ReplyError("ERR The client ID you want redirect to does not exist")
    if choice(args[2], b"on", b"off"):
        tracking.stop(client)
        return "OK"
    old = tracking.tracker_of(client)
    mode = _mode(given, old.mode if old else None)
    known = old.prefixes if old else []
    _require_apart(prefixes, known)
    if mode == "bcast" and not prefixes and b"" not in known:
        prefixes = [b""]
    tracker = tracking.start(client, mode, prefixes)
    tracker.mode = mode
    tracker.noloop = b"noloop" in given
    tracker.redirect = redirect
    tracker.broken = False
    return "OK"


def _mode(given: set[bytes], old: str | None) -> str:
    """Return the mode that the options `given` ask for; it is empty for the default. Raises `ReplyError`.

    `old` is the client's present mode, or `None` if its tracking is off.
    """
    modes = [each.decode() for each in _MODES if each in given]
    mode = modes[0] if modes else ""
    if b"prefix" in given and mode != "bcast":
        raise ReplyError("ERR PREFIX option requires BCAST mode to be enabled")
    if old is not None and (old == "bcast") != (mode == "bcast"):
        raise ReplyError("ERR You can't switch BCAST mode on/off while tracking is on; turn it off first")
    if len(modes) > 1:
        raise ReplyError(
            "ERR OPTIN and OPTOUT are not compatible with BCAST"
            if mode == "bcast"
            else "ERR You can't use both OPTIN and OPTOUT"
        )
    if old and mode and old != mode:
        raise ReplyError("ERR You can't switch OPTIN/OPTOUT mode while tracking is on; turn it off first")
    return mode


def _require_apart(prefixes: Arguments, known: Arguments) -> None:
    """Raise `ReplyError` if there are too many prefixes, or a new one overlaps with another of the client's."""
    if len(prefixes) + len(known) > MAX_PREFIXES:
        raise ReplyError(f"ERR a client tracks at most {MAX_PREFIXES} prefixes; give fewer and shorter ones")
    for at, prefix in enumerate(prefixes):
        for other in known + prefixes[at + 1 :]:
            if prefix.startswith(other) or other.startswith(prefix):
                raise ReplyError(
                    f"ERR Prefix '{shown(prefix)}' overlaps with the prefix '{shown(other)}' of this client"
                )


@command("client|caching", 3, _FLAGS, NO_KEYS)
def _caching(client: Client, args: Arguments) -> Reply:
    if (tracker := client.engine.tracking.tracker_of(client)) is None:
        raise ReplyError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode, with OPTIN or OPTOUT"
        )
    word, mode = (("YES", "OPTIN"), ("NO", "OPTOUT"))[choice(args[2], b"yes", b"no")]
    if tracker.mode != mode.lower():
        raise ReplyError(f"ERR CLIENT CACHING {word} is only valid when tracking is enabled in {mode} mode.")
    tracker.caching = True
    return "OK"


@command("client|getredir", 2, _FLAGS, NO_KEYS)
def _getredir(client: Client, _args: Arguments) -> Reply:
    tracker = client.engine.tracking.tracker_of(client)
    return -1 if tracker is None else tracker.redirect


@command("client|trackinginfo", 2, _FLAGS, NO_KEYS)
def _trackinginfo(client: Client, args: Arguments) -> Reply:
    flags = ["off"]
    prefixes = []
    if (tracker := client.engine.tracking.tracker_of(client)) is not None:
        caching = "caching-yes" if tracker.mode == "optin" else "caching-no"
        is_set = {caching: tracker.caching, "noloop": tracker.noloop, "broken_redirect": tracker.broken}
        flags = ["on", tracker.mode, *filter(is_set.get, is_set)]
        prefixes = sorted(tracker.prefixes)
    listed = Members(each.encode() for each in flags if each)
    return {b"flags": listed, b"redirect": _getredir(client, args), b"prefixes": prefixes}
