"""Every stack does at a restart what the registry says of it, and no group splits in silence."""

import asyncio

import pytest

import causalcast
from causalcast import EvictedError
from causalcast.protocols import STACKS
from tests.clock import until
from tests.runtime.cluster import members, proxies, run
from tests.runtime.crowd import Listener
from tests.runtime.overlays import addresses, starter, told
from tests.runtime.suspicions import around

pytestmark = pytest.mark.usefixtures("quick_suspicion")


def stacks(kind):
    return pytest.mark.parametrize("stack", [name for name, stack in STACKS.items() if stack.sockets == kind])


@stacks("service")
def test_a_member_of_a_service_comes_back_without_its_state(stack):
    topic = "t" if STACKS[stack].topics else ""
    where = dict(zip("ab", addresses(2), strict=True))

    async def main():
        async with starter(stack) as start:

            async def enter(name, *contacts):
                if "join" in STACKS[stack].capabilities:
                    return await start(name, *contacts)
                app = await start(name, listen=where[name], peers=where)
                await app.group.topic(topic).subscribe()
                return app

            a = await enter("a")
            if topic:
                a.group.subscribe(topic)
            for life in range(1, 3):
                b = await enter("b", a.group.address)
                await b.group.broadcast(b"x", topic)
                await a.until_delivered(life)
                await b.group.close()

    run(main())


@stacks("fixed")
@pytest.mark.parametrize("name", "ac")
def test_a_restarted_fixed_member_is_told_whichever_side_dials(stack, name):
    where = dict(zip("abc", addresses(3), strict=True))

    def settings(name):
        return {"listen": where[name], "peers": where}

    async def main():
        async with starter(stack) as start:
            apps = {each: await start(each, **settings(each)) for each in "cba"}
            await until(lambda: all(app.group.status().connected == 2 for app in apps.values()))
            await apps.pop(name).group.close()
            async with causalcast.open(name, stack=stack, **settings(name)) as again:
                if not STACKS[stack].suspects:
                    await until(lambda: again.evicted)
                with pytest.raises(EvictedError, match=rf"{name} was started again.* all members"):
                    await again.broadcast(b"x")
            assert not any(app.group.evicted for app in apps.values())

    run(main())


@pytest.mark.parametrize("apart", "ac")
@pytest.mark.parametrize("minority_talks", [False, True])
def test_after_a_cut_that_lost_messages_the_minority_is_told_that_it_is_out(apart, minority_talks, limits):
    limits(RESEND_FRAMES=100)

    async def main():
        async with proxies() as (made, through), members("abc", through, stack="vcube-tree") as groups:
            apps = {group.name: Listener(group) for group in groups}
            await until(lambda: all(group.status().connected == 2 for group in groups))
            for proxy in around(made, apart):
                proxy.open.clear()
            await told(apps["b"], "silent", apart)
            await until(lambda: [len(group.status().silent) for group in groups] == [1 + (n == apart) for n in "abc"])
            talker = apps[apart if minority_talks else "b"].group
            while not any("evicted" in (link.reason or "") for link in talker.links()):
                await talker.broadcast(b"x")
                await asyncio.sleep(0)
            for proxy in around(made, apart):
                proxy.open.set()
            await apps[apart].finished()
            assert [group.name for group in groups if group.evicted] == [apart]
            await asyncio.gather(*(group.close(0.2) for group in groups))
        await asyncio.gather(*(app.finished() for app in apps.values()))

    run(main())
