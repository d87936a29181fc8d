"""The simulator's operator does what the runbook says, and the runbook names alerts that exist."""

import ast
import re

import pytest

from harness.processes import ROOT

RUNBOOK = (ROOT / "docs/addons/store/runbook.md").read_text(encoding="utf-8")
SECTIONS = {
    heading.lower().replace(" ", "-"): text for heading, text in re.findall(r"(?ms)^## (.*?)$(.*?)(?=^## |\Z)", RUNBOOK)
}
FUNCTIONS = {
    (file.stem, node.name): node
    for file in (ROOT / "tools/chaos/sites").glob("*.py")
    for node in ast.walk(ast.parse(file.read_text(encoding="utf-8")))
    if isinstance(node, ast.AsyncFunctionDef)
}


def sections_named_by(function):
    return re.findall(r"runbook\.md#([a-z-]+)", ast.get_docstring(function) or "")


def commands_given_by(function):
    """Yield a pattern for each command that a function sends. A word that is computed matches any word."""
    for call in ast.walk(function):
        if isinstance(call, ast.Call) and ast.unparse(call.func).endswith(("command", "ask")):
            words = call.args[2:] if ast.unparse(call.func) == "ask" else call.args[1:]
            words = [word for word in words if not isinstance(word, ast.Starred)]
            fixed = [re.escape(word.value) if isinstance(word, ast.Constant) else r"\S+" for word in words]
            yield " ".join(fixed)


def texts_sought_by(function):
    """Yield each text that a function looks for in a log or a reply."""
    for test in ast.walk(function):
        if isinstance(test, ast.Compare) and isinstance(test.ops[0], ast.In) and isinstance(test.left, ast.Constant):
            yield test.left.value


FOLLOWERS = sorted(name for name, function in FUNCTIONS.items() if sections_named_by(function))


def test_every_remedy_of_the_operator_names_a_section_of_the_runbook():
    (loop,) = FUNCTIONS["operator", "_intervene"].body
    remedies = {("operator", remedy.attr) for remedy in loop.iter.elts}
    commanding = {name for name in FUNCTIONS if name[0] == "operator" and any(commands_given_by(FUNCTIONS[name]))}
    only_look = {("operator", name) for name in ("command", "table", "info", "wait_for_lost_writes", "pending")}
    prepares_checks = {("operator", "lift_limits")}
    assert remedies == commanding - only_look - prepares_checks
    assert remedies <= set(FOLLOWERS)


@pytest.mark.parametrize("name", FOLLOWERS, ids=".".join)
def test_the_sections_that_a_remedy_names_have_its_commands_and_symptoms(name):
    function = FUNCTIONS[name]
    text = "".join(SECTIONS[section] for section in sections_named_by(function))
    commands = list(commands_given_by(function))
    assert commands
    assert [command for command in commands if not re.search(command, text, re.IGNORECASE)] == []
    assert [symptom for symptom in texts_sought_by(function) if symptom not in text] == []


def test_the_runbook_names_only_alerts_that_exist_and_every_critical_one():
    rules = (ROOT / "deploy/alerts.yaml").read_text(encoding="utf-8").partition("name: causalcast-members")[0]
    severities = dict(re.findall(r"(?s)- alert: (\w+).*?severity: (\w+)", rules))
    named = set(re.findall(r"`(Causalcast\w+)`", RUNBOOK))
    assert named <= set(severities)
    assert {alert for alert, severity in severities.items() if severity == "critical"} <= named
