"""Files that 0.1.0 wrote open whole. Its `expected.json` says what that release found in them."""

import asyncio
import json
import tarfile
from pathlib import Path

import pytest

import causalcast
from causalcast.simulation import schedule
from causalcast.trace import read_jsonl, read_parquet
from harness.ports import reserved
from tests.cli.command import run

ADDRESSES = {"paris": "127.0.0.1:27401", "london": "127.0.0.1:27402", "tokyo": "127.0.0.1:27403"}
"""The stored journals of `tcb-dynamic` remember these."""

pytestmark = pytest.mark.parametrize("release", ["0.1.0"], indirect=True)


@pytest.fixture
def expected(release):
    return json.loads((release / "expected.json").read_bytes())


@pytest.fixture
def stored_ports():
    """Tests that listen on `ADDRESSES` take turns, also between workers."""
    with reserved(range(27_401, 27_404)):
        yield


def printed(command):
    done = run(*command.split(), "--json", timeout=200)
    assert done.returncode in {0, 1}, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize("stack", ["tcb", "tcb-dynamic", "cbcast", "unordered"])
@pytest.mark.parametrize("folder", [Path("journals"), Path(__file__).with_name("journal-3")], ids=["released", "3"])
def test_killed_members_come_back_and_get_every_message_once(expected, stored_ports, folder, stack):
    """The journals of format 3 were written in the same scene as those of the release."""
    with tarfile.open(folder / f"{stack}.tar.gz") as archive:
        archive.extractall(stack)
    sent = expected["journals"][stack]["sent"]

    async def resume(name, finished):
        peers = {peer: address for peer, address in ADDRESSES.items() if peer != name}
        roster = {} if stack == "tcb-dynamic" else {"peers": peers}
        files = {"journal": f"{stack}/{name}.journal", "trace": stack}
        async with causalcast.open(name, listen=ADDRESSES[name], stack=stack, **roster, **files) as group:
            assert (await group.broadcast(b"upgraded")).dot.counter == sent[name] + 1
            silent = set(peers)
            async with asyncio.timeout(60):
                while silent:
                    match await anext(group):
                        case causalcast.Delivered(message) if message.payload == b"upgraded":
                            silent.remove(message.tag.dot.origin)
                await finished.wait()

    async def all_three():
        finished = asyncio.Barrier(len(ADDRESSES))
        await asyncio.gather(*(resume(name, finished) for name in ADDRESSES))

    asyncio.run(all_three())
    everything = sorted((origin, counter) for origin, count in sent.items() for counter in range(1, count + 2))
    for name in ADDRESSES:
        rows = read_jsonl(Path(stack, f"{name}.jsonl"))
        assert sorted((row.origin, row.counter) for row in rows if row.event in {"broadcast", "deliver"}) == everything


def test_traces_have_all_their_rows(expected):
    rows = [*read_jsonl(Path("trace.jsonl"))]
    assert rows == [*read_parquet(Path("trace.parquet"))]
    last = rows[-1]
    assert [len(rows), last.process, last.seq, last.origin, last.counter] == expected["traces"][0]


def test_scenario_files_give_the_same_run(expected):
    found = printed("simulate --stack unordered --network network.json --workload workload.json --faults faults.json")
    assert found.items() >= expected["scenario"].items()


def test_a_schedule_shows_the_same_violation(expected):
    violations = schedule.replay(schedule.load(Path("p3.schedule").read_text())).judge({"P3"})
    assert [[each.property, each.process] for each in violations] == expected["schedule"]


def test_an_experiment_and_its_results_show_the_same_figures(expected):
    assert printed("lab show mine.toml")["cells"] == expected["lab"]


def test_an_audit_into_an_old_folder_gives_the_same_verdict(expected):
    assert printed("audit trace.jsonl --out audit --engine local").items() >= expected["audit"].items()
