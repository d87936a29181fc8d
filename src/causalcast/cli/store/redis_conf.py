"""This module reads a `redis.conf` as settings of `causalcast store`.

Flags and variables win over the file.

| Directives | At the site |
|---|---|
| `port`, `bind`, `include`, and those of CONFIG SET | as in Redis; of several addresses, the first beyond loopback |
| `unixsocket`, `unixsocketperm` | as in Redis; with `port 0` there is no TCP port |
| `requirepass`, `user`, `aclfile` | as in Redis; a file with passwords must not be readable by all |
| `tls-port`, and the files and `tls-auth-clients` | TLS for clients, and no plain port beside it |
| `dir`, `appendonly`, `appendfsync` | the journal `causalcast.journal` in `dir`, unless Redis kept nothing on disk |
| `save`, `dbfilename`, `rename-command` | ignored |
"""

from __future__ import annotations

import glob
import os
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Final

from causalcast.cli.common.errors import CommandError
from causalcast.cli.common.settings import text_of
from causalcast.secret_files import read_private
from causalcast.store.config import Config
from causalcast.store.errors import ReplyError
from causalcast.store.resp import words

if TYPE_CHECKING:
    from collections.abc import Iterator

    import typer

    from causalcast.store.resp import Arguments

KEY: Final = __name__
INCLUDED_FILES: Final = 256
JOURNAL: Final = "causalcast.journal"
_OPTIONS: Final = frozenset(("port", "unixsocketperm", "maxmemory", "maxmemory-policy"))
_TLS_FILES: Final = {
    "tls-cert-file": "client-tls-certificate",
    "tls-key-file": "client-tls-key",
    "tls-ca-cert-file": "client-tls-authority",
}
_PATHS: Final = frozenset(("dir", "aclfile", "unixsocket"))
_SWITCHES: Final = frozenset(("appendonly", "tls-auth-clients"))
"""A comment behind one of these must not turn `yes` into something else."""
_SYNONYMS: Final = {"min-slaves-to-write": "min-replicas-to-write"}
_DURABILITIES: Final = {"always": "every-message", "everysec": "interval", "no": "none"}
_REDIS_OWN: Final = frozenset(("save", "dbfilename"))
"""The file may belong to a Redis that still runs, and its schedule serves a durability that the journal gives here."""


@dataclass
class RedisConf:
    """What a site takes from the file."""

    options: dict[str, str] = field(default_factory=dict)
    settings: list[str] = field(default_factory=list)
    """The settings, in the form that `--set` takes."""
    users: list[Arguments] = field(default_factory=list)
    """The users, each as a name and its rules."""
    ignored: list[str] = field(default_factory=list)
    """The names of the other directives."""


def load(context: typer.Context, path: Path) -> dict[str, str]:
    """Return the options in the file, and leave all of `RedisConf` in `context.meta`. Raises as `read`."""
    conf = read(path)
    context.meta[KEY] = conf
    return conf.options


def read(path: Path) -> RedisConf:
    """Read the file and those that it includes. Raises `CommandError`, `SecretError` and `OSError`."""
    conf = RedisConf()
    given = dict[str, list[str]]()
    password = b""
    for file, name, arguments in _directives(path):
        if name in {"requirepass", "user"} and any(arguments):
            read_private(file)  # for its refusal of a file that all can read
        if name == "requirepass":
            password = b"".join(arguments)
        elif name == "user" and arguments:
            conf.users.append(arguments)
        else:
            given[_SYNONYMS.get(name, name)] = list(map(os.fsdecode, arguments))
    if password:
        conf.users.insert(0, [b"default", b"on", b">" + password, b"~*", b"&*", b"+@all"])
    texts = {name: " ".join(arguments) for name, arguments in given.items()}
    _take_port(conf, texts)
    _take_files(conf, texts)
    if hosts := [host for host in texts.pop("bind", "").split() if not host.startswith("-")]:
        host = next((each for each in hosts if each not in {"127.0.0.1", "::1", "localhost"}), hosts[0])
        conf.options["bind"] = {"*": "0.0.0.0", "::*": "::"}.get(host, host)
        conf.ignored += [f"bind {each}" for each in hosts if each != host]
    for name, text in texts.items():
        if name in _OPTIONS:
            conf.options[name] = text
        elif Config.has_effect(name) and name not in _REDIS_OWN:
            conf.settings.append(f"{name}={text}")
        else:
            conf.ignored.append(name)
    return conf


def _take_port(conf: RedisConf, texts: dict[str, str]) -> None:
    """A site has one port for clients. Of two, it takes that with TLS."""
    if texts.get("tls-port", "0") != "0":
        if "tls-cert-file" not in texts:
            raise CommandError("tls-port needs tls-cert-file", 2)
        if texts.get("port", "0") != "0":
            conf.ignored.append("port")
        texts["port"] = texts.pop("tls-port")
        if texts.pop("tls-auth-clients", "yes").lower() != "yes":
            texts.pop("tls-ca-cert-file", None)
        elif "tls-ca-cert-file" not in texts:
            raise CommandError("tls-auth-clients, which is on by default, needs tls-ca-cert-file here", 2)
        folder = Path(texts.get("dir", ""))
        conf.options |= {option: str(folder / texts.pop(name)) for name, option in _TLS_FILES.items() if name in texts}
    elif texts.get("port") == "0":
        del texts["port"]
        if texts.get("unixsocket"):
            conf.options["unixsocket-only"] = "true"
        else:
            conf.ignored.append("port 0")


def _take_files(conf: RedisConf, texts: dict[str, str]) -> None:
    """A Redis that keeps its data in either way becomes a site with a journal."""
    folder = Path(texts.pop("dir", ""))
    conf.settings.append(f"dbfilename={Path(JOURNAL).stem}.rdb")
    if acl_file := texts.pop("aclfile", ""):
        conf.options["acl-file"] = str(folder / acl_file)
    if unix_socket := texts.pop("unixsocket", ""):
        conf.options["unixsocket"] = str(folder / unix_socket)
    if texts.pop("appendonly", "no").lower() == "yes" or texts.get("save") != "":
        conf.options["journal"] = str(folder / JOURNAL)
        pace = texts.pop("appendfsync", "everysec").lower()
        conf.options["durability"] = _DURABILITIES.get(pace, pace)
    elif folder != Path():
        conf.settings.append(f"dir={folder}")


def _directives(path: Path) -> Iterator[tuple[Path, str, Arguments]]:
    """Yield the file, name and arguments of each directive, with included files in their places."""
    reading = [_lines(path)]
    count = 0
    while reading:
        if (directive := next(reading[-1], None)) is None:
            reading.pop()
        elif directive[1] != "include":
            yield directive
        else:
            pattern = os.fsdecode(b" ".join(directive[2]))
            files = sorted(glob.glob(pattern)) if re.search(r"[*?\[]", pattern) else [pattern]
            if (count := count + len(files)) > INCLUDED_FILES:
                raise CommandError(f"{path} includes more than {INCLUDED_FILES} files, or itself", 2)
            reading += [_lines(Path(file)) for file in reversed(files)]


def _lines(path: Path) -> Iterator[tuple[Path, str, Arguments]]:
    for number, line in enumerate(text_of(path).splitlines(), 1):
        if line.strip() and not line.lstrip().startswith(b"#"):
            try:
                name, *arguments = words(line)
            except ReplyError:
                raise CommandError(f"{path}, line {number}: a quote is not closed", 2) from None
            if not (arguments and re.fullmatch(rb"[\w.-]{1,64}", name)):
                raise CommandError(f"{path}, line {number}: write a directive and its arguments", 2)
            directive = name.decode().lower()
            has_comment = any(each.startswith(b"#") for each in arguments[1:])
            if arguments[1:] and (directive == "requirepass" or (directive in _PATHS and has_comment)):
                raise CommandError(
                    f"{path}, line {number}: {directive} takes one argument: put a comment on a line of its own, "
                    "and a value with spaces in quotes",
                    2,
                )
            yield path, directive, arguments[:1] if directive in _SWITCHES else arguments
