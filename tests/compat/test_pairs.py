"""Journals, tokens and DUMP payloads of groups with state, replicas and sites open whole. `record` wrote them."""

import json
import tarfile

import pytest

from tests.compat.conftest import STORED
from tests.compat.pairs import pair, until_equal, write_together


@pytest.mark.sampled(12)
@pytest.mark.parametrize(
    "archive", sorted(STORED.glob("*/pairs/*.tar.xz")), ids=lambda path: f"{path.parts[-3]}-{path.name.split('.')[0]}"
)
def test_two_that_wrote_apart_come_back_as_they_were_and_merge_as_they_did(archive, tmp_path):
    scene = archive.name.removesuffix(".tar.xz")
    expected = json.loads(archive.with_name(f"{scene}.json").read_bytes())
    with tarfile.open(archive) as files:
        files.extractall(tmp_path)
    with pair(scene, tmp_path) as members:
        paris, tokyo = members
        paris.start()
        assert paris.read() == expected["paris"]
        tokyo.start()
        until_equal(members)
        assert tokyo.read() == {"values": expected["merged"], "identity": expected["tokyo"]["identity"]}
        assert tokyo.redeem(expected["keepsakes"]) == expected["keepsakes"]
        write_together(members, 4)
        assert paris.read()["values"] != expected["merged"]
