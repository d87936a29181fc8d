import random

import pytest

from causalcast.virtual.disk import Disk


@pytest.fixture
def disks(tmp_path):
    disks = {name: Disk(tmp_path / name, random.Random(1)) for name in ("seed", "a", "b")}
    yield disks
    for disk in disks.values():
        disk.close()
