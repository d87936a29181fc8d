"""One file of settings logs `audit --topic` and `watch` in over TLS, in either dialect, on a real broker."""

import json
import subprocess
import sys
import time

import pytest
import trustme
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from cryptography.hazmat.primitives import serialization

from conformance.java_servers import kafka_broker
from harness.ports import HOST

pytestmark = pytest.mark.timeout(600)

USER = "auditor"
PASSWORD = "of-this-test"
RECORDS = 100
LOST = 50
MAPPING = """
fields = {process = "pod", event = "event", time = "time", partition = "partition", offset = "offset"}
events = {acknowledged = "done"}
"""
OF_LIBRDKAFKA = f"""
security.protocol=sasl_ssl
sasl.mechanisms=PLAIN
sasl.username={USER}
sasl.password={PASSWORD}
"""
OF_JAVA = f"""
security.protocol=SASL_SSL
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \\
    username="{USER}" password="{PASSWORD}";
ssl.truststore.type=PEM
"""


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("kafka")


@pytest.fixture(scope="module")
def servers(folder, authority):
    """Yield the address of a broker with the topic `orders`. Its consumer's log is a file, and the topic `logs`."""
    issued = authority.issue_cert(HOST)
    key = serialization.load_pem_private_key(issued.private_key_pem.bytes(), None)
    in_pkcs8 = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (folder / "broker.pem").write_bytes(key.private_bytes(*in_pkcs8) + issued.cert_chain_pems[0].bytes())
    began = int(time.time()) - 3600
    lines = [
        json.dumps({"pod": "billing", "event": "done", "time": began + n, "partition": 0, "offset": n})
        for n in range(RECORDS)
        if n != LOST
    ]
    (folder / "billing.log").write_text("".join(f"{line}\n" for line in lines))
    (folder / "mapping.toml").write_text(MAPPING)
    with kafka_broker(folder, USER, PASSWORD, folder / "broker.pem") as (plain, guarded):
        admin = AdminClient({"bootstrap.servers": plain})
        for created in admin.create_topics([NewTopic("orders", 1), NewTopic("logs", 1)]).values():
            created.result()
        producer = Producer({"bootstrap.servers": plain, "enable.idempotence": True})
        for n in range(RECORDS):
            producer.produce("orders", b"order", timestamp=(began + n) * 1000)
        for line in lines:
            producer.produce("logs", line)
        assert producer.flush(120) == 0
        yield guarded


def settings_for(dialect, authority, file):
    """Return the text of a file of settings that trusts one authority."""
    pem = authority.cert_pem.bytes().decode()
    file.write_text(f"# Főtanúsítvány\n{pem}", encoding="utf-8")  # as the bundles of systems have it
    continued = " \\\n    ".join(pem.splitlines())
    return {
        "librdkafka": f"{OF_LIBRDKAFKA}ssl.ca.location={file}\n",
        "java": f"{OF_JAVA}ssl.truststore.location={file}\n",
        "java, inline": f"{OF_JAVA}ssl.truststore.certificates={continued}\n",
    }[dialect]


@pytest.fixture
def run(servers, folder, tmp_path):
    def with_login(command, dialect, authority):
        (tmp_path / "client").write_text(settings_for(dialect, authority, tmp_path / "ca.pem"))
        arguments = {
            "audit": ["billing.log", "--topic", f"kafka://{servers}/orders", "--group", "billing", "--engine", "local"],
            "watch": [f"kafka://{servers}/logs", "--state", tmp_path / "state", "--until-quiet", "1"],
        }[command]
        arguments += ["--mapping", "mapping.toml", "--grace", "5", "--json", "--kafka-option", tmp_path / "client"]
        program = [sys.executable, "-m", "causalcast", command, *arguments]
        done = subprocess.run(program, cwd=folder, capture_output=True, text=True, check=False)
        assert PASSWORD not in done.stdout + done.stderr
        return done

    return with_login


@pytest.mark.parametrize("dialect", ["librdkafka", "java", "java, inline"])
@pytest.mark.parametrize("command", ["audit", "watch"])
def test_the_login_finds_the_loss(run, authority, command, dialect):
    done = run(command, dialect, authority)

    assert done.returncode == 1, done.stderr
    assert json.loads(done.stdout)["counts"] == {"lost": 1}


@pytest.mark.parametrize("dialect", ["librdkafka", "java"])
@pytest.mark.parametrize(
    ("command", "cause"), [("audit", "certificate verify failed"), ("watch", "unable to find valid certification path")]
)
def test_a_wrong_authority_is_named_without_a_second_attempt(run, command, cause, dialect):
    done = run(command, dialect, trustme.CA())

    assert done.returncode == 2
    assert cause in done.stderr.splitlines()[-1]
    assert "Trying again" not in done.stderr
