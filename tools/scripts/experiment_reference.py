"""The keys of an experiment file, from the docstrings of its model. `reference_tables.py` writes them into the page."""

import inspect
import json

import msgspec

import api_reference
from causalcast.lab.experiment import Check, Experiment, ExperimentAnswer, Plot
from causalcast.lab.model.spec import RunSpec
from causalcast.lab.model.workloads import Recorded
from causalcast.simulation import Network
from marked import table

TABLES: dict[str, type[msgspec.Struct]] = {
    "The file": Experiment,
    "The run": RunSpec,
    "The network": Network,
    "Recorded workloads": Recorded,
    "Plots": Plot,
    "Answers": ExperimentAnswer,
    "Checks": Check,
}
"""The struct behind each table of the file, by the heading of its section."""
INTERNAL = {(Recorded, "digest"), (Recorded, "regions")}
"""The fields that the laboratory fills in itself."""


def default(field: msgspec.structs.FieldInfo) -> str:
    """Return the cell with a key's default. Only scalar defaults are shown."""
    if field.required:
        return "required"
    is_shown = isinstance(field.default, int | float | str) and field.default != ""
    return f"`{json.dumps(field.default)}`" if is_shown else ""


def section(heading: str, struct: type[msgspec.Struct]) -> str:
    """Return the section on one struct: its docstring without the summary line, and the table of its keys."""
    definition = api_reference.public(f"{struct.__module__.removeprefix('causalcast.')}.{struct.__name__}")
    meanings = {member.name: member.docstring for member in api_reference.members(definition, set())}
    fields = [field for field in msgspec.structs.fields(struct) if (struct, field.name) not in INTERNAL]
    if undocumented := [field.name for field in fields if not meanings[field.name]]:
        raise SystemExit(f"give {struct.__name__}.{undocumented[0]} a docstring, which the manual shows")
    rows = ((f"`{field.encode_name}`", default(field), meanings[field.name]) for field in fields)
    details = inspect.cleandoc(struct.__doc__ or "").partition("\n\n")[2]
    return "\n\n".join(filter(None, (f"## {heading}", details, table(("Key", "Default", "Meaning"), rows))))


def sections() -> str:
    """Return a section for each table of an experiment file."""
    return "\n".join(section(heading, struct) for heading, struct in TABLES.items())
