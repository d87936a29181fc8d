"""What the simulator sends, and how it judges: the table of commands, the model of merges, and what faults excuse."""

import math
import random

import pytest
from msgspec.structs import replace

from causalcast.store import commands as _handlers  # noqa: F401 - the import fills the table
from causalcast.store.errors import ReplyError
from causalcast.store.table import every_command, find
from chaos.sites import mutants
from chaos.sites.commands import COUNT_THRESHOLDS, FORMS, GENERIC, NOT_DRAWN, Commands
from chaos.sites.ledger import LAST_ROUND, Ledger
from chaos.sites.merges import Change, merged
from chaos.sites.plan import draw
from tests.store.world import World, upgraded


def drawn(family, count):
    for seed in range(count // 50):
        chance = random.Random(seed)
        commands = Commands(chance, [family], judged=False, small=False)
        for _ in range(50):
            request = commands.draw(lambda name, chance=chance: name + chance.choice("12"))
            yield [word.encode("latin-1") for word in request]


def test_every_command_on_keys_is_drawn_and_succeeds_or_has_a_reason():
    (node,) = upgraded(World(1)).nodes
    sent, succeeded = set(), set()
    for family in FORMS.keys() - {GENERIC}:
        for request in drawn(family, 1500):
            sent.add(name := find(request).name)
            if not isinstance(node("", *request), ReplyError):
                succeeded.add(name)
            node("unwatch")
    due = {name for name, entry in every_command().items() if entry.reads or entry.writes}
    assert due - sent == NOT_DRAWN.keys()
    assert sent - succeeded <= {"object|freq"}  # it needs a policy of LFU


def test_sizes_are_drawn_on_both_sides_of_every_threshold():
    sizes = {len(request) - 2 for request in drawn("set", 5000) if request[0] == b"sadd"}
    assert sizes >= {threshold + side for threshold in COUNT_THRESHOLDS for side in (0, 1)}


@pytest.mark.parametrize(
    ("before", "earlier", "later", "after"),
    [
        (None, Change(True, 1), Change(True, 2), 2),
        (10, Change(added=1), Change(added=5), 16),
        (10, Change(True, 0), Change(added=1), 1),
        (1, Change(True, 2), Change(True), 2),
        (4, Change(added=2), Change(True), 2),
        (4, Change(), Change(True), None),
    ],
)
def test_the_model_of_merges_gives_the_rows_of_the_manual(before, earlier, later, after):
    assert merged(before, earlier, later) == after


def test_a_fault_excuses_only_the_time_until_the_recovery():
    now = 7
    ledger = Ledger(replace(draw(1), features=("homes",)), lambda: now)
    assert ledger.linearizable_until("h:queue:0") == math.inf
    ledger.note_rollback("paris", 0, "restore")
    assert [ledger.linearizable_until(f"h:queue:{name}") for name in (0, LAST_ROUND)] == [7, math.inf]
    ledger.first_clock_jump_at = 3
    assert [ledger.linearizable_until(f"h:{kind}:0") for kind in ("lock", "counter")] == [3, 7]


def test_mutants_are_drawn_from_every_area_and_compile():
    for area in mutants.AREAS.values():
        assert all(any(mutants.PRODUCT.glob(pattern)) for pattern in area.files)
        assert all((mutants.ROOT / "tests" / folder).is_dir() for folder in area.tests)
    for _, mutant in mutants.draw_mutants(["merges", "repair"], 20, 1):
        assert mutant.wrong != mutant.right
        compile(mutant.wrong, mutant.file, "exec")
