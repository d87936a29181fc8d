"""What the store says of its commands is true."""

import causalcast.store.engine.engine  # noqa: F401 - fills the table
from causalcast.store.engine.access.absent_commands import exists_elsewhere
from causalcast.store.engine.command_docs import documented
from causalcast.store.table import every_command


def least(arguments):
    """The fewest words that these arguments take."""
    total = 0
    for each in arguments:
        inner = each.get(b"arguments", ())
        sizes = {b"pure-token": 0, b"block": least(inner), b"oneof": min((least([x]) for x in inner), default=0)}
        total += 0 if "optional" in each.get(b"flags", ()) else (b"token" in each) + sizes.get(each[b"type"], 1)
    return total


def test_the_documented_arguments_fit_the_arity():
    table = every_command()
    for name, described in documented().items():
        entry, words = table[name.decode()], 1 + name.count(b"|") + least(described.get(b"arguments", ()))
        assert entry.subcommands or words == abs(entry.arity), name
        assert described[b"summary"].endswith(b"."), name


def test_no_command_that_the_store_has_is_listed_as_absent():
    assert not list(filter(exists_elsewhere, every_command()))
