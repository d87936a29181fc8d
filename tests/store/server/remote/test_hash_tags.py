"""A side key, which has the name of its key as hash tag, has the home of that key."""

import pytest

from causalcast.store.engine.homes.patterns import hash_tag
from harness.store_sites import Cluster
from tests.store.side_keys import release, settle

ALL = "paris,london,tokyo"


@pytest.mark.parametrize(
    ("key", "tag"), [(b"a{b}c", b"b"), (b"{a}{b}", b"a"), (b"a{}{b}", b""), (b"a{{b}}", b"{b"), (b"a}b{c", b"")]
)
def test_a_tag_is_that_of_redis_cluster(key, tag):
    assert hash_tag(key) == tag


@pytest.mark.sampled(1)
@pytest.mark.parametrize("is_by_flag", [True, False])
def test_a_lock_is_released_together_with_its_latch_also_after_a_restore(tmp_path, is_by_flag):
    with Cluster(tmp_path, direct=True) as cluster:
        paris = cluster.add("paris", "--place=eu:*=paris", *[f"--home=lock*={ALL}"] * is_by_flag)
        london = cluster.add("london")
        cluster.add("tokyo")
        if not is_by_flag:
            paris.causal("HOME", "lock*", ALL)
        assert release(london) == 1
        assert london.client.set("eu:{lock:report}", 1)
        assert [site.client.dbsize() for site in (paris, london)] == [2, 1]
        paris.causal("HOME", "other*", "paris")
        assert release(london) == 1
        paris.client.save()
    (tmp_path / "again").mkdir()
    with Cluster(tmp_path / "again", direct=True) as cluster:
        cluster.add("paris", "--restore", str(next(tmp_path.glob("*.rdb"))))
        london = cluster.add("london")
        cluster.add("tokyo")
        settle(cluster)
        assert release(london) == 1


def test_the_side_key_of_a_free_key_is_free(tmp_path):
    with Cluster(tmp_path, direct=True) as cluster:
        paris = cluster.add("paris", "--exact", ALL, "--free", "lock*")
        assert release(paris) == 1  # without a quorum
