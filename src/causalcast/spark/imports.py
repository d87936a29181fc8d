"""Sparing a process the import of pandas, which the audit does not use."""

import sys

import pyarrow as pa


class _NoPandas:
    """An import hook under which pandas seems not to be installed."""

    def find_spec(self, name: str, path: object, target: object = None) -> None:
        if name == "pandas":
            raise ModuleNotFoundError(name)


def spare_pandas() -> None:
    """Keep pyarrow from importing pandas, which takes longer than a small audit.

    It looks for pandas at its first conversion, and again only when somebody asks it for a data frame.
    """
    sys.meta_path.insert(0, hook := _NoPandas())
    try:
        pa.array([0])
    finally:
        sys.meta_path.remove(hook)
