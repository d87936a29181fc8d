"""The RDB reader on files that Redis and Valkey wrote, whole and damaged, and the writer beside it."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from causalcast.store.errors import ReplyError
from causalcast.store.rdb.model import RdbError, RdbKey, RdbLibrary, crc64
from causalcast.store.rdb.packed import as_listpack, listpack
from causalcast.store.rdb.reading import read_file, read_payload
from causalcast.store.rdb.writing import payload
from fuzz import rdb as target
from harness.redis_data import FAR_MS, LIBRARY, raw
from harness.store_sites import redis_server
from tests.store.rdb.samples import FILES, KEPT, VALUES, stream_id
from tests.store.world import RUNS, World


def sealed(body):
    return body + crc64(body).to_bytes(8, "little")


def entries_of(name):
    return {each.key: each for each in read_file(FILES[name].read_bytes()) if isinstance(each, RdbKey)}


@pytest.mark.parametrize("name", FILES)
def test_every_encoding_of_every_version_is_read(name):
    assert {key: each for key, each in entries_of(name).items() if each.database != 1} == {e.key: e for e in KEPT}
    assert (RdbLibrary(LIBRARY.encode()) in read_file(FILES[name].read_bytes())) == (name != "redis-6")
    (group,) = entries_of(name)[b"grouped"].value.groups
    assert (group.name, group.last_id, [*group.pending]) == (b"g", stream_id(2, 1), [stream_id(1, 1), stream_id(2, 1)])
    assert group.consumers[b"c"][-1] == stream_id(2, 1)


@pytest.mark.parametrize("name", ["redis-8", "valkey"])
def test_what_the_store_has_no_place_for_is_read_too(name):
    found = {key: each.value for key, each in entries_of(name).items()}
    assert found[b"small"].field_deadlines == found[b"large"].field_deadlines == {b"a": FAR_MS, b"b": FAR_MS + 5}
    if name == "redis-8":
        assert (found[b"vectors"].kind, found[b"array"].kind, found[b"once"].producers) == ("vectorset", "array", 1)


def test_a_file_that_is_cut_or_changed_anywhere_is_refused():
    rng = random.Random(1)
    for data in (path.read_bytes() for path in FILES.values()):
        for at in [0, 5, len(data) - 9, len(data) - 1, *rng.sample(range(len(data)), RUNS // 3)]:
            with pytest.raises(RdbError, match="cut short"):
                list(read_file(data[:at]))
            with pytest.raises(RdbError, match=r"damaged|no RDB"):
                list(read_file(data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]))
        with pytest.raises(RdbError, match="append-only"):
            list(read_file(data + b"*1\r\n$4\r\nPING\r\n"))
        assert list(read_file(data[:-8] + bytes(8))) == list(read_file(data))
    with pytest.raises(RdbError, match="unknown type 99 of RDB version 15"):
        list(read_file(sealed(b"REDIS0015c\1k\1v\xff")))


def test_changed_bytes_with_a_right_checksum_are_read_or_refused():
    rng = random.Random(2)
    for seed in target.seeds():
        for _ in range(RUNS // 6):
            at = rng.randrange(len(seed))
            target.run(seed[:at] + rng.randbytes(rng.randrange(3)) + seed[at + rng.randrange(2) :])


@settings(max_examples=40)
@given(st.lists(st.integers(-(2**63), 2**63 - 1) | st.binary() | st.sampled_from((126, 4096, 16_378)).map(bytes)))
def test_a_listpack_gives_back_its_elements(elements):
    assert listpack(as_listpack(elements)) == [b"%d" % each if isinstance(each, int) else each for each in elements]


@pytest.mark.parametrize("trailer", [b"\0\xff\xff", b"\x7f\xff"])
def test_a_listpack_is_read_in_both_forms_on_which_versions_of_redis_disagree(trailer):
    body = b"\2\0\xf0" + (16_378).to_bytes(4, "little") + bytes(16_378) + trailer + b"\7\1\xff"
    assert listpack((len(body) + 4).to_bytes(4, "little") + body) == [bytes(16_378), b"7"]


def test_a_stream_whose_node_ends_early_is_refused_in_a_file():
    for elements in ([], [1, 0, 1, b"f", 0], [1, 0, 1, b"f", 0, 2, 0, 0, b"v"]):
        node = as_listpack(elements)
        with pytest.raises(RdbError, match="damaged"):
            list(read_file(sealed(b"REDIS0009\x0f\1k\1\x10%b%c%b\1\1\1\0\xff" % (stream_id(1, 1), len(node), node))))


def test_payloads_go_between_a_site_and_redis_both_ways():
    node = World().nodes[0]
    with redis_server("--sanitize-dump-payload", "yes") as port:
        for key, value in VALUES.items():
            assert node("restore", key, b"0", payload(value)) == "OK"
            raw(port).restore(key, 0, node("dump", key))
            assert node("restore", key, b"0", raw(port).dump(key), b"replace") == "OK"
            assert read_payload(node("dump", key)) == value


@pytest.mark.parametrize(
    ("body", "error"),
    [
        (b"\2\2\1a\1a", "Bad data format"),
        (b"\1\0", "Bad data format"),
        (b"\1\x81" + b"\xff" * 8, "Bad data format"),
        (b"\5\1\1a" + b"\xff" * 8, "Bad data format"),
        (b"\0\xc3\2\x80\x7f\xff\xff\xf0\0a", "Bad data format"),
        (b"\7\x81" + bytes(8) + b"\0", "has no type 'AAAAAAAAA'"),
    ],
)
def test_restore_refuses_what_it_cannot_keep_whole(body, error):
    node = World().nodes[0]
    reply = node("restore k 0", sealed(body + b"\x0c\0"))
    assert isinstance(reply, ReplyError)
    assert (error in str(reply), node("exists k")) == (True, 0)


def test_a_small_payload_cannot_unpack_to_any_size():
    packed = b"\0a" + b"\xe0\xff\0" * 10_000
    body = b"\0\xc3\x80" + len(packed).to_bytes(4) + b"\x80" + (1 + 264 * 10_000).to_bytes(4) + packed + b"\x0c\0"
    assert read_payload(sealed(body)).content == b"a" * 2_640_001
    with pytest.raises(RdbError, match="too many bytes"):
        read_payload(sealed(body), 10**6)
