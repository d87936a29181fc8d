"""Overlays on sockets through deploys, sleep, lag and loss: they stay one group, and the application is told."""

import asyncio
import json

import pytest

import causalcast
from causalcast import Gap, MembershipChanged
from causalcast.cli.members.node_output import event_line
from causalcast.runtime.transport.frames import EARLY, LinkError
from harness.ports import free_ports
from tests.clock import until
from tests.runtime.cluster import run
from tests.runtime.crowd import Listener
from tests.runtime.internals import drop_connections, host_of, replace_dialling
from tests.runtime.overlays import addresses, kill, starter, told

each_stack = pytest.mark.parametrize("stack", ["pc", "prc", "cptcast"])


@pytest.fixture(autouse=True)
def _quick(limits):
    limits(REVIEW_S=0.05, SEEK_S=0.1, BOOTSTRAP_WAIT_S=0, HEARTBEAT_S=0.05, LAG_S=0.2, GAP_NS=200_000_000)


async def assert_one_group(apps, word=b"all"):
    for app in apps:
        await app.group.broadcast(word)
    await until(lambda: all(app.payloads().count(word) == len(apps) - 1 for app in apps), 20)
    assert len({app.group.id for app in apps}) == 1


@each_stack
def test_one_configuration_forms_one_group_that_outlives_a_rolling_deploy(stack):
    async def main():
        where = dict(zip("cab", addresses(3), strict=True))
        async with starter(stack) as start:
            apps = await asyncio.gather(*(start(name, where.values(), where[name]) for name in where))
            await assert_one_group(apps)
            for place, name in enumerate(where):
                await apps[place].group.close()
                apps[place] = await start(name, where.values(), where[name])
            await assert_one_group(apps, b"after")
            assert {app.group.identity for app in apps}.isdisjoint(where)

    run(main())


def test_a_seed_says_what_it_waits_for_and_founds_when_told_to():
    async def main():
        own, other = addresses(2)
        group = causalcast.open("a", listen=own, join=[own, other], stack="prc")
        entering = asyncio.create_task(group.__aenter__())
        await asyncio.sleep(0)
        await until(lambda: f"{other} cannot be reached" in group.status().waiting)
        group.found()
        await entering
        assert (group.status().phase, group.status().waiting) == ("member", "")
        await group.close()

    run(main())


@pytest.mark.sampled(1)
@each_stack
def test_members_outlive_both_contacts_and_take_them_in_again(stack, limits):
    # A contact can die with the pings of a joiner's new links, which then open only after this timeout.
    limits(WAY_NS=2_000_000_000)

    async def main():
        seeds = addresses(2)
        async with starter(stack) as start:
            contacts = await asyncio.gather(*map(start, "ab", [seeds] * 2, seeds))
            apps = await asyncio.gather(*(start(f"m{each}", seeds) for each in range(12)))
            for contact in contacts:
                await kill(contact.group)
            await assert_one_group(apps)
            limits(BOOTSTRAP_WAIT_S=20)
            apps += await asyncio.gather(*map(start, "ab", [seeds] * 2, seeds))
            await assert_one_group(apps, b"after")

    run(main(), 60)


def test_a_founder_that_restarts_without_a_join_list_is_found_by_the_others():
    async def main():
        async with starter("pc") as start:
            a = await start("a", (), *addresses(1))
            b = await start("b", a.group.address)
            await a.group.close()
            again = await start("a", listen=a.group.address)
            await again.group.broadcast(b"back")
            await until(lambda: b.payloads() == [b"back"])
            assert not b.group.status().conflict

    run(main())


def test_a_joiner_turns_to_the_next_contact_when_one_dies_before_it_answers(monkeypatch, limits):
    async def main():
        async with starter("prc") as start:
            a = await start("a")
            b = await start("b", a.group.address)
            # An earlier life, so that the attempt that fails has a new identity already.
            await (await start("c", a.group.address)).group.close()
            await until(lambda: all(link.peer != "c" for app in (a, b) for link in app.group.links()))
            asked = []
            monkeypatch.setattr(host_of(a.group), "received", lambda session, _: asked.append(session.peer))
            limits(NEXT_ADDRESS_S=10)
            joining = asyncio.create_task(start("c", [a.group.address, b.group.address]))
            await until(lambda: any(name.startswith("c+") for name in asked))
            for entry in host_of(a.group).mesh.book.entries(asked):
                host_of(b.group).mesh.book.write(entry)
            await kill(a.group)
            await assert_one_group([b, await joining])

    run(main())


def test_others_learn_the_advertised_address():
    async def main():
        async with starter("prc") as start:
            a = await start("a")
            (port,) = free_ports(1)
            await start("b", a.group.address, f"127.0.0.1:{port}", advertise=f"localhost:{port}")
            assert host_of(a.group).mesh.book.address("b") == ("localhost", port)

    run(main())


@each_stack
def test_a_member_that_was_cut_off_is_told_so_and_gets_all_that_only_their_sender_had(stack, monkeypatch):
    async def unreachable(*_):
        return LinkError("no route")

    async def main():
        async with starter(stack) as start:
            a = await start("a")
            b = await start("b", a.group.address)
            await assert_one_group([a, b])
            mesh = host_of(b.group).mesh
            with monkeypatch.context() as cut:
                replace_dialling(cut, mesh, unreachable)
                cut.setattr(mesh.handshake, "closed", LinkError("no route", EARLY))
                drop_connections(mesh, "cut")
                await told(a, "silent", "b")
                await b.until(lambda _: any(news.alone for news in b.news))
                assert (b.group.status().alone, list(a.group.status().silent)) == (True, ["b"])
                for _ in range(8200):
                    await a.group.broadcast(b"")
                await b.group.broadcast(b"said alone")
            # These are more than the 8,192 that are kept of confirmed messages.
            await b.until_delivered(1 + 8200)
            await a.until_delivered(2)
            assert not any(news.missed for news in b.news)
            await told(a, "back", "b")
            await told(b, "back", "b")
            assert (b.group.status().alone, a.group.status().silent) == (False, {})

    run(main())


@pytest.mark.sampled(1)
@each_stack
def test_a_stuck_member_loses_its_place_and_catches_up_and_all_are_told(stack, limits, caplog):
    limits(SESSION_ROOM=1 << 18, LAGGING_S=0.3, QUEUED_EVENTS=20)

    async def main():
        async with starter(stack) as start:
            a = await start("a")
            b = await start("b", a.group.address)
            async with causalcast.open("c", listen="127.0.0.1:0", join=a.group.address, stack=stack) as stuck:
                for _ in range(400):
                    await a.group.broadcast(bytes(1 << 16))
                await b.until_delivered(400)
                await told(a, "lagging", "c")
                await until(lambda: "c has not caught up" in caplog.text and stuck.status().lagging == ("c",))
                c = Listener(stuck)
                await c.until_delivered(400)
                await told(c, "lagging", "c")
                await told(c, "back", "c")
                await assert_one_group([a, b, c])
            await c.finished()

    run(main())


def test_a_node_prints_gaps():
    line = json.loads(event_line(MembershipChanged(left=("b",), missed=(Gap("a", 2, 9),))))
    assert line["missed"] == [{"origin": "a", "first": 2, "last": 9}]
    assert "alone" not in line
