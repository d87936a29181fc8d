"""`causalcast status HOST:PORT` asks any member at its own port."""

import asyncio
import json
import re
import subprocess

import pytest

import causalcast
from causalcast import datatypes
from harness.ports import free_address, free_range
from harness.processes import running
from tests.cli.command import COMMAND, assert_one_line, run
from tests.clock import until
from tests.waiting import wait_until


def test_a_worker_tells_those_with_the_secret_what_an_absent_member_lacks(tmp_path):
    secret = tmp_path / "secret"
    secret.write_text("s" * 32)
    secret.chmod(0o600)
    address = f"127.0.0.1:{free_range(4)[0]}"
    ask = "status", address, "--secret-file", str(secret)
    worker = datatypes.worker(tmp_path / "data", listen=address, secret_file=secret, followers="read")
    other = datatypes.open("tokyo", listen="127.0.0.1:0", join=address, secret_file=secret, journal=tmp_path / "tokyo")
    with datatypes.SyncReplica(worker) as replica, datatypes.SyncReplica(datatypes.follow(address, secret_file=secret)):
        with datatypes.SyncReplica(other):
            well = run(*ask)
        assert (well.returncode, well.stderr) == (0, "")
        assert re.search(r"tokyo +. \d s ago +. direct +. 0 ", well.stdout)
        assert "followers   1 " in well.stdout
        assert "graph" not in well.stdout
        for _ in range(7):
            replica.counter("count").increment()
        wait_until(lambda: not replica.status().connected)
        shown = run(*ask, "--tables")
        assert shown.returncode == 1
        assert re.search(r"tokyo .* silent +. 7 .* tokyo closes its group", shown.stdout)
        assert "graph" in shown.stdout
        answer = json.loads(run(*ask, "--json").stdout)
        assert (answer["links"][0]["lacks"], answer["followers"], answer["tables"]) == (7, 1, {})
        assert_one_line(run("status", address), 2, "has no secret")


@pytest.mark.parametrize("stack", ["tcb", "cptcast", "vcube-ps"])
def test_a_member_of_any_stack_answers(stack):
    async def main():
        async with causalcast.open("paris", listen="127.0.0.1:0", stack=stack) as group:
            return await asyncio.to_thread(run, "status", group.address, "--json")

    assert json.loads(asyncio.run(main()).stdout)["stack"] == stack


def test_watching_goes_on_while_the_member_is_away():
    address = free_address()
    assert_one_line(run("status", address), 2, address, "cannot be reached")
    member = datatypes.SyncReplica(datatypes.open("paris", listen=address))
    with member, running([COMMAND, "status", address, "--watch", "--json"], stdout=subprocess.PIPE) as process:
        answers = map(json.loads, process.stdout)
        assert next(answers)["name"] == "paris"
        member.close()
        assert address in next(answer["error"] for answer in answers if "error" in answer)


def test_a_member_of_an_overlay_is_not_well_after_it_has_forgotten_its_lost_neighbours(monkeypatch):
    monkeypatch.setattr("causalcast.runtime.hosts.overlay.failure_detector.MISSED_S", 0.5)

    async def main():
        async with causalcast.open("paris", listen="127.0.0.1:0", stack="cptcast") as group:
            line = [COMMAND, "node", "tokyo", "--stack", "cptcast", "--listen", "127.0.0.1:0", "--join", group.address]
            with running(line, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as tokyo:
                tokyo.stdin.write(b"I have joined\n")
                tokyo.stdin.flush()
                await anext(event async for event in group if isinstance(event, causalcast.Delivered))
                tokyo.kill()
            await until(lambda: group.status().alone and not (group.status().links or group.status().silent))
            return await asyncio.to_thread(run, "status", group.address)

    done = asyncio.run(main())
    assert (done.returncode, "no neighbour" in done.stdout) == (1, True)
