"""The journal of a server, which it keeps unless it is told not to."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated
from urllib.parse import quote

import typer

from causalcast.cli.common.errors import CommandError
from causalcast.runtime.journal.database import JournalUnavailableError

NoJournal = Annotated[
    bool, typer.Option("--no-journal", help="Keep no journal, so that a restart loses what only this server has.")
]


def chosen_journal(context: typer.Context, name: str, journal: Path | None, *, no_journal: bool) -> Path | None:
    """Return the journal of a server by `--journal` and `--no-journal`. Raises `CommandError` if both are flags.

    A flag overrides a variable and a file. Between these two, the setting that keeps the data wins.
    """
    if journal is None:
        return None if no_journal else Path(f"{quote(name, safe='')}.journal").absolute()
    if not no_journal:
        return journal
    sources = (context.get_parameter_source(each) for each in ("journal", "no_journal"))
    keeps, drops = (source is not None and source.name == "COMMANDLINE" for source in sources)
    if keeps and drops:
        raise CommandError("give either --journal or --no-journal", 2)
    return None if drops else journal


@contextlib.contextmanager
def advising_on_journal() -> Iterator[None]:
    """Add the options to the error of a journal that is locked or cannot be written."""
    try:
        yield
    except JournalUnavailableError as error:
        raise CommandError(f"{error}; give another file with --journal, or keep none with --no-journal", 2) from error
