"""This module writes the pages of `--help` as plain text, in the groups of `help_layout`.

Typer's own pages are tables, which cut long names on a narrow terminal and break examples so that they cannot be
pasted. Here a line breaks only at a space, and a long example goes on after a backslash.
"""

import inspect
import re
import shutil
import textwrap
from collections.abc import Iterable, Iterator
from enum import Enum
from typing import Any, Final, override

from typer.core import TyperCommand, TyperGroup

from causalcast.cli.common.help_layout import FORMS, Form
from causalcast.cli.common.list_flags import accumulated, separator_of

MIN_WIDTH: Final = 50
MAX_WIDTH: Final = 100
MAX_TERM_WIDTH: Final = 24
"""A longer option has its meaning on the next line."""

_INDENT: Final = "  "
_FIRST_ARGUMENT: Final = f"{__name__}.first_argument"
_EXAMPLE: Final = re.compile(r"- `(?P<command>[^`]+)`")
_SHELL_PIECE: Final = re.compile(r"""(?:--[\w-]+ (?![-|&]))?(?:'[^']*'|"[^"]*"|\S)+""")
"""One word of a command line, or an option together with its value."""


class CommandWithHelp(TyperCommand):
    """A command whose help has its options in groups, and whose flags for lists can be repeated."""

    @override
    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        # `--help` acts before the arguments are converted, so the page could not ask the context for them.
        ctx.meta[_FIRST_ARGUMENT] = args[0] if args else ""
        return super().parse_args(ctx, accumulated(args, self.params))

    @override
    def format_help(self, ctx: Any, formatter: Any) -> None:
        formatter.write("\n\n".join(self._blocks(ctx)))

    def _blocks(self, context: Any) -> Iterator[str]:
        shown = [each for each in self.get_params(context) if not getattr(each, "hidden", False)]
        arguments = [each for each in shown if each.param_type_name == "argument"]
        options = {each.opts[0]: each for each in shown if each.param_type_name == "option"}
        forms = FORMS.get(self.name or "", ())
        grouped = {name for form in forms for names in form.groups.values() for name in names.split()}
        text = self.help or ""
        if chosen := _chosen_form(forms, context.meta.get(_FIRST_ARGUMENT)):
            forms = (chosen,)
            text = chosen.text
            arguments = []

        usages = [form.usage for form in forms] or [" ".join([*map(_placeholder, arguments), "[OPTIONS]"])]
        yield _usage(context, usages)
        yield from _paragraphs(text)
        if arguments:
            yield _section("Arguments", map(_row, arguments))
        groups = {title: names for form in forms for title, names in form.groups.items()}
        for title, names in groups.items():
            yield _section(title, (_row(options[name]) for name in names.split()))
        others = [option for name, option in options.items() if name not in grouped]
        yield _section("Other options" if groups else "Options", map(_row, others))


class GroupWithHelp(TyperGroup):
    """A command with sub-commands, whose help lists them in groups."""

    def summaries(self) -> dict[str, dict[str, str]]:
        """Return, by the title of each group, the names of its sub-commands with a sentence on each."""
        return {"Commands": {name: (each.help or "").partition("\n\n")[0] for name, each in self.commands.items()}}

    @override
    def format_help(self, ctx: Any, formatter: Any) -> None:
        blocks = [_usage(ctx, ["COMMAND [ARGUMENTS]"]), *_paragraphs(self.help or "")]
        groups = self.summaries()
        longest = max(len(name) for commands in groups.values() for name in commands)
        blocks += [_section(title, commands.items(), longest) for title, commands in groups.items()]
        blocks.append(_section("Options", map(_row, self.get_params(ctx))))
        blocks.append(_wrapped(f"`{ctx.command_path} COMMAND --help` has a command's options and examples."))
        formatter.write("\n\n".join(blocks))


def _chosen_form(forms: Iterable[Form], first_argument: str | None) -> Form | None:
    return next((form for form in forms if form.word and form.word == first_argument), None)


def _width() -> int:
    # A line that fills the last column makes some terminals add an empty one.
    return max(MIN_WIDTH, min(shutil.get_terminal_size().columns, MAX_WIDTH)) - 1


def _wrapped(text: str, first: str = "", later: str = "") -> str:
    return textwrap.fill(
        " ".join(text.split()),
        _width(),
        initial_indent=first,
        subsequent_indent=later,
        break_long_words=False,
        break_on_hyphens=False,
    )


def _usage(context: Any, usages: list[str]) -> str:
    return "Usage: " + "\n       ".join(f"{context.command_path} {usage}" for usage in usages)


def _paragraphs(docstring: str) -> list[str]:
    """Return the paragraphs of a docstring. An example, which is an item of a list, joins the paragraph before it."""
    paragraphs: list[str] = []
    for paragraph in inspect.cleandoc(docstring).split("\n\n"):
        if example := _EXAMPLE.fullmatch(paragraph.strip()):
            paragraphs[-1] += "\n" + _command_line(example["command"])
        else:
            paragraphs.append(_wrapped(paragraph))
    return paragraphs


def _command_line(command: str) -> str:
    """Return an example in lines that a shell reads as one."""
    continued = " \\"
    program, *pieces = _SHELL_PIECE.findall(command)
    lines = [_INDENT + program]
    for piece in pieces:
        if len(f"{lines[-1]} {piece}{continued}") <= _width():
            lines[-1] += f" {piece}"
        else:
            lines.append(_INDENT * 3 + piece)
    return f"{continued}\n".join(lines)


def _section(title: str, rows: Iterable[tuple[str, str]], least: int = 0) -> str:
    """Return terms and their meanings in two columns, of which the first is at least `least` wide."""
    rows = list(rows)
    term_width = min(max(least, *(len(term) for term, _ in rows)), MAX_TERM_WIDTH)
    margin = f"{_INDENT}{'':{term_width}}{_INDENT}"
    lines = [f"{title}:"]
    for term, meaning in rows:
        if len(term) > term_width or not meaning:
            lines.append(_INDENT + term)
            first = margin
        else:
            first = f"{_INDENT}{term:{term_width}}{_INDENT}"
        if meaning:
            lines.append(_wrapped(meaning, first, margin))
    return "\n".join(lines)


def _row(parameter: Any) -> tuple[str, str]:
    """Return how an argument or option is written, and what it means."""
    sentences = [parameter.help or ""]
    choices = [_spelled(choice) for choice in parameter.type_descriptor.choices or ()]
    if choices:
        sentences.append(f"One of {', '.join(choices)}.")
    if parameter.param_type_name == "argument":
        return _placeholder(parameter), " ".join(sentences).strip()

    term = ", ".join([*parameter.opts, *parameter.secondary_opts])
    if not parameter.is_flag:
        term += f" {_placeholder(parameter)}"
    if separator_of(parameter):
        sentences.append("Repeatable.")
    if parameter.envvar:
        sentences.append(f"Variable: {parameter.envvar}.")
    if parameter.required:
        sentences.append("Required.")
    elif default := _default(parameter):
        sentences.append(f"[default: {default}]")
    return term, " ".join(sentences).strip()


def _placeholder(parameter: Any) -> str:
    """Return the word that stands for a value: the declared one, `N` for a whole number, or else the name."""
    if parameter.metavar:
        return str(parameter.metavar)
    if parameter.type_descriptor.annotation is int:
        return "N"
    return str(parameter.opts[0]).rpartition("-")[2].upper()


def _default(option: Any) -> str:
    """Return an option's default as it would be typed, or nothing if there is none worth showing."""
    if isinstance(option.show_default, str):
        return option.show_default
    if option.default is None or not option.show_default:
        return ""
    if not option.is_flag:
        return _spelled(option.default)
    if option.secondary_opts:
        return str(option.opts[0] if option.default else option.secondary_opts[0])
    return ""


def _spelled(value: object) -> str:
    return str(value.value if isinstance(value, Enum) else value)
