"""The files of `deploy/`, as far as one machine without a container engine can try them.

The command lines and variables of the systemd units start three real sites or nodes. Only folders, hosts and ports are
replaced. `make pods` runs the image, the Compose file and the manifests. Each file also passes the validator of the
program that it is for, which `tools/scripts/validators.py` installs. A missing validator is a failure.
"""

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
"""Another installation may be named."""
IMAGE = (DEPLOY / "Containerfile").read_text()
UNIT = (DEPLOY / "causalcast-store.service").read_text()
NODE_UNIT = (DEPLOY / "causalcast-node.service").read_text()
UNITS = pytest.mark.parametrize("name", ["causalcast-store.service", "causalcast-node.service"])
HEALTHCHECK = yaml.safe_load(re.search(r"HEALTHCHECK .* CMD (.*)", IMAGE)[1])


def shell_script(unit, setting):
    """Return the script that a setting of a unit gives to its shell."""
    return shlex.split(re.search(rf"(?m)^{setting}=(.*)", unit)[1])[-1].replace("$$", "$")


def started_by(unit, host_name):
    """Return the command line and the variables of a unit, on a machine that has this name when the process starts."""
    unit = re.sub(r"%[St]/causalcast(-node)?", "/data", unit).replace("%d", "/run/secrets")
    script = shell_script(unit, "ExecStart").replace("exec ", "echo ")
    line = checked("sh", "-c", f"uname() {{ echo {host_name}; }}; {script}").stdout.split()
    return line, dict(re.findall(r"(?m)^Environment=(\w+)=(.*)", unit))


def systemd():
    for host in tomllib.loads((DEPLOY / "store.toml").read_text())["join"]:
        line, variables = started_by(UNIT, host.partition(":")[0])
        yield host.partition(".")[0], line, variables | {"NOTIFY_SOCKET": "/data/notify"}


def nodes_under_systemd():
    for name in ("hq", "oslo", "rome"):
        yield name, *started_by(NODE_UNIT, f"{name}.example")


def node_settings(machine):
    """Return the file of settings, edited for one machine as its comments say."""
    text = (DEPLOY / "node.toml").read_text()
    if machine == "hq":
        return re.sub(r"(?m)^(name|join) = .*|^# (?=(name|join) = )", "", text)
    return text.replace("hq.oslo", f"hq.{machine}")


class Machine:
    """What a unit gives its process, in a folder of its own."""

    def __init__(self, folder, name, line, variables, listens):
        self.folder, self._listens = folder / name, listens
        self._ports = {"7400": listens[name], "9400": free_port(), "1883": free_port()}
        self.folder.mkdir()
        self.line = [PROGRAM, *map(self.placed, line[1:])]
        self.variables = {name: self.placed(value) for name, value in variables.items()}
        self.password = (folder / "password").read_text()

    def placed(self, text):
        text = re.sub(r'(?:(?<=")|127\.0\.0\.1):([79]400|1883)', lambda m: f"127.0.0.1:{self._ports[m[1]]}", text)
        text = re.sub(r"\b([a-z][\w-]*)[\w.-]*:7400", lambda m: f"127.0.0.1:{self._listens[m[1]]}", text)
        folders = {"/data": self.folder, "/etc/causalcast": self.folder, "/run/secrets": self.folder.parent}
        return re.sub("|".join(folders), lambda m: str(folders[m[0]]), text.replace('"*"', '"127.0.0.1"'))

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

    def reload(self, unit):
        checked("sh", "-c", shell_script(unit, "ExecReload"), env={"MAINPID": str(self.process.pid)})

    def stop(self):
        self.process.terminate()
        assert self.process.wait(PATIENCE_S) == 0


class SiteMachine(Machine):
    def __init__(self, *arguments):
        super().__init__(*arguments)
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


def test_three_sites_start_roll_and_replace_a_lost_volume(tmp_path):
    first, *others = machines = machines_of(tmp_path, systemd)
    with contextlib.ExitStack() as exits:
        supervisor = exits.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        supervisor.bind(str(first.folder / "notify"))
        supervisor.settimeout(PATIENCE_S)
        for machine in machines:
            machine.start()
            exits.callback(lambda machine=machine: (machine.process.kill(), machine.process.wait()))
        while b"READY=1" not in supervisor.recv(4096):
            pass
        for machine in machines:
            until(machine.client.ping)
            machine.reload(UNIT)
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
    first, *_ = machines = machines_of(tmp_path, systemd)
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
def tree_of(folder):
    machines = machines_of(folder, nodes_under_systemd, NodeMachine)
    with contextlib.ExitStack() as exits:
        for machine in machines:
            machine.start()
            exits.callback(lambda machine=machine: (machine.process.kill(), machine.process.wait()))
        for machine in machines:
            until(machine.is_healthy)
        yield machines


def test_three_nodes_are_one_guarded_broker_over_restarts_and_lost_volumes(tmp_path):
    with tree_of(tmp_path) as machines:
        for machine in machines:
            machine.reload(NODE_UNIT)
            assert "is not a setting" not in machine.log.read_text()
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
    with tree_of(tmp_path) as (root, site, _):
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


@UNITS
def test_systemd_accepts_the_unit(tmp_path, name):
    assert name not in checked("systemd-analyze", "verify", "--man=no", shutil.copy(DEPLOY / name, tmp_path)).stderr


@UNITS
def test_a_unit_waits_for_the_host_name_and_takes_none_when_it_is_read(tmp_path, name):
    unit = (DEPLOY / name).read_text()
    late_name = "uname() { cat name; }; sleep() { echo waits; echo oslo.example > name; }"
    (tmp_path / "name").write_text("localhost.localdomain")
    assert checked("sh", "-c", f"{late_name}; {shell_script(unit, 'ExecStartPre')}", cwd=tmp_path).stdout == "waits\n"
    assert not re.search("%[Hlq]", unit)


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
