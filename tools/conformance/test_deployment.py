"""The files of `deploy/`, as far as one machine without a container engine can try them.

Their command lines and variables start three real sites or nodes. Only folders, hosts and ports are replaced. Each file
also passes the validator of the program that it is for, which `tools/scripts/validators.py` installs. A missing
validator is a failure.
"""

from __future__ import annotations

import contextlib
import http.client
import itertools
import os
import re
import secrets
import shlex
import shutil
import socket
import subprocess
import sys
import tomllib
from pathlib import Path

import dockerfile
import pytest
import yaml
from paho import mqtt
from paho.mqtt import publish, subscribe

from conformance.redis_suite import FOLDER
from harness.ports import free_port
from harness.processes import ROOT, SyncChild, running
from harness.store_sites import PATIENCE_S, connect, until

DEPLOY = ROOT / "deploy"
PROGRAM = os.environ.get("CAUSALCAST_PROGRAM", str(Path(sys.executable).with_name("causalcast")))
"""Another installation may be named, such as the one that the container file's `pip install` makes."""
IMAGE = (DEPLOY / "Containerfile").read_text()
UNIT = (DEPLOY / "causalcast-store.service").read_text()
IMAGE_VARIABLES = dict(re.findall(r"(?m)^ENV (CAUSALCAST_\w+)=(.*)", IMAGE))
ENTRYPOINT = yaml.safe_load(re.search(r"ENTRYPOINT (.*)", IMAGE)[1])
HEALTHCHECK = yaml.safe_load(re.search(r"HEALTHCHECK .* CMD (.*)", IMAGE)[1])


def compose():
    for name, service in yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"].items():
        yield name, [*ENTRYPOINT, *service["command"]], IMAGE_VARIABLES | service["environment"]


def kubernetes():
    *_, stateful_set = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
    for number in range(stateful_set["spec"]["replicas"]):
        name = f"store-{number}"
        arguments = [each.replace("$(POD)", name).replace("$(NAMESPACE)", "shop") for each in container["args"]]
        yield name, [*ENTRYPOINT, *arguments], IMAGE_VARIABLES | {"CAUSALCAST_PORT": "tcp://127.0.0.1:1"}


def systemd():
    for host in tomllib.loads((DEPLOY / "store.toml").read_text())["join"]:
        name, unit = host.partition(".")[0], UNIT
        for specifier, value in {
            "%l": name,
            "%H": f"{name}.example",
            "%S/causalcast": "/data",
            "%d": "/run/secrets",
        }.items():
            unit = unit.replace(specifier, value)
        variables = dict(re.findall(r"(?m)^Environment=(\w+)=(.*)", unit)) | {"NOTIFY_SOCKET": "/data/notify"}
        yield name, shlex.split(re.search(r"ExecStart=(.*)", unit)[1]), variables


def nodes_on_kubernetes():
    *_, root, sites = yaml.safe_load_all((DEPLOY / "node-kubernetes.yaml").read_text())
    for stateful_set in (root, sites):
        (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
        variables = {each["name"]: each["value"] for each in container["env"] if "value" in each}
        for number in range(stateful_set["spec"]["replicas"]):
            name = f"{stateful_set['metadata']['name']}-{number}"
            arguments = [each.replace("$(POD)", name).replace("$(NAMESPACE)", "shop") for each in container["args"]]
            yield name, [*container["command"], *arguments], IMAGE_VARIABLES | variables


def nodes_under_systemd():
    unit = (DEPLOY / "causalcast-node.service").read_text()
    unit = re.sub("%[St]/causalcast-node", "/data", unit).replace("%d", "/run/secrets")
    variables = dict(re.findall(r"(?m)^Environment=(\w+)=(.*)", unit))
    for name in ("hq", "oslo", "rome"):
        yield name, shlex.split(re.search(r"ExecStart=(.*)", unit)[1].replace("%H", f"{name}.example")), variables


def node_settings(machine):
    """Return the file of settings, edited for one machine as its comments say."""
    text = (DEPLOY / "node.toml").read_text()
    if machine == "hq":
        return re.sub(r"(?m)^(name|join) = .*|^# (?=(name|join) = )", "", text)
    return text.replace("hq.oslo", f"hq.{machine}")


class Machine:
    """What a container or a unit gives its process, in a folder of its own."""

    def __init__(self, folder, name, line, variables, listens):
        self.folder, self._listens = folder / name, listens
        self._ports = {"7400": listens[name], "9400": free_port(), "1883": free_port()}
        self.folder.mkdir()
        self.line = [PROGRAM, *map(self.placed, line[1:])]
        self.variables = {name: self.placed(value) for name, value in variables.items()}
        self.password = (folder / "password").read_text()

    def placed(self, text):
        text = re.sub(r"(?:0\.0\.0\.0|127\.0\.0\.1):([79]400|1883)", lambda m: f"127.0.0.1:{self._ports[m[1]]}", text)
        text = re.sub(r"\b([a-z][\w-]*)[\w.-]*:7400", lambda m: f"127.0.0.1:{self._listens[m[1]]}", text)
        folders = {"/data": self.folder, "/etc/causalcast": self.folder, "/run/secrets": self.folder.parent}
        folders["/tmp/control"] = self.folder / "control"
        return re.sub("|".join(folders), lambda m: str(folders[m[0]]), text.replace("0.0.0.0", "127.0.0.1"))

    def start(self, **options):
        self.process = SyncChild(self.line, env=self.variables, cwd=self.folder, **options)

    def is_healthy(self):
        check = [sys.executable, *map(self.placed, HEALTHCHECK[1:])]
        return subprocess.run(check, capture_output=True, check=False).returncode == 0

    def samples(self):
        """Return the value of each series of /metrics."""
        with contextlib.closing(http.client.HTTPConnection(self.placed("127.0.0.1:9400"))) as connection:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        return dict(line.rsplit(" ", 1) for line in lines if not line.startswith("#"))

    def stop(self):
        self.process.terminate()
        assert self.process.wait(PATIENCE_S) == 0


class SiteMachine(Machine):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        if any(word.endswith("store.toml") for word in self.line):
            (self.folder / "store.toml").write_text(self.placed((DEPLOY / "store.toml").read_text()))
        port = free_port()
        self.line.append(f"--port={port}")
        self.client = connect(port, password=self.password)

    def stop(self):
        super().stop()
        self.client.connection_pool.disconnect()


class NodeMachine(Machine):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        if any(word.endswith("node.toml") for word in self.line):
            (self.folder / "node.toml").write_text(self.placed(node_settings(self.folder.name)))
        self.log = self.folder / "log"
        self.anonymous = {"hostname": "127.0.0.1", "port": self._ports["1883"]}
        self.login = self.anonymous | {"auth": {"username": "ann", "password": self.password}}

    def start(self):
        with self.log.open("a") as log:
            super().start(stderr=log)

    def is_healthy(self):
        assert self.process.poll() is None, self.log.read_text()
        return super().is_healthy()


def machines_of(folder, platform, kind=SiteMachine):
    for name in ("password", "secret"):
        (folder / name).touch(0o640)
        (folder / name).write_text(secrets.token_hex(32))
    listens = {name: free_port() for name, _, _ in platform()}
    return [kind(folder, *each, listens) for each in platform()]


@pytest.mark.parametrize("platform", [compose, kubernetes, systemd])
def test_three_sites_start_roll_and_replace_a_lost_volume(tmp_path, platform):
    first, *others = machines = machines_of(tmp_path, platform)
    with contextlib.ExitStack() as exits:
        supervisor = exits.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        supervisor.bind(str(first.folder / "notify"))
        supervisor.settimeout(PATIENCE_S)
        for machine in machines:
            machine.start()
            exits.callback(lambda machine=machine: (machine.process.kill(), machine.process.wait()))
        while platform is systemd and b"READY=1" not in supervisor.recv(4096):
            pass
        for machine in machines:
            until(machine.client.ping)
            assert machine.is_healthy()
        for count, (machine, other) in enumerate(zip(machines, [*others, first], strict=True), 1):
            machine.stop()
            assert not machine.is_healthy()
            other.client.incr("restarts")
            if machine is machines[-1]:
                for file in machine.folder.glob("journal*"):
                    file.unlink()
            machine.start()
            until(machine.client.ping)
            assert machine.client.get("restarts") == b"%d" % count
        until(lambda: [first.client.info()[each] for each in ("sites", "sites_connected")] == [3, 3])


def installed(program):
    found = shutil.which(program, path=ROOT / "build/validators/bin") or shutil.which(program)
    assert found, f"{program} is missing: run tools/scripts/validators.py, or install it"
    return found


def checked(program, *arguments, **options):
    done = subprocess.run([installed(program), *arguments], capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done


@pytest.fixture(scope="module")
def promtool():
    """The one on the PATH, else that of Debian's package, which is only unpacked: installing it starts a server."""
    if found := shutil.which("promtool"):
        return found
    folder = FOLDER / "prometheus"
    program = folder / "usr/bin/promtool"
    if not program.exists():
        folder.mkdir(parents=True, exist_ok=True)
        checked("apt-get", "-qq", "download", "prometheus", cwd=folder)
        checked("dpkg-deb", "--extract", max(folder.glob("*.deb")), folder)
    return program


def test_the_alert_rules_pass_their_tests(promtool):
    tested = re.findall(r"alertname: (\w+)", (DEPLOY / "alerts_test.yaml").read_text())
    assert set(re.findall(r"- alert: (\w+)", (DEPLOY / "alerts.yaml").read_text())) == set(tested)
    checked(promtool, "check", "rules", DEPLOY / "alerts.yaml")
    checked(promtool, "test", "rules", DEPLOY / "alerts_test.yaml")


def test_a_new_deployment_raises_no_alert_until_a_pod_stops_answering(tmp_path, promtool):
    first, *_ = machines = machines_of(tmp_path, kubernetes)
    with contextlib.ExitStack() as exits:
        for machine in machines:
            machine.start()
            exits.callback(lambda machine=machine: (machine.process.kill(), machine.process.wait()))
        for machine in machines:
            until(machine.client.ping)
        until(lambda: first.client.info()["sites_connected"] == 3)
        first.client.set("greeting", "hello")
        samples = first.samples()
    for rule in yaml.safe_load((DEPLOY / "alerts.yaml").read_text())["groups"][0]["rules"]:
        metrics = set(re.findall(r"causalcast_\w+", rule["expr"]))
        for series in (each for each in samples if each.partition("{")[0] in metrics):
            for label in re.findall(r"\$labels\.(\w+)", rule["annotations"]["summary"]):
                assert f"{label}=" in series
    *_, stateful_set = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    pod_labels = stateful_set["spec"]["template"]["metadata"]["labels"].items()
    labels = ",".join(f'{re.sub("[./]", "_", name)}="{value}"' for name, value in pod_labels)
    rules = (DEPLOY / "alerts.yaml").read_text()
    watched = {name: value for name, value in samples.items() if name.partition("{")[0] in rules}
    # promtool's clock begins in 1970, when the time 0 of a site without a backup is not long ago.
    series = [{"series": name, "values": f"_x600 {float(value):f}x300"} for name, value in watched.items()]
    series.append({"series": f'up{{job="kubernetes-pods",{labels}}}', "values": "_x600 1x290 0x10"})
    questions = [
        {"expr": "count by (alertname) (ALERTS)", "eval_time": "74h", "exp_samples": []},
        {
            "expr": "count by (alertname) (ALERTS)",
            "eval_time": "75h",
            "exp_samples": [{"labels": '{alertname="CausalcastSiteDown"}', "value": 1}],
        },
    ]
    test = {"interval": "5m", "input_series": series, "promql_expr_test": questions}
    (file := tmp_path / "new.yaml").write_text(
        yaml.safe_dump({"rule_files": [str(DEPLOY / "alerts.yaml")], "evaluation_interval": "5m", "tests": [test]})
    )
    checked(promtool, "test", "rules", file)


@contextlib.contextmanager
def tree_of(folder, platform):
    machines = machines_of(folder, platform, NodeMachine)
    with contextlib.ExitStack() as exits:
        for machine in machines:
            machine.start()
            exits.callback(lambda machine=machine: (machine.process.kill(), machine.process.wait()))
        for machine in machines:
            until(machine.is_healthy)
        yield machines


@pytest.mark.parametrize("platform", [nodes_on_kubernetes, nodes_under_systemd])
def test_three_nodes_are_one_guarded_broker_over_restarts_and_lost_volumes(tmp_path, platform):
    with tree_of(tmp_path, platform) as machines:
        for machine in machines:
            assert "is no setting" not in machine.log.read_text()
            with pytest.raises(mqtt.MQTTException):
                publish.single("door", **machine.anonymous)
            status = [PROGRAM, "status", machine.placed("127.0.0.1:7400")]
            assert "secret" in subprocess.run(status, capture_output=True, text=True, check=False).stderr
            assert checked(PROGRAM, "status", machine.folder / "control", "--check").stdout == "ready\n"
        for step, (is_lost, machine) in enumerate(itertools.product((False, True), machines)):
            machine.stop()
            if is_lost:
                for file in machine.folder.glob("journal*"):
                    file.unlink()
            machine.start()
            until(machine.is_healthy)
            publish.single(f"step/{step}", b"done", qos=1, retain=True, **machine.login)
            for each in machines:
                assert subscribe.simple(f"step/{step}", **each.login).payload == b"done"


def test_healthy_nodes_raise_no_alert_and_a_dead_peer_raises_one(tmp_path, promtool):
    with tree_of(tmp_path, nodes_on_kubernetes) as (root, site, _):
        healthy = root.samples()
        site.process.kill()
        until(lambda: any('state="silent"' in name for name in root.samples()))
        afterwards = root.samples()
    tests = []
    for samples, alerts in ((healthy, []), (afterwards, ["CausalcastMemberPeerSilent"])):
        series = [{"series": name, "values": f"{float(value):f}x70"} for name, value in samples.items()]
        expected = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in alerts]
        question = {"expr": "count by (alertname) (ALERTS)", "eval_time": "65m", "exp_samples": expected}
        tests.append({"interval": "1m", "input_series": series, "promql_expr_test": [question]})
    file = tmp_path / "nodes.yaml"
    file.write_text(yaml.safe_dump({"rule_files": [str(DEPLOY / "alerts.yaml")], "tests": tests}))
    checked(promtool, "test", "rules", file)


def test_systemd_accepts_the_unit(tmp_path):
    (unit := tmp_path / "causalcast-store.service").write_text(UNIT.replace("/opt/causalcast/bin/causalcast", PROGRAM))
    assert unit.name not in checked("systemd-analyze", "verify", "--man=no", unit).stderr


def test_systemd_accepts_the_unit_of_a_node(tmp_path):
    text = (DEPLOY / "causalcast-node.service").read_text().replace("/opt/causalcast/bin/causalcast", PROGRAM)
    (unit := tmp_path / "causalcast-node.service").write_text(text)
    assert unit.name not in checked("systemd-analyze", "verify", "--man=no", unit).stderr


def test_compose_accepts_its_file(tmp_path):
    without_engine = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "DOCKER_HOST": f"unix://{tmp_path}/none"}
    done = checked("docker-compose", "-f", DEPLOY / "compose.yaml", "config", env=without_engine)
    assert len(yaml.safe_load(done.stdout)["services"]) == 3


def test_dockers_parser_reads_the_container_file():
    instructions = dockerfile.parse_string(IMAGE)
    assert {each.cmd.lower() for each in instructions} <= set(map(str.lower, dockerfile.all_cmds()))
    assert [each.json for each in instructions if each.cmd.lower() in {"entrypoint", "healthcheck"}] == [True, True]


@pytest.fixture(scope="module")
def kubectl_apply(tmp_path_factory):
    """Applies a manifest to a real API server on loopback, which has no nodes. Gives the finished `kubectl`."""
    folder = tmp_path_factory.mktemp("kubernetes")
    clients, peers, port = free_port(), free_port(), free_port()
    token = secrets.token_hex(16)
    (folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    checked("openssl", "genrsa", "-out", folder / "accounts.key", "2048")
    (folder / "kubeconfig").touch()
    etcd = [
        installed("etcd"),
        f"--data-dir={folder}/etcd",
        *(f"--{kind}-client-urls=http://127.0.0.1:{clients}" for kind in ("listen", "advertise")),
        *(f"--{kind}-peer-urls=http://127.0.0.1:{peers}" for kind in ("listen", "initial-advertise")),
        f"--initial-cluster=default=http://127.0.0.1:{peers}",
    ]
    server = [
        installed("kube-apiserver"),
        f"--etcd-servers=http://127.0.0.1:{clients}",
        *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={port}"),
        *("--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24"),
        *(f"--cert-dir={folder}", f"--token-auth-file={folder}/tokens.csv", "--service-account-issuer=conformance"),
        *(f"--service-account-{kind}-file={folder}/accounts.key" for kind in ("key", "signing-key")),
    ]
    # Without the user's variables and files, no program here can reach another cluster.
    alone = {"HOME": str(folder), "KUBECONFIG": str(folder / "kubeconfig")}

    def kubectl(*arguments, text=None):
        line = [installed("kubectl"), f"--server=https://127.0.0.1:{port}", f"--token={token}"]
        line += [f"--certificate-authority={folder}/apiserver.crt", *arguments]
        return subprocess.run(line, input=text, env=alone, capture_output=True, text=True, check=False)

    with (
        (folder / "log").open("w") as log,
        running(etcd, env=alone, stderr=log),
        running(server, env=alone, stderr=log),
    ):
        until(lambda: kubectl("get", "namespace", "default").returncode == 0, f"the API server, see {log.name}")
        yield lambda manifest: kubectl("apply", "--validate=strict", "--warnings-as-errors", "-f", "-", text=manifest)


@pytest.mark.parametrize("name", ["kubernetes.yaml", "node-kubernetes.yaml"])
def test_kubernetes_accepts_every_object_of_the_manifest(kubectl_apply, name):
    manifest = (DEPLOY / name).read_text()
    done = kubectl_apply(manifest)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count(" created\n") == len(list(yaml.safe_load_all(manifest)))


def test_kubernetes_refuses_a_field_in_the_wrong_object(kubectl_apply):
    manifest = (DEPLOY / "kubernetes.yaml").read_text().replace("{name: store", "{name: wrong")
    done = kubectl_apply(manifest.replace("  maxUnavailable: 1\n", "  maxUnavailable: 1\n  minReadySeconds: 30\n"))
    assert (done.returncode, 'unknown field "spec.minReadySeconds"' in done.stderr) == (1, True)


def test_a_new_file_needs_a_check_here():
    this = Path(__file__).read_text()
    names = [file.name for file in DEPLOY.iterdir() if file.is_file() and file.suffix != ".md"]
    assert [name for name in names if f'"{name}"' not in this] == []
