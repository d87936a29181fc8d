"""Each capability on each deployable stack: it works if the stack declares it, or is refused with advice that holds."""

import asyncio
import re

import pytest

import causalcast
from causalcast import Delivered, Stable, UnsupportedByStackError
from causalcast.protocols import STACKS, stack
from causalcast.protocols.capabilities import CAPABILITIES, INSTEAD
from causalcast.testing import Cluster

DEPLOYABLE = [*(name for name, each in STACKS.items() if each.sockets != "experiment"), "locamu(routed=true)"]
WHERE = {"a": "one:7400", "a.b": "two:7400"}


class Pair:
    """Two members of one stack, `a` and `a.b`."""

    def __init__(self, name, folder):
        self.stack = name
        self.folder = folder
        self.groups = []

    async def open(self, way="", **options):
        way = way or ("join" if "join" in stack(self.stack).capabilities else "peers")
        for name, other in (("a", "a.b"), ("a.b", "a")):
            found = {"peers": {other: WHERE[other]}} if way == "peers" else {"join": [WHERE["a"]] * (name != "a")}
            own = {key: value(name) if key in {"journal", "advertise"} else value for key, value in options.items()}
            self.groups.append(causalcast.open(name, listen=WHERE[name], stack=self.stack, **found, **own))
            await self.groups[-1].__aenter__()
        await asyncio.sleep(1)
        return self.groups[-2:]

    async def close(self):
        await asyncio.gather(*(group.close(0) for group in self.groups))


async def next_of(group, kind):
    while not isinstance(event := await anext(group), kind):
        pass
    return event


async def talk(a, b):
    """A question of `a`, and the answer of `b`. Returns their tags."""
    question = await a.broadcast(b"?")
    await next_of(b, Delivered)
    await b.broadcast(b"!")
    return question, (await next_of(a, Delivered)).message.tag


async def peers(pair):
    await talk(*await pair.open("peers"))


async def join(pair):
    await talk(*await pair.open("join"))


async def leave(pair):
    a, b = await pair.open()
    await talk(a, b)
    await b.leave()


async def journal(pair):
    a, _ = await pair.open(journal=lambda name: pair.folder / name)
    await a.broadcast(b"kept")
    await pair.close()
    _, b = await pair.open(journal=lambda name: pair.folder / name)
    assert (await next_of(b, Delivered)).message.payload == b"kept"


async def advertise(pair):
    await talk(*await pair.open(advertise=WHERE.get))


async def topics(pair):
    a, b = await pair.open()
    for group in (a, b):
        await group.topic("t").subscribe()
    await a.topic("t").publish(b"x")
    assert (await next_of(b, Delivered)).message.topic == "t"


async def unsubscribe(pair):
    a, b = await pair.open()
    await b.topic("t").unsubscribe()
    for group in (a, b):
        await group.topic("t").subscribe()
    await b.topic("t").unsubscribe()
    await a.topic("t").publish(b"unwanted")
    await asyncio.sleep(1)
    await a.broadcast(b"wanted")
    assert (await next_of(b, Delivered)).message.payload == b"wanted"


async def subscribers(pair):
    a, b = await pair.open()
    messages = aiter(b.topic("t"))
    await messages.subscribe()
    await a.topic("other").publish(b"unwanted")
    await a.topic("t").publish(b"wanted")
    assert (await anext(messages)).payload == b"wanted"


async def tags(pair):
    question, answer = await talk(*await pair.open())
    assert question < answer


async def stability(pair):
    a, b = await pair.open()
    question, _ = await talk(a, b)
    async with asyncio.timeout(20):
        assert (await next_of(a, Stable)).tag == question


async def link_health(pair):
    a, _ = await pair.open()
    assert a.link_health("a.b").connected


async def evict(pair):
    a, b = await pair.open()
    a.evict("a.b")
    with pytest.raises(causalcast.EvictedError):
        await next_of(b, Delivered)


async def auto_evict(pair):
    await talk(*await pair.open(evict_after=20, grace_period=30, backlog_limit=10**6))


async def state(pair):
    applied = []
    a, _ = await pair.open(apply=applied.append)
    await a.broadcast(b"x")
    await asyncio.sleep(1)
    assert len(applied) == 2


async def merge(pair):
    applied = []
    a, _ = await pair.open(apply=applied.append, merge=lambda key, mine, theirs: max(mine, theirs))
    await a.broadcast(b"x")
    await asyncio.sleep(1)
    assert len(applied) == 2


async def replicated(pair):
    a, b = await pair.open()
    question, _ = await talk(a, b)
    await a.replicated(question, 2)


async def calls(pair):
    async def echo(_, request):
        return request

    a, b = await pair.open()
    b.answer_calls(echo)
    assert await a.call("a.b", b"x") == b"x"


async def multicast(pair):
    a, b = await pair.open()
    await a.multicast(b"x", to=["a.b"])
    assert (await next_of(b, Delivered)).message.payload == b"x"


UNREFUSED = {"tags": (AssertionError, causalcast.CausalcastError), "stability": TimeoutError}
"""These are no calls. Without them a comparison fails, or no event comes."""


@pytest.mark.sampled(5)
@pytest.mark.parametrize("name", DEPLOYABLE)
def test_each_capability_works_or_is_refused_with_advice_that_holds(name, tmp_path):
    has = stack(name).capabilities

    async def attempt(capability):
        pair = Pair(name, tmp_path)
        try:
            await globals()[capability.replace("-", "_")](pair)
        finally:
            await pair.close()

    for capability in CAPABILITIES:
        with Cluster(1) as cluster:
            if capability in has:
                cluster.run(attempt(capability))
                continue
            with pytest.raises(UNREFUSED.get(capability, UnsupportedByStackError)) as refused:
                cluster.run(attempt(capability))
        if capability not in UNREFUSED:
            text = str(refused.value)
            advised = re.search(r"a stack that has: (.+)", text)[1].split(", ")
            assert all(capability in STACKS[each].capabilities and each in DEPLOYABLE for each in advised), text
            substitute, how = INSTEAD.get(capability, ("", "no advice"))
            assert (how in text) == (substitute in has), text


@pytest.mark.sampled(5)
@pytest.mark.parametrize("name", DEPLOYABLE)
def test_a_cluster_runs_restarts_and_settles_each_stack(name):
    has = stack(name).capabilities
    comes_back = "journal" in has or "join" in has
    with Cluster(1) as cluster:
        a, *_, last = (
            cluster.group(each, stack=name, journal="journal" in has)
            for each in ("a", "a.b", "a.c", "a.b.x", "a.b.x.y")
        )

        def said(payload):
            cluster.run(a.broadcast(payload))
            cluster.settle()
            taken = []
            while last.untaken:
                taken.append(cluster.run(anext(last)))
            return payload in [event.message.payload for event in taken if isinstance(event, Delivered)]

        assert said(b"all are there")
        if comes_back:
            cluster.kill("a.b")
            assert said(b"one is away")
            cluster.restart("a.b")
            assert said(b"it is back")


def test_a_fixed_member_cannot_be_added_once_the_others_run():
    with Cluster(1) as cluster:
        cluster.group("a", stack="vcube-ps")
        cluster.advance(1)
        with pytest.raises(RuntimeError, match="name all before"):
            cluster.group("b", stack="vcube-ps")


@pytest.mark.parametrize(
    ("written", "name"),
    [
        ("PC-broadcast", "pc"),
        ("pc-Broadcast(printed=true)", "pc"),
        ("CPTCast", "cptcast"),
        ("VCube-PS", "vcube-ps"),
        ("LoCaMu(routed=true)", "locamu"),
        ("TCB", "tcb"),
        ("locamu-renaming", "locamu-printed"),
    ],
)
def test_a_stack_is_found_by_its_works_name_in_any_letter_case(written, name):
    assert stack(written).name == name
