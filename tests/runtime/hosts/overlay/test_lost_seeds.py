"""Members that have just joined through different seeds stay one group when seeds go."""

from asyncio import gather, get_running_loop, sleep

import pytest

from causalcast.protocols.overlay.membership.arcs import Introduce
from causalcast.protocols.overlay.membership.hyparview_messages import ForwardJoin
from causalcast.runtime.api.internals import GroupInternals
from causalcast.runtime.hosts.overlay.host import OverlayHost
from causalcast.runtime.hosts.overlay.rendezvous import MIXING_S, Rendezvous
from causalcast.runtime.hosts.overlay.sessions import Sessions
from causalcast.runtime.limits import SEEK_S
from causalcast.runtime.transport.dialling import NEXT_ADDRESS_S
from tests.runtime.hosts.overlay.fleet import play

SEEDS = ("a", "b")
JOINERS = ("m0", "m1", "m2", "m3", "m4", "m5", "m7", "m11")
"""The first four prefer seed a, and the others seed b."""


@pytest.fixture
def _unmixed(monkeypatch):
    """The worst case, which chance brings now and then: no news of a joiner passes from one seed to the other."""
    send = OverlayHost.send

    def send_but_no_joiner_to_a_seed(host, peers, message):
        if isinstance(message, Introduce | ForwardJoin):
            peers = [peer for peer in peers if peer not in SEEDS]
        send(host, peers, message)

    monkeypatch.setattr(OverlayHost, "send", send_but_no_joiner_to_a_seed)


@pytest.mark.sampled(6)
@pytest.mark.usefixtures("_unmixed")
@pytest.mark.parametrize("stack", ["pc", "prc", "cptcast"])
@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("end", ["crash", "close", "cut"])
def test_the_joiners_of_all_seeds_stay_one_group(stack, count, end):
    async def story(fleet):
        seeds = await gather(*(fleet.start(name, SEEDS) for name in SEEDS))
        peers = await gather(*(fleet.start(name, SEEDS) for name in JOINERS))
        peers += seeds[count:]
        if end == "cut":
            fleet.apart(*SEEDS[:count])
        elif end == "close":
            await gather(*(seed.do(seed.group.close()) for seed in seeds[:count]))
        else:
            for seed in seeds[:count]:
                fleet.kill(seed)
        for peer in peers:
            peer.send(peer.host.encode())
        await sleep(40 if end == "cut" else 8)
        assert [len(peer.payloads) for peer in peers] == [len(peers) - 1] * len(peers)

    play(story, stack)


def test_a_seed_that_does_not_answer_hardly_delays_a_join():
    async def story(fleet):
        await gather(*(fleet.start(name, SEEDS) for name in SEEDS))
        fleet.apart("b")
        began = get_running_loop().time()
        await gather(*(fleet.start(name, SEEDS) for name in JOINERS))
        assert get_running_loop().time() - began < 3 * NEXT_ADDRESS_S

    play(story, "pc")


def test_a_seed_names_its_earliest_recent_callers_that_have_not_left():
    async def story(_):
        seed = Rendezvous()
        for caller in ("old", "first", "job"):
            seed.answer(caller)
            await sleep(0.4 * MIXING_S)
        seed.left("job")
        assert seed.answer("second") == seed.answer("first") == ["first", "second"]

    play(story, "pc")


def test_a_lone_seed_that_searches_rapidly_calls_itself_only_now_and_then(monkeypatch):
    calls = []
    rpc = Sessions.rpc

    async def story(fleet):
        seed = await fleet.start("a", ("a",))
        await sleep(5 * SEEK_S)
        monkeypatch.setattr(Sessions, "rpc", lambda *arguments: calls.append(arguments) or rpc(*arguments))
        for _ in range(30):
            assert not await seed.do(GroupInternals(seed.group).host.detector.find_member(1))
            await sleep(SEEK_S / 10)
        assert 2 <= len(calls) <= 5

    play(story, "pc")
