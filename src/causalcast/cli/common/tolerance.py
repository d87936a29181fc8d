"""The option `--f`, which `node`, `simulate` and `explore` share."""

from typing import Annotated

import typer

from causalcast.protocols.parameters import split

Tolerance = Annotated[
    int | None,
    typer.Option("--f", min=0, help="For locamu: how many consecutive nodes on a path may be down.", show_default="1"),
]


def tolerating(stack_name: str, f: int | None) -> str:
    """Return the name of the stack with `f` among its parameters, so that schedules and journals record it."""
    if f is None:
        return stack_name
    name, parameters = split(stack_name)
    return f"{name}({','.join(f'{key}={value!r}' for key, value in (parameters | {'f': f}).items())})"
