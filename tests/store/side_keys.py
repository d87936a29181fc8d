"""A lock that is released together with a side key, as Redisson does it."""

import redis

from harness.store_sites import until

RELEASE = "redis.call('setex', KEYS[2], 10, 'released') return redis.call('unlink', KEYS[1])"
LATCH = "latch:{lock:report}:1"


def release(site):
    site.client.hset("lock:report", "owner", 1)
    try:
        return site.client.eval(RELEASE, 2, "lock:report", LATCH)
    except redis.ResponseError as error:
        return str(error).split()[0]


def settle(cluster):
    until(lambda: all(site.client.info("causal")["homes_settled"] for site in cluster.sites), "the table of homes")
