"""The rules of homes, each with a change to the source that takes it out."""

import inspect
import sys
import textwrap

from causalcast.datatypes.comparing.comparison import Comparison
from causalcast.store.engine.homes.changes import PendingTable, TableHistory
from causalcast.store.engine.homes.directory import HomeDirectory
from causalcast.store.engine.homes.parts import Homes
from causalcast.store.engine.homes.serving import HomeServing
from causalcast.store.engine.homes.staging import Staging
from causalcast.store.engine.homes.terms import HomeTerms
from tests.store.engine.homes.homes_world import SCENARIOS

THREE, FIVE, DISKS, _, TABLES, TWO, ROWS = SCENARIOS
RULES = {  # the scenario, and a change to the source that takes the rule out
    "an entry needs a majority": (
        THREE,
        HomeTerms,
        "decide",
        "self.is_majority(staged.voters)",
        "at.term == log.promised",
    ),
    "no vote after a fence": (THREE, HomeTerms, "_vote", "position.term == log.promised and ", ""),
    "a term needs a majority": (THREE, HomeTerms, "may_begin", "self.is_majority(self.log.fences)", "True"),
    "a request runs only in its term": (THREE, HomeServing, "serve", "request.term ==", "request.term <="),
    "resend only after the first entry": (THREE, Homes, "_is_void", "log.applied.term", "log.promised"),
    "only a single home fences itself": (TWO, HomeTerms, "_consider", "if self.single:", "if self.claim(successor):"),
    "deadlines move with the home": (THREE, Staging, "_move_deadlines", "max(at + lead, 1)", "at"),
    "those who suspect claim": (THREE, HomeTerms, "tick", "self.claim(me)", "pass"),
    "continue from staged entries too": (FIVE, HomeTerms, "highest", "max(self.log.staged,", "max((),"),
    "the promise is stored": (
        THREE,
        HomeDirectory,
        "_open",
        "    terms =",
        "    log.promised = log.applied.term; terms =",
    ),
    "a new identity waits to vote": (DISKS, HomeDirectory, "_new_voter", "timeline.epoch + 1", "timeline.horizon"),
    "a table waits for the horizon": (TABLES, HomeDirectory, "enforce", "timeline.horizon", "timeline.horizon + 9"),
    "a table needs a majority": (ROWS, PendingTable, "is_accepted", "self.is_majority(self.ready)", "True"),
    "undoing needs a majority": (ROWS, TableHistory, "count", "each.is_majority(each.undoing)", "each.undoing"),
    "a changing key is closed": (ROWS, TableHistory, "agrees_on", "== home", "!= 0"),
    "a request runs only in its view": (ROWS, HomeServing, "_is_misrouted", "request.view != directory.view", "False"),
    "only entries remove expired keys": (THREE, HomeServing, "expires", "self._directory.is_direct(home)", "True"),
    "comparisons know of entries": (FIVE, Comparison, "record_late", "Written(names,", "Written((),"),
}


def take_out(monkeypatch, owner, name, old, new):
    """Replace a piece of the source of a method or property."""
    member = inspect.getattr_static(owner, name)
    source = textwrap.dedent(inspect.getsource(getattr(member, "fget", member)))
    assert source.count(old) == 1, f"{name} has changed: say anew how the rule is taken out"
    made = {}
    exec(f"from __future__ import annotations\n{source.replace(old, new)}", vars(sys.modules[owner.__module__]), made)
    monkeypatch.setattr(owner, name, made[name])
