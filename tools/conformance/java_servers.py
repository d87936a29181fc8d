"""Runs a Kafka broker and an HDFS on loopback, from the jars that their makers publish on Maven Central.

It needs Java 25 and Maven 3.10. The jars are kept in build/conformance/jars.
"""

import contextlib
import fcntl
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from conformance.redis_suite import FOLDER
from harness.ports import HOST, free_address
from harness.processes import running

JAVA: Final = ("java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
START_SECONDS: Final = 240
_LOGGING: Final = ("org.slf4j:slf4j-api:2.0.20", "org.slf4j:slf4j-simple:2.0.20")
ARTIFACTS: Final = {
    "kafka": ("org.apache.kafka:kafka_2.13:4.4.0", *_LOGGING),
    "hdfs": ("org.apache.hadoop:hadoop-client-minicluster:3.5.0", "ch.qos.reload4j:reload4j:1.2.27", *_LOGGING),
    "spring": ("org.springframework.boot:spring-boot-starter-kafka:4.2.1",),
    "clients": (
        "redis.clients:jedis:8.0.2",
        "io.lettuce:lettuce-core:7.9.0.RELEASE",
        "org.redisson:redisson:4.9.0",
        "org.springframework.session:spring-session-data-redis:4.2.0",
        *_LOGGING,
    ),
}
_DEPENDENCY: Final = "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"
_PROJECT: Final = """<project><modelVersion>4.0.0</modelVersion>
<groupId>causalcast</groupId><artifactId>jars</artifactId><version>0</version><dependencies>{}</dependencies></project>"""


def class_path(name: str) -> str:
    """Return the class path of one of `ARTIFACTS`, which Maven fetches at the first call."""
    folder = FOLDER / "jars" / name
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # pytest's workers may ask at the same time
        if not (folder / "fetched").exists():
            dependencies = "".join(_DEPENDENCY.format(*each.split(":")) for each in ARTIFACTS[name])
            (folder / "pom.xml").write_text(_PROJECT.format(dependencies))
            goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
            subprocess.run(
                ["mvn", "-B", "-q", goal, "-DincludeScope=runtime", "-DoutputDirectory=."], cwd=folder, check=True
            )
            (folder / "fetched").touch()
    return f"{folder}/*"


@contextlib.contextmanager
def java_program(arguments: Sequence[str], log: Path, ready: str) -> Iterator[None]:
    """Run Java until the block ends with a kill. The block begins once the `log` has the text `ready`."""
    with log.open("w") as out, running([*JAVA, *arguments], stdout=out, stderr=out, cwd=log.parent) as process:
        deadline = time.monotonic() + START_SECONDS
        while ready not in log.read_text():
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{log.name} did not start: {log.read_text()[-2000:]}")
            time.sleep(0.2)
        yield


@contextlib.contextmanager
def kafka_broker(folder: Path, user: str, password: str, key_store: Path | None = None) -> Iterator[tuple[str, str]]:
    """Yield two addresses of an empty broker: an open one, and one that asks for the password by SASL PLAIN.

    With a `key_store`, a file of PEM with a key in PKCS #8 and its certificate, the second address speaks TLS.
    """
    protocol = "SASL_PLAINTEXT" if key_store is None else "SASL_SSL"
    plain, guarded, controller = (free_address() for _ in range(3))
    login = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_{user}="{password}";'
    settings = {
        "node.id": 1,
        "process.roles": "broker,controller",
        "listeners": f"PLAINTEXT://{plain},GUARDED://{guarded},CONTROLLER://{controller}",
        "controller.listener.names": "CONTROLLER",
        "listener.security.protocol.map": f"PLAINTEXT:PLAINTEXT,GUARDED:{protocol},CONTROLLER:PLAINTEXT",
        "controller.quorum.voters": f"1@{controller}",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.guarded.plain.sasl.jaas.config": login,
        "log.dirs": folder / "data",
        "group.initial.rebalance.delay.ms": 0,
        "log.cleaner.backoff.ms": 500,
        "log.cleaner.dedupe.buffer.size": 2**23,
        "transaction.state.log.min.isr": 1,
    }
    if key_store is not None:
        settings |= {"ssl.keystore.type": "PEM", "ssl.keystore.location": key_store}
    for internal in ("offsets.topic", "transaction.state.log"):
        settings |= {f"{internal}.replication.factor": 1, f"{internal}.num.partitions": 1}
    (file := folder / "broker.properties").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    jars = ("-cp", class_path("kafka"))
    formatting = ["kafka.tools.StorageTool", "format", "--cluster-id", "Y29uZm9ybWFuY2UtdGVzdA", "--config", file]
    subprocess.run([*JAVA, *jars, *formatting], check=True, capture_output=True)
    with java_program([*jars, "kafka.Kafka", str(file)], folder / "broker.log", "Kafka Server started"):
        yield plain, guarded


@contextlib.contextmanager
def hdfs(folder: Path) -> Iterator[str]:
    """Yield the URI of an empty HDFS with one data node."""
    root = f"hdfs://{free_address()}"
    settings = {"fs.defaultFS": root, "hadoop.tmp.dir": folder, "dfs.datanode.hostname": HOST, "dfs.replication": 1}
    for name in ("namenode.http-address", "datanode.address", "datanode.ipc.address", "datanode.http.address"):
        settings[f"dfs.{name}"] = free_address()
    properties = "".join(
        f"<property><name>{key}</name><value>{value}</value></property>" for key, value in settings.items()
    )
    (folder / "hdfs-site.xml").write_text(f"<configuration>{properties}</configuration>")
    jars = ("-cp", f"{folder}:{class_path('hdfs')}")
    name_node = (*jars, "org.apache.hadoop.hdfs.server.namenode.NameNode")
    data_node = (*jars, "org.apache.hadoop.hdfs.server.datanode.DataNode")
    subprocess.run([*JAVA, *name_node, "-format"], check=True, capture_output=True)
    with (
        java_program(name_node, folder / "name-node.log", "RPC up at"),
        java_program(data_node, folder / "data-node.log", "sent block report"),
    ):
        yield root
