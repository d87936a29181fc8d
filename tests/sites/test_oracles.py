"""What the simulator sends, and how it judges: the table of commands, the model of merges, and what faults excuse."""

import contextlib
import inspect
import math
import random

import pytest
from msgspec.structs import replace

from causalcast import datatypes
from causalcast.store import commands as _handlers  # noqa: F401 - the import fills the table
from causalcast.store.errors import ReplyError
from causalcast.store.table import every_command, find
from causalcast.testing import Cluster
from chaos.sites import calls, examples
from chaos.sites.commands import COUNT_THRESHOLDS, FORMS, GENERIC, NOT_DRAWN, Commands
from chaos.sites.ledger import LAST_ROUND, Ledger
from chaos.sites.merges import Change, merged
from chaos.sites.oracle import FollowedStreams
from chaos.sites.plan import draw
from tests.store.world import World


def drawn(family, count):
    for seed in range(count // 50):
        chance = random.Random(seed)
        commands = Commands(chance, [family], judged=False, small=False)
        for _ in range(50):
            request = commands.draw(lambda name, chance=chance: name + chance.choice("12"))
            yield [word.encode("latin-1") for word in request]


def test_every_command_on_keys_is_drawn_and_succeeds_or_has_a_reason():
    (node,) = World(1).nodes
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
    ledger.clock_jumps.append(3)
    assert [ledger.linearizable_until(f"h:{kind}:0") for kind in ("lock", "counter")] == [3, 7]
    assert [ledger.linearizable_until(f"h:lock:{name}") for name in (2, LAST_ROUND)] == [7, math.inf]


@pytest.mark.parametrize(
    ("earlier", "is_excused"),
    [
        ([("xread streams k 1-0", None), ("rename l k", "OK")], True),
        ([("xread streams k 1-0", None), ("copy l k replace", 1)], True),
        ([("xread streams k 1-0", None), ("copy l k", 0)], False),
        ([("xread streams k 1-0", None), ("rename k l", "OK")], False),
        ([("rename l k", "OK"), ("xread streams k 1-0", None)], False),
    ],
)
def test_xread_may_give_lower_ids_only_if_the_stream_was_replaced_after_a_read(earlier, is_excused):
    followed = FollowedStreams()
    for request, reply in earlier:
        assert followed.without_late_entries(request.split(), reply) == reply
    lower, higher = ["9-0", ["f", "1"]], ["11-0", ["f", "2"]]
    judged = followed.without_late_entries(["xread", "streams", "k", "10-0"], [["k", [lower, higher]]])
    assert judged == [["k", [higher] if is_excused else [lower, higher]]]


def test_every_method_of_the_data_types_is_called_and_succeeds():
    with Cluster(seed=1) as cluster:
        replica = cluster.replica("paris", journal=False)
        chance = random.Random(1)
        for kind in calls.CALLS:
            succeeded = set()
            for _ in range(25 * len(calls.calls_of(kind))):
                with contextlib.suppress(TypeError, LookupError, ValueError):
                    succeeded.add(calls.make_call(replica, kind, chance))
            handle = type(getattr(replica, kind)(f"new {kind}"))
            own = [each for each in handle.__mro__ if each.__module__.startswith("causalcast")]
            methods = {name for each in own for name, value in vars(each).items() if inspect.isfunction(value)}
            due = {name for name in methods if name[0] != "_"} - (calls.CALLS.keys() if kind == "map" else set())
            assert due - succeeded == set(), kind
    makers = {name for name, value in vars(datatypes.SharedMap).items() if inspect.isfunction(value) and name[0] != "_"}
    assert makers <= {*calls.CALLS, *(call[0] for call in calls.calls_of("map"))}


def test_the_examples_have_the_rows_of_the_manual():
    rows = examples.rows()
    assert len(rows) > 40 + examples.MORE_ROWS.count("\n")
    assert all(row.then and len(row.then) == len(row.gives) for row in rows)
