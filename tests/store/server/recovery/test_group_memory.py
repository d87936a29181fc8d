"""In a container that Linux ends as a whole, a backup's child is ended before the limit of memory."""

import pytest

from causalcast.store.server.recovery import group_memory
from tests.store.server.nearby import run

NEAR_LIMIT = {
    "memory.oom.group": "1",
    "memory.max": "1000",
    "memory.current": "990",
    "memory.stat": "anon 950\nactive_file 10\ninactive_file 20\nslab_reclaimable 10",
}


@pytest.fixture
def container(tmp_path, limits):
    """Gives a function that writes the files of this process's control group."""
    (folder := tmp_path / "pod").mkdir()
    (tmp_path / "cgroup").write_text("0::/pod\n")
    limits(group_memory, OWN_GROUP=tmp_path / "cgroup", GROUPS=tmp_path)

    def write(files):
        for name, text in files.items():
            (folder / name).write_text(f"{text}\n")

    return write


@pytest.mark.parametrize(
    "harmless",
    [
        {"memory.oom.group": "0"},
        {"memory.max": "max"},
        {"memory.stat": "anon 90\nactive_file 400\ninactive_file 500\nslab_reclaimable 0"},
    ],
)
def test_only_memory_that_would_end_the_site_counts(container, harmless):
    assert not group_memory.is_about_to_end_all()
    container(NEAR_LIMIT)
    assert group_memory.is_about_to_end_all()
    container(harmless)
    assert not group_memory.is_about_to_end_all()


def test_near_the_limit_the_backup_fails_and_the_site_goes_on(container, tmp_path):
    async def scenario(sites):
        paris = await sites.dial("paris")
        await paris([b"rpush", b"large", *[b"x"] * 5000])
        container(NEAR_LIMIT)
        assert "near its limit of memory" in await paris("save")
        assert await paris("llen large") == 5000

    run(tmp_path, scenario, ["paris"], dir=tmp_path)
