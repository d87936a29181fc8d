"""`check_merge` passes a right `merge`, and names the mistake of each wrong one."""

import json
import runpy

import pytest

from causalcast import UnsupportedByStackError
from causalcast.testing import check_merge
from harness.processes import ROOT

REGISTRY = runpy.run_path(str(ROOT / "examples" / "registry.py"))


def put(state, identity, chance):
    return REGISTRY["write_of"](state, identity, chance.choice("xy"), chance.choice(["a", "b", None]))


def count(state, message):
    key = message.payload.decode()
    state[key] = b"%d" % (int(state.get(key, b"0")) + 1)


def larger(key, mine, theirs):
    return max(mine, theirs, key=int)


def test_the_registry_and_a_counter_for_each_writer_pass():
    assert check_merge(REGISTRY["apply"], REGISTRY["merge"], put) is None
    assert check_merge(count, larger, lambda state, identity, chance: identity.encode()) is None


def overwrite(state, message):
    state[json.loads(message.payload)[2]] = message.payload


@pytest.mark.parametrize(
    ("apply", "merge", "write"),
    [
        (REGISTRY["apply"], lambda key, mine, theirs: theirs, put),
        (overwrite, REGISTRY["merge"], put),
        (count, larger, lambda *_: b"visits"),
        (count, lambda key, mine, theirs: b"%d" % (int(mine) + int(theirs)), lambda *_: b"visits"),
    ],
    ids=["merge takes theirs", "apply depends on the order", "one counter with max", "one counter with a sum"],
)
def test_a_wrong_pair_is_found_with_its_steps(apply, merge, write):
    with pytest.raises(AssertionError, match=r"(?s)the row .* after merge, but .* sends .* merges the state of"):
        check_merge(apply, merge, write)


def test_an_apply_that_deletes_is_refused_as_on_an_overlay():
    with pytest.raises(UnsupportedByStackError, match="tombstone"):
        check_merge(lambda state, message: state.remove(["x"]), larger, lambda *_: b"")
