"""The journals of cubes, trees, MQTT nodes and overlays open whole, from each release. `record` wrote them."""

import json
import tarfile

import pytest

from harness.releases import COMMITS
from tests.compat.conftest import STORED
from tests.compat.systems import play, scenes_of


@pytest.mark.sampled(24)
@pytest.mark.parametrize(("release", "scene"), [(each, scene) for each in COMMITS for scene in scenes_of(each)])
def test_members_that_were_all_stopped_start_on_this_code_and_have_everything_once(release, scene, tmp_path):
    folder = STORED / release / "systems"
    stored = json.loads((folder / f"{scene}.json").read_bytes())
    with tarfile.open(folder / f"{scene}.tar.xz") as files:
        files.extractall(tmp_path)
    play(scene, tmp_path, lambda members: members.check(stored))
