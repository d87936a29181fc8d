"""One line of an application, with what its envelope says about the line."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

ENVELOPE: Final = "$envelope"
"""The key under which a record has its `CollectedEntry`."""
PID: Final = "$pid"
"""The field with the process id that syslog or journald gives."""


class CollectedEntry(msgspec.Struct, gc=False):
    """An envelope that was taken apart."""

    line: str
    """The application's own text. It is empty where the collector kept only `fields`."""
    process: str | None = None
    """The pod, container, unit or log stream."""
    time: Any = None
    """The collector's time, in any form that `times.time_of` reads."""
    outer: Mapping[str, Any] = {}
    """The envelope's own fields, which a mapping may name too."""
    fields: Mapping[str, Any] = {}
    """The application's fields, where the collector has parsed the line."""
    tag: str | None = None
    """A host and a program. Unlike `process`, two services may share these, as all that are called `python` do."""
    stream: str | None = None
    """The output, if the runtime splits its long lines."""
    is_partial: bool = False
    """Whether the next entry of the process and stream continues the line."""
    is_exported: bool = False
    """Whether a search gave the entry, so that its place in the file need not be its place in the log."""
    is_withheld: bool = False
    """Whether `journalctl` has left the line out, as too long or not printable."""
    text: str = ""
    """The whole envelope as patterns would see it. Only `unwrapping` sets this, and the next fields."""
    has_several_lines: bool = False
    is_further_line: bool = False
    """Whether the record is of a line after the entry's first. An event that the envelope names is not this line's."""


def first_text(record: Mapping[str, Any], *paths: str) -> str | None:
    """Return the first text at any of some paths. Each dot may be part of a key, or lead into an object."""
    for path in paths:
        value = at_path(record, path)
        if isinstance(value, str) and value not in ("", "-"):  # Kibana writes a dash for no value
            return value
    return None


def at_path(record: Any, path: str) -> Any:
    """Return the value at a dotted path, or `None`."""
    while isinstance(record, Mapping):
        if path in record:
            return record[path]
        head, _, path = path.partition(".")
        record = record.get(head) if path else None
    return None
