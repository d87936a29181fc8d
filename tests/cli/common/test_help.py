"""Every page of `--help` is whole on a terminal of 80 columns, and follows the README's order."""

import re
import shlex

import pytest
import typer
from typer.testing import CliRunner

from causalcast.cli.app import app
from causalcast.cli.common.help_layout import COMMAND_GROUPS, FORMS

COLUMNS = 80
PROGRAM = typer.main.get_command(app)
COMMANDS = {"": PROGRAM, **PROGRAM.commands}
COMMANDS |= {f"lab {name}": command for name, command in COMMANDS["lab"].commands.items()}


def help_of(words, columns=COLUMNS):
    done = CliRunner().invoke(app, [*words.split(), "--help"], env={"COLUMNS": str(columns)})
    assert done.exit_code == 0, done.output
    return done.stdout


def listed(page):
    """The options that have a row on a page."""
    terms = re.findall(r"(?m)^  (--[\w-]+(?:, --[\w-]+)*)", page)
    return {name for term in terms for name in term.split(", ")}


def examples(page):
    """The command lines of a page, in the words that a shell makes of them."""
    return [shlex.split(line) for line in re.findall(r"(?m)^  (causalcast .*)", page.replace("\\\n", ""))]


@pytest.mark.parametrize("words", [*COMMANDS, "store import", "store export"])
def test_the_page_fits_80_columns_and_cuts_nothing(words):
    page = help_of(words)
    assert max(map(len, page.splitlines())) < COLUMNS
    assert not re.findall(r"…|<(?:bool|str|int|float|path)\b|(?m:\w-$)", page)


@pytest.mark.sampled(28)
@pytest.mark.parametrize("columns", [20, COLUMNS, 200])
@pytest.mark.parametrize("words", COMMANDS)
def test_every_option_and_every_example_is_whole_at_any_width(words, columns):
    command = COMMANDS[words]
    page = help_of(words, columns)
    options = [each for each in command.params if each.param_type_name == "option" and not each.hidden]
    assert listed(page) == {"--help", *(name for each in options for name in (*each.opts, *each.secondary_opts))}
    assert examples(page) == [shlex.split(line) for line in re.findall(r"(?m)^- `(.*)`$", command.help)]
    for option in options:
        has_value = re.search(rf"(?m)^  {option.opts[0]} \S", page) is not None
        assert has_value != option.is_flag, option.opts


def test_the_program_lists_every_command_in_a_group_and_the_demonstration_first():
    names = re.findall(r"(?m)^  ([a-z][a-z-]*)  ", help_of(""))
    assert names == list(PROGRAM.commands) == [name for group in COMMAND_GROUPS.values() for name in group]
    assert names[0] == "demo"


@pytest.mark.parametrize("name", FORMS)
def test_a_command_with_groups_has_every_option_in_one(name):
    assert listed(help_of(name).partition("Other options:")[2]) == {"--help"}


def test_import_and_export_have_pages_without_the_options_of_a_site():
    importing = help_of("store import")
    exporting = help_of("store export")
    assert listed(importing) - listed(exporting) == {"--follow"}
    assert listed(exporting) - listed(importing) == {"--from-journal"}
    assert not listed(importing) & {"--listen", "--journal", "--restore"}
    assert help_of("store paris") == help_of("store")
    for example in examples(importing + exporting):
        assert {word for word in example if word.startswith("--")} <= listed(help_of(f"store {example[2]}"))
