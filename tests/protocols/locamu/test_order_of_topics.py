"""All topics share one causal order in an unrouted tree without scopes, and in any tree without detours."""

from dataclasses import replace

import pytest

from causalcast.protocols import stack
from causalcast.protocols.earlier.locamu import EarlierRouting
from causalcast.trace import JsonLinesWriter, TraceEvent
from tests.cli.command import run as run_command
from tests.effort import examples
from tests.protocols.locamu.routed_runs import ROUTED, Run, faults_of


class AlwaysFenced(EarlierRouting):
    """Routing by the rules of 0.5.0."""


def faults(entry, f, seed):
    run = Run(entry, seed, f=f)
    run.has_one_order = True
    run.topics = ["t", "u", "", *([] if f else [f"s@{run.random.choice(run.names)}"])]
    return faults_of(run, ("", "leaves", "inner", "root")[seed % (4 if f else 2)])


@pytest.mark.parametrize(("entry", "f"), [("locamu", 0), ("locamu", 1), ("locamu", 2), ("locamu(routed=true)", 0)])
def test_under_crashes_suspicions_subscriptions_and_replacements(entry, f):
    assert stack(entry, f=f).orders_plain_topics
    for seed in range(examples(gate=8, full=300)):
        assert faults(entry, f, seed) == set(), seed


def test_a_fence_would_break_that_order():
    assert any(faults(replace(ROUTED, dissemination=AlwaysFenced), 0, seed) for seed in range(100))


def test_a_fence_of_the_last_release_stands_until_its_greeting_is_answered():
    run = Run(ROUTED, names=["r", "r.a"], f=0)
    run.nodes["r.a"].follow_rules_of((0, 5, 0))
    for topic in "tu":
        run.toggle("r.a", topic)
        run.nodes["r"].receive("r.a", run.links["r.a", "r"].pop())
        run.stalled.add(("r.a", "r"))
        run.flow()
        run.publish("r", "t")
        run.flow()
        run.restart("r.a")
    assert run.faults() == set()


@pytest.mark.parametrize("entry", ["locamu", "locamu(routed=true, f=0)"])
@pytest.mark.parametrize(("flags", "status"), [((), 0), (("--across-topics",), 1), (("--no-across-topics",), 0)])
def test_the_audit_holds_a_tree_to_one_order_only_on_request(entry, flags, status, tmp_path):
    writer = JsonLinesWriter(tmp_path / "all.jsonl")
    for process, event, topics in (("r", "broadcast", "tu"), ("r.a", "deliver", "ut")):
        for number, topic in enumerate(topics, 1):
            writer.write(TraceEvent(process, number, event, "r", 1, topic))
    writer.close()
    assert run_command("audit", str(tmp_path), "--engine=local", f"--stack={entry}", *flags).returncode == status
