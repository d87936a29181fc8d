"""The tasks of the manual, as an operator would do them. A trial yields the name of each step once that has worked.

A step that fails raises `RunError`, `TimeoutError` or an error of a client.
"""

import contextlib
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from chaos.pods import specs
from chaos.pods.containers import PASSWORD, SECRET, Container, Engine, Spec
from harness.processes import RunError
from harness.store_sites import PATIENCE_S, until

NEW_PASSWORD: Final = "second-password-" * 4
NEW_SECRET: Final = "second-secret-" * 4
REVIEW_S: Final = 4
"""Twice the time within which a member reads a changed secret, and ends the connections that it no longer admits."""


def _wait_until_ready(containers: Sequence[Container]) -> None:
    names = ", ".join(each.name for each in containers)
    until(lambda: all(each.is_ready() for each in containers), f"{names} to be ready", 2 * PATIENCE_S)


def _ask(site: Container, *words: str, password: str = PASSWORD) -> Any:
    retry = Retry(NoBackoff(), 0)
    with redis.Redis(site.address, password=password, socket_timeout=PATIENCE_S, retry=retry) as client:
        return client.execute_command(*words)


def _require_key(sites: Sequence[Container], key: str) -> None:
    _wait_until_ready(sites)
    until(lambda: all(_ask(each, "get", key) == key.encode() for each in sites), f"the key {key} at all sites")


def _replicate(sites: Sequence[Container], key: str) -> None:
    """Write a key at the first site, and wait until all have it."""
    _wait_until_ready(sites)
    _ask(sites[0], "set", key, key)
    _require_key(sites, key)


def _store_pods(engine: Engine, replicas: int = 0) -> list[Spec]:
    return specs.pods(engine.image, "kubernetes.yaml", "store", replicas)


def compose(engine: Engine) -> Iterator[str]:
    """The three sites of the Compose file."""
    sites = engine.start(specs.services(engine.image))
    first = sites[0]
    _replicate(sites, "greeting")
    yield "three sites start and agree"
    first.execute(*engine.image.health_check)
    yield "the image's health check passes"
    if _ask(first, "info", "server")["causalcast_core"] != "compiled":
        raise RunError("the image's store runs as plain Python")
    yield "the core is compiled"
    first.send_signal(signal.SIGHUP)
    until(lambda: "SIGHUP" in first.log.read_text(), "a line on SIGHUP")
    _replicate(sites, "hung-up")
    yield "a site outlives SIGHUP"
    _ask(first, "rpush", "large", *map(str, range(5000)))  # only a large collection makes a backup fork
    _ask(first, "save")
    if first.has_children() or not _ask(first, "info", "stats")["total_forks"]:
        raise RunError("the backup has not forked, or has left its child behind")
    yield "a backup leaves no zombie"
    numbers = [each.number for each in sites]
    for site in sites:
        site.stop()
    for site, number in zip(sites, [*numbers[1:], numbers[0]], strict=True):
        site.start(number)
    _require_key(sites, "greeting")
    _replicate(sites, "again")
    yield "all stop cleanly, and return at each other's addresses"
    backup = (first.volume / "dump.rdb").read_bytes()
    for site in sites:
        site.stop()
        site.lose_volume()
    (first.volume / "backup.rdb").write_bytes(backup)
    first.spec = first.spec._replace(variables=first.spec.variables | {"CAUSALCAST_RESTORE": "/data/backup.rdb"})
    _require_key([first.start()], "greeting")
    _replicate([first, *(site.start() for site in sites[1:])], "restored")
    first.stop()
    first.start()
    _require_key(sites, "restored")
    yield "a site restores a backup, and restarts with the same settings"


def store(engine: Engine) -> Iterator[str]:
    """The tasks of the store's manifest."""
    sites = engine.start(_store_pods(engine))
    _replicate(sites, "first")
    yield "three pods start and agree"
    for site in reversed(sites):
        site.stop()
        site.start()
        _replicate(sites, site.name)
    yield "each pod is replaced"
    (added,) = engine.start(_store_pods(engine, len(sites) + 1)[-1:])
    _require_key([added], "first")
    yield "a site is added"
    added.stop()
    until(lambda: _ask(sites[0], "info")["sites_connected"] == len(sites), f"{added.name} to be missed")
    _ask(sites[0], "causal", "evict", added.name)
    until(lambda: all(_ask(each, "info")["sites"] == len(sites) for each in sites), "the eviction")
    yield "a site is removed"
    sites[0].stop(signal.SIGKILL)
    sites[0].lose_volume()
    sites[0].start()
    _require_key(sites, "first")
    yield "a lost volume is replaced"
    for step, secret in enumerate((f"{SECRET}\n{NEW_SECRET}", NEW_SECRET)):
        for site in sites:  # each kubelet writes the files in its own time
            site.write_secrets(secret=secret)
            time.sleep(REVIEW_S)
            _replicate(sites, f"secret-{step}-{site.name}")
    yield "the secret changes in two steps, and no pod is cut off"
    for site in sites:
        site.write_secrets(NEW_PASSWORD, NEW_SECRET)
    until(lambda: all(_ask(each, "ping", password=NEW_PASSWORD) for each in sites), "the new password")
    yield "the password changes"


def restore(engine: Engine) -> Iterator[str]:
    """The manual's steps for restoring a backup on Kubernetes, in a store with a home and a place."""
    rules = ["--home=lock:*=store-0,store-1,store-2", "--place=eu:*=store-0,store-1"]
    sites = engine.start([spec._replace(line=spec.line + rules) for spec in _store_pods(engine)])
    first = sites[0]
    keys = "plain", "lock:a", "eu:a"

    def has_rules() -> bool:
        with contextlib.suppress(redis.ResponseError):
            return all(_ask(first, "set", key, key) for key in keys) and bool(_ask(first, "causal", "places"))
        return False

    _wait_until_ready(sites)
    until(has_rules, "the home and the place")
    _ask(first, "save")
    backup = (first.volume / "dump.rdb").read_bytes()
    yield "a backup is made"
    for site in sites:
        site.stop()
        site.lose_volume()
    _wait_until_ready([site.start() for site in sites])
    first.execute("sh", "-c", "cat > /data/import.rdb", data=backup)
    first.execute("causalcast", "store", "import", "/data/import.rdb")
    first.execute("rm", "/data/import.rdb")
    for key in keys:
        _require_key(sites, key)
    yield "it is imported into new volumes"
    first.stop()
    first.start()
    _require_key(sites, "plain")
    yield "the pod restarts"


def _mosquitto(program: str, node: Container, *words: str, password: str = PASSWORD) -> str | None:
    """Return what a client prints, or `None` if it fails."""
    login = ["-u", "ann", "-P", password] if password else []
    line = [f"mosquitto_{program}", "-h", node.address, "-q", "1", *login, *words]
    done = subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    return None if done.returncode else done.stdout.strip()


def _cross(nodes: Sequence[Container], topic: str, password: str = PASSWORD) -> None:
    """Publish a retained message at the last node, and wait until all have it."""

    def has_arrived(node: Container) -> bool:
        return _mosquitto("sub", node, "-C", "1", "-W", "5", "-t", topic, password=password) == topic

    _wait_until_ready(nodes)
    publish = "-r", "-t", topic, "-m", topic
    until(lambda: _mosquitto("pub", nodes[-1], *publish, password=password) is not None, f"{topic} to be published")
    until(lambda: all(map(has_arrived, nodes)), f"{topic} at all nodes")


def _node_pods(engine: Engine, sites: int = 0) -> list[Spec]:
    manifest = "node-kubernetes.yaml"
    return specs.pods(engine.image, manifest, "mqtt-root") + specs.pods(engine.image, manifest, "mqtt-site", sites)


def mqtt(engine: Engine) -> Iterator[str]:
    """The tasks of the manifest for a tree of brokers."""
    nodes = engine.start(_node_pods(engine))
    _cross(nodes, "first")
    yield "three pods start, and a message crosses"
    for node in nodes:
        if _mosquitto("pub", node, "-t", "door", "-n", password="") is not None:
            raise RunError(f"{node.name} serves a client without a password")
        if "is not a setting" in node.log.read_text():
            raise RunError(f"{node.name} warns of a variable of the image")
        node.execute("causalcast", "status", "/tmp/control", "--check")
    yield "each demands the password, and answers at its control socket"
    for node in nodes:
        node.stop()
        node.start()
        _cross(nodes, f"replaced/{node.name}")
    yield "each pod is replaced"
    (added,) = engine.start(_node_pods(engine, len(nodes))[-1:])
    _cross([*nodes, added], "added")
    added.stop()
    nodes[0].execute("causalcast", "evict", f"hq.{added.name}", "/tmp/control")
    yield "a site is added and removed"
    for node in nodes:
        node.stop(signal.SIGKILL)
        node.lose_volume()
        node.start()
        _cross(nodes, f"lost/{node.name}")
    yield "each pod loses its volume"
    for node in nodes:
        node.stop(signal.SIGKILL)
    _cross([node.start() for node in nodes], "moved")
    yield "all pods get new addresses at once"
    for node in nodes:
        node.write_secrets(NEW_PASSWORD)
    _cross(nodes, "password", NEW_PASSWORD)
    yield "the password changes"


def ipv6(engine: Engine) -> Iterator[str]:
    """Both manifests in a cluster that has only IPv6."""
    _replicate(engine.start(_store_pods(engine)), "six")
    yield "three sites start and agree"
    engine.close()
    _cross(engine.start(_node_pods(engine)), "six")
    yield "three nodes start, and a message crosses"


class Trial(NamedTuple):
    """A list of steps, and the network that they need."""

    steps: Callable[[Engine], Iterator[str]]
    has_ipv6: bool = False


TRIALS: Final = {
    "compose": Trial(compose),
    "store": Trial(store),
    "restore": Trial(restore),
    "mqtt": Trial(mqtt),
    "ipv6": Trial(ipv6, has_ipv6=True),
}
