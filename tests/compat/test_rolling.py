"""A tree and a folder of workers of 0.3.0 are upgraded one member at a time, while the others write."""

import json
import subprocess
import sys
from contextlib import ExitStack

from causalcast import datatypes
from harness.ports import free_address, free_range
from harness.processes import SyncChild
from tests.waiting import PATIENCE_S, wait_until

NODE = "from causalcast.cli import main; main()"
PARENTS = {"root": None, "inner": "root", "leaf": "inner", "other": "root"}
WORKER = """
import select, sys
from causalcast import datatypes

with datatypes.SyncReplica(datatypes.worker(sys.argv[1], listen=sys.argv[2])) as replica:
    print("open", flush=True)
    made = 0
    while not select.select([sys.stdin], [], [], 0.01)[0]:
        replica.counter("count").increment()
        made += 1
    replica.replicated()
    print(made, replica.token(), flush=True)
"""


def test_a_tree_of_locamu_loses_no_message(tmp_path, clientless_release):
    addresses = {name: free_address() for name in PARENTS}
    nodes = {}
    said = []

    def start(name, environment):
        line = [sys.executable, "-c", NODE, "node", name, "--stack", "locamu", "--listen", addresses[name]]
        line += [
            "--journal",
            tmp_path / f"{name}.journal",
            *(["--join", addresses[PARENTS[name]]] if PARENTS[name] else []),
        ]
        with (tmp_path / name).open("ab") as output:
            nodes[name] = exits.enter_context(SyncChild(line, env=environment, stdin=subprocess.PIPE, stdout=output))
        nodes[name].stdin.write(b"sub chat\n")

    def payloads(name):
        events = map(json.loads, (tmp_path / name).read_text().rpartition("\n")[0].splitlines())
        return [each["payload"] for each in events if each["event"] in ("delivered", "broadcast")]

    def say(names, count):
        for name in names:
            lines = [f"{name} {len(said) + number:04}" for number in range(count)]
            said.extend(lines)
            nodes[name].stdin.write("".join(f"pub chat {line}\n" for line in lines).encode())
            nodes[name].stdin.flush()
        wait_until(lambda: all({each for each in said if each.startswith(name)} <= {*payloads(name)} for name in names))

    with ExitStack() as exits:
        for name in PARENTS:
            start(name, clientless_release)
            say([name], 1)
        before_all_had_joined = set(said)
        for name in PARENTS:
            say(PARENTS, 20)
            nodes[name].terminate()
            assert nodes[name].wait(PATIENCE_S) == 0
            say(PARENTS.keys() - {name}, 20)
            start(name, None)
        say(PARENTS, 20)
        owed = set(said) - before_all_had_joined
        wait_until(lambda: all(owed <= {*payloads(name)} for name in PARENTS))
        for node in nodes.values():
            node.kill()
    for name in PARENTS:
        for origin in PARENTS:
            got = [each for each in payloads(name) if each in owed and each.startswith(origin)]
            assert got == sorted(each for each in owed if each.startswith(origin))


def test_workers_count_every_increment(tmp_path, clientless_release):
    listen = f"127.0.0.1:{free_range(8)[0]}"

    def start(environment):
        command = [sys.executable, "-c", WORKER, tmp_path, listen]
        pipe = subprocess.PIPE
        worker = exits.enter_context(SyncChild(command, env=environment, stdin=pipe, stdout=pipe, text=True))
        assert worker.stdout.readline()
        return worker

    def stop(worker):
        made, token = worker.communicate("\n", PATIENCE_S)[0].split()
        return int(made), token

    with ExitStack() as exits:
        workers = [start(clientless_release) for _ in range(3)]
        ends = []
        for number, worker in enumerate(workers):
            ends.append(stop(worker))
            workers[number] = start(None)
        ends += map(stop, workers)
    with datatypes.SyncReplica(datatypes.worker(tmp_path, listen=listen)) as replica:
        for _, token in ends:
            replica.wait_for(token, PATIENCE_S)
        assert replica["count"] == sum(made for made, _ in ends) > 0
