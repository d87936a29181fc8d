"""`bulk_from`: `load` gets each stored row once, from the mapping or from `take_bulk`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

import causalcast
from causalcast.runtime.hosts.bulk_rows import BulkRows
from causalcast.runtime.journal.database import encoded_keys
from tests.runtime.cluster import run
from tests.runtime.counters import counters
from tests.runtime.internals import with_store_options

KEYS = st.sampled_from(["", "!", "a", "m", "m0", "n", "z", "é", "\ud800", "\U0001f600"])
VALUES = st.sampled_from([b"", b"1", bytes(3 * 2**20)])
ROWS = {f"{letter}{number}": b"%d" % number for letter in "az" for number in range(50)}


def flat(groups):
    return [row for keys, values in groups for row in zip(keys, values, strict=True)]


@given(st.dictionaries(KEYS, VALUES), st.lists(st.dictionaries(KEYS, st.none() | VALUES)), st.integers(1, 4))
def test_each_row_comes_once_with_its_last_value(stored, records, at_once):
    bulk = BulkRows("m")
    others = {}
    keys = list(stored)
    for start in range(0, len(keys), at_once):
        some = keys[start : start + at_once]
        others.update(bulk.add_stored((encoded_keys(some), [stored[key] for key in some])))
    model = dict(stored)
    for changes in records:
        others.update(bulk.change(changes))
        model.update(changes)
    assert others == {key: value for key, value in model.items() if key < "m"}
    assert sorted(flat(bulk.take())) == sorted(row for row in model.items() if row[0] >= "m" and row[1] is not None)
    assert not bulk


@pytest.mark.sampled(3)
@pytest.mark.parametrize("comes_by", ["close", "kill", "join"])
@pytest.mark.parametrize("takes", [False, True])
def test_load_gets_the_rows_and_later_members_get_them_too(tmp_path, comes_by, takes):
    async def main():
        async with counters(tmp_path) as members:
            a = await members.open("a")
            a.state.update(ROWS | {"a-gone": b"", "z-gone": b"", "z0": b"old"})
            await a.close()
            a = await members.open("a")
            a.state.remove(["a-gone", "z-gone"])
            a.state["z0"] = ROWS["z0"]
            await a.commit()
            if comes_by != "join":
                members.kill(a) if comes_by == "kill" else await a.close()
            own = {}

            def load():
                assert member.state.has_bulk
                assert dict(member.state) == {key: value for key, value in ROWS.items() if key < "m"}
                if takes:
                    own.update([*member.state.items(), *flat(member.state.take_bulk())])
                    member.state.delegate(own.items)

            name, contacts = ("b", [a]) if comes_by == "join" else ("a", [])
            member = with_store_options(members.group(name, *contacts, load=load), bulk_from="m")
            async with member:
                assert (own if takes else dict(member.state)) == ROWS
                assert not member.state.has_bulk
                assert dict((await members.open("c", member)).state) == ROWS
            assert dict((await members.open(name)).state) == ROWS

    run(main())


@pytest.mark.parametrize(
    ("bulk_from", "load", "text"), [("m", None, "give load too"), ("", list, "no control character")]
)
def test_a_useless_bulk_from_is_refused(bulk_from, load, text):
    with pytest.raises(ValueError, match=text):
        with_store_options(causalcast.open("a", listen="127.0.0.1:0", apply=repr, load=load), bulk_from=bulk_from)
