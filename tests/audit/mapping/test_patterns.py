"""A template means what it has meant as an expression of Python's `re`, and never backtracks."""

import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.audit.mapping.patterns import EVENT, SEARCHED, TIME, TIMESTAMP, compile_pattern, fields_of
from tests.effort import examples

BARE = r"""[^\s,;"'()\[\]{}]*[^\s,;"'()\[\]{}.:]"""


def as_expression(parts: tuple[str, ...]) -> str:
    """Return a template's expression as 0.3.0 made it."""
    pieces = ["(?<!\\w)"] if re.match(r"\w", parts[0]) else []
    for index, (part, following) in enumerate(zip(parts, (*parts[1:], ""), strict=True)):
        name = re.fullmatch(r"\{(\w+)\}", part)
        if not name:
            pieces.append(".*?" if part == "*" else r"\s+" if part.isspace() else re.escape(part))
        elif name[1] == "time":
            pieces.append(rf"(?P<time>{TIMESTAMP.pattern}|\d+(?:\.\d+)?)")
        elif index == 0 or following in ("", "*"):
            pieces.append(r"""(?<![^\s"'(\[=])""" * (index == 0) + f"(?P<{name[1]}>{BARE})")
        elif following[0] in "[]()<>'\"":
            pieces.append(rf"(?P<{name[1]}>[^\s{re.escape(following[0])}]+)")
        else:
            pieces.append(rf"(?P<{name[1]}>\S+?)")
    return "".join(pieces) + "(?!\\w)" * bool(re.match(r"\w", parts[-1][-1]))


TEXTS = ["a", "b", "7", " ", "é", "注", "\u3000", "-", "=", ".", "[", "]", "'", "\\", "#", "~"]
TEMPLATES = st.lists(st.sampled_from([*TEXTS, "*", "*", "{id}", "{größe}", "{time}"]), min_size=1, max_size=6)


@settings(max_examples=examples(gate=150, full=5000), deadline=None)
@given(TEMPLATES, st.data())
def test_a_template_finds_what_its_expression_does(pieces: list[str], data) -> None:
    text = data.draw(st.sampled_from(["", "a", "a ", "["])) + "".join(
        each for at, each in enumerate(pieces) if each[0] != "{" or each not in pieces[:at]
    )
    text += "" if text.strip("* \u3000") else "b"
    pattern = compile_pattern(text, "acknowledged")
    filler = st.lists(st.sampled_from(TEXTS), max_size=3).map("".join)
    line = re.sub(r"^|$|\*|\{\w+\}", lambda _: data.draw(filler), text)

    _, fields, _ = fields_of(["a", line, "b a"], [pattern])

    fields.pop(TIME, None)
    found = re.search(as_expression(pattern.parts), line)
    assert fields == (found.groupdict() | {EVENT: text} if found else {})


@pytest.mark.parametrize(
    "template", ["a*" * 40 + "b", "".join(f"{{v{n}}}a" for n in range(40)) + "b", "* a" * 40 + "b"]
)
def test_a_template_that_fails_late_ends(template: str) -> None:
    lines = ["b" + "a" * SEARCHED, "b" + " a" * SEARCHED]

    assert fields_of(lines, [compile_pattern(template, "acknowledged")]) == [{}, {}]
