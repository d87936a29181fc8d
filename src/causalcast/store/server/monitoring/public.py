"""This module decides what of INFO the metrics port may show, which has no password.

Numbers pass. A text passes only if it is listed here as one that shows nothing which clients have stored, so a new
field of INFO is hidden until somebody has thought about it.
"""

from typing import Any, Final

from causalcast.store.engine.homes.library_homes import without_keys

_PUBLIC_TEXTS: Final = frozenset(
    ("site", "causal_conflict", "rdb_last_error", "aof_last_write_status", "unready", "unfit", "places_wait_for")
)
"""These name only sites, files, states and the patterns of places."""


def public_figures(fields: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of INFO, or of one of its lines, that anybody may see."""
    public: dict[str, Any] = {}
    for name, value in fields.items():
        if name.startswith("errorstat_"):
            continue  # a script chooses the rest of this name
        if isinstance(value, dict):
            public[name] = public_figures(value)
        elif isinstance(value, int | float) or name in _PUBLIC_TEXTS:
            public[name] = value
        elif name == "missing_homes":
            public[name] = "; ".join(without_keys(filter(None, value.split("; "))))
    return public
