"""A group on the defaults outlives its members: one configuration, restarts, silence and votes."""

import asyncio
import itertools
import logging
import shutil
from pathlib import Path
from typing import Any

import pytest

import causalcast
from causalcast import EvictedError, GroupClosedError, JoinError, MembershipChanged, member_name
from causalcast.runtime.links.dynamic_mesh import DynamicMesh
from causalcast.runtime.transport.frames import LinkError
from tests.clock import until
from tests.runtime.certificates import Files
from tests.runtime.cluster import run
from tests.runtime.crowd import Crowd, audited, configuration, crowd
from tests.runtime.internals import BE_ADMITTED, connections_of, host_of


@pytest.fixture
def quick(limits) -> None:
    limits(HEARTBEAT_S=0.05, EVICT_AFTER_LEAST_S=0.1, SILENCE_S=0.6, SEARCH_S=0.1, WELCOME_S=0.1)


async def start(members: Crowd, settings: dict[str, dict[str, Any]], names: str) -> None:
    await asyncio.gather(*(members.join(name, **settings[name]) for name in names))


async def one_group(members: Crowd) -> None:
    """Without anybody's help all agree on the members, and hear each other."""
    groups = [app.group for app in members.apps.values()]
    identities = tuple(sorted(group.identity for group in groups))
    await until(lambda: all(group.members.names == identities for group in groups), 15)
    await asyncio.gather(*(group.replicated(group.send(b"x"), len(groups)) for group in groups))
    await members.at_rest()


def cut_off(members: Crowd, monkeypatch: pytest.MonkeyPatch, side: str) -> set[str]:
    """Split the network; clearing the result heals it."""
    apart, introduced = set(side), DynamicMesh.introduced

    def filtered(mesh: DynamicMesh, connection: Any, hello: Any) -> Any:
        if (mesh.me.name in apart) != (hello.sender in apart):
            connection.drop(LinkError("cut"))
            raise LinkError("cut")
        return introduced(mesh, connection, hello)

    monkeypatch.setattr(DynamicMesh, "introduced", filtered)
    for name in side:
        for link, connection in connections_of(host_of(members.apps[name].group).mesh).items():
            if link.peer not in apart:
                connection.drop(LinkError("cut"))
    return apart


@pytest.mark.sampled(2)
@pytest.mark.parametrize("kind", ["join", "peers"])
@pytest.mark.parametrize("end", ["leave", "kill"])
def test_a_deploy_replaces_every_member_and_keeps_the_group(
    tmp_path: Path, kind: str, end: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        settings = await configuration(kind)
        async with crowd("", trace=tmp_path) as members:
            await start(members, settings, "cab")
            await one_group(members)
            group_id, used = members.apps["a"].group.id, set("abc")
            for name in "abca":
                await getattr(members, end)(name)
                await start(members, settings, name)
                await one_group(members)
                group = members.apps[name].group
                assert (group.id, member_name(group.identity)) == (group_id, name)
                assert group.identity not in used
                used.add(group.identity)

    run(main(), 60)
    audited(tmp_path)
    if end == "leave":
        assert [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING] == []


@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize("kind", ["join", "peers"])
def test_two_of_three_that_lost_everything_join_the_third(kind: str) -> None:
    async def main() -> None:
        settings = await configuration(kind)
        async with crowd("") as members:
            await start(members, settings, "abc")
            await one_group(members)
            await members.kill("a")
            await members.kill("b")
            await start(members, settings, "ab")
            await one_group(members)

    run(main())


def test_replicas_wait_for_the_whole_list_until_they_are_told_to_found() -> None:
    async def main() -> None:
        settings = await configuration("join")
        a, b = (causalcast.open(name, **settings[name]) for name in "ab")
        entering = [asyncio.create_task(group.__aenter__()) for group in (a, b)]
        await asyncio.sleep(0)
        await until(lambda: settings["c"]["listen"] in b.status().waiting)
        assert a.status().phase == "joining"
        await a.close()
        with pytest.raises(GroupClosedError):
            await entering[0]
        b.found()
        await entering[1]
        async with causalcast.open("a", **settings["a"]) as a:
            assert a.members.names == ("a", "b")
        await b.close()

    run(main())


@pytest.mark.usefixtures("quick")
def test_a_second_group_with_a_stored_write_is_reported_and_never_merged(tmp_path: Path) -> None:
    async def main() -> None:
        journal = tmp_path / "a.journal"
        async with causalcast.open("a", listen="127.0.0.1:0", journal=journal) as founder:
            await founder.broadcast(b"only here")
        async with crowd("ab") as members:
            address = members.apps["a"].group.address
            await members.kill("a")
            async with causalcast.open("a", listen=address, journal=journal) as founder:
                groups = [founder, members.apps["b"].group]
                await until(lambda: all("another group of the same name" in each.status().conflict for each in groups))
                assert not any(each.evicted or each.status().connected for each in groups)
                with pytest.raises(JoinError, match="there are two groups"):
                    await members.join("c", join=[each.address for each in groups])

    run(main())


@pytest.mark.usefixtures("quick")
def test_the_majority_evicts_the_minority_which_is_told_when_they_meet(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with crowd("abc", grace_period=1.0) as members:
            await one_group(members)
            apart = cut_off(members, monkeypatch, "a")
            alone = members.apps.pop("a")
            await one_group(members)
            await until(lambda: set(alone.group.status().silent) == {"b", "c"})
            assert alone.group.members.names == ("a", "b", "c")
            assert MembershipChanged(silent=("a",)) in members.apps["b"].news
            apart.clear()
            await alone.finished()
            assert alone.eviction is not None

    run(main())


@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize("halves", [True, False], ids=["two halves", "one with a journal"])
def test_without_a_majority_or_with_a_journal_the_silent_stay_members(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, halves: bool
) -> None:
    async def main() -> None:
        async with crowd("abcd", journals=None if halves else tmp_path, grace_period=1.0) as members:
            await one_group(members)
            apart = cut_off(members, monkeypatch, "ab" if halves else "a")
            d = members.apps["d"]
            await until(lambda: d.group.status().silent.get("a", 0) > 1.5)
            apart.clear()
            await d.until(lambda _: any("a" in news.back for news in d.news))
            await one_group(members)

    run(main())


async def admitted_unheard(members: Crowd, monkeypatch: pytest.MonkeyPatch, joiners: str) -> set[str]:
    """`a` is cut off, admits the first joiner, which admits the next, and crashes; returns what `cut_off` does."""
    await one_group(members)
    apart = cut_off(members, monkeypatch, "a")
    apart.update(joiners)
    for contact, joiner in itertools.pairwise("a" + joiners):
        await members.join(joiner, through=contact)
    await members.kill("a")
    return apart


@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize("joiners", ["j", "jk"])
def test_joiners_that_only_a_crashed_contact_knew_make_themselves_known(monkeypatch, joiners) -> None:
    async def main() -> None:
        async with crowd("abc", grace_period=None) as members:
            (await admitted_unheard(members, monkeypatch, joiners)).clear()
            last = members.apps[joiners[-1]].group
            await asyncio.wait_for(last.replicated(last.send(b"x"), len(members.apps)), 15)
            await members.at_rest()

    run(main())


@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize("joiners", ["j", "jk"])
def test_joiners_are_told_if_the_group_has_evicted_their_contact_without_their_join(monkeypatch, joiners) -> None:
    async def main() -> None:
        async with crowd("abc", grace_period=None) as members:
            apart = await admitted_unheard(members, monkeypatch, joiners)
            orphans = [members.apps.pop(name) for name in joiners]
            await members.at_rest()
            apart.clear()
            await until(lambda: all(each.eviction for each in orphans), 15)
            for each in orphans:
                assert "before the group knew" in str(each.eviction)
            for each in orphans:
                await each.group.close()
            await members.join("j", join=[each.group.address for each in members.apps.values()])
            await one_group(members)

    run(main())


@pytest.mark.usefixtures("quick")
def test_a_join_that_was_given_up_leaves_no_member_when_its_contact_returns(tmp_path, monkeypatch) -> None:
    async def main() -> None:
        async with crowd("abc", journals=tmp_path) as members:
            await one_group(members)
            addresses = [members.apps[name].group.address for name in "ab"]
            apart = cut_off(members, monkeypatch, "a")
            apart.add("j")

            async def contact_crashes(*_: object) -> None:
                await until(lambda: "j" in members.apps["a"].group.members)
                await members.apps["a"].group.commit()
                await members.kill("a")
                apart.clear()
                once.undo()
                raise LinkError("killed")

            with monkeypatch.context() as once:
                once.setattr(*BE_ADMITTED, contact_crashes)
                await members.join("j", join=addresses)
            await members.join("a")
            await one_group(members)

    run(main())


@pytest.mark.usefixtures("quick")
def test_members_with_journals_find_each_other_when_all_addresses_have_changed(tmp_path: Path) -> None:
    async def main() -> None:
        async with crowd("abc", journals=tmp_path) as members:
            await one_group(members)
            for name in "abc":
                await members.kill(name)
            await start(members, await configuration("join"), "abc")
            await one_group(members)
            assert members.apps["a"].group.members.names == ("a", "b", "c")

    run(main())


@pytest.mark.parametrize("stack", ["tcb", "tcb-dynamic"])
def test_a_restored_journal_is_found_out_even_after_it_has_sent_as_much_again(tmp_path: Path, stack: str) -> None:
    async def main() -> None:
        settings = await configuration("peers", "ab")

        def member(name: str, journal: str) -> causalcast.Group:
            return causalcast.open(name, stack=stack, journal=tmp_path / journal, **settings[name])

        async with member("b", "b") as b:
            for count in (2, 4):
                async with member("a", "a") as a:
                    a.send(b"x")
                    await until(lambda count=count: b.untaken == count)
                if count == 2:
                    shutil.copy(tmp_path / "a", tmp_path / "backup")
        async with member("a", "backup") as a:
            a.send(b"under a number that is used")
            async with member("b", "b") as b:
                with pytest.raises(EvictedError, match="the journal of a is older"):
                    _ = [event async for event in a]
                assert not b.evicted

    run(main())


def test_a_journal_of_the_former_default_goes_on_with_its_stack(tmp_path: Path) -> None:
    async def main() -> None:
        for counter, stack in enumerate(("tcb", None), 1):
            async with causalcast.open("a", listen="127.0.0.1:0", journal=tmp_path / "j", stack=stack) as group:
                assert (group.status().stack, group.send(b"x").counter) == ("tcb", counter)

    run(main())


@pytest.mark.usefixtures("quick")
def test_a_founder_that_starts_while_another_closes_gets_its_messages(limits) -> None:
    limits(LINGER_S=20)

    async def main() -> None:
        settings = await configuration("peers", "ab")
        async with causalcast.open("a", **settings["a"]) as a:
            a.send(b"last words")
            await until(lambda: "b" in a.status().silent)
            closing = asyncio.create_task(a.close())
            async with causalcast.open("b", **settings["b"]) as b:
                assert (await anext(b)).message.payload == b"last words"
                await closing

    run(main())


def test_a_later_identity_shows_the_certificate_of_its_name(tmp_path: Path) -> None:
    files = Files(tmp_path)

    async def main() -> None:
        async with crowd("") as members:
            for name in "ab":
                await members.join(name, tls=files.tls(name))
            await members.restart("b", tls=files.tls("b"))
            await one_group(members)

    run(main())


@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize("name", ["a", "b"])
def test_a_founder_that_lost_its_disk_while_nobody_answered_is_told_what_it_lost(tmp_path: Path, name: str) -> None:
    async def main() -> None:
        settings, other = await configuration("peers", "ab"), "ab".replace(name, "")
        async with crowd("", journals=tmp_path) as members:
            await start(members, settings, "ab")
            await one_group(members)
            for each in "ab":
                await members.kill(each)
            (tmp_path / f"{name}.journal").unlink()
            async with members.member(name, **settings[name]) as mistaken:
                tag = mistaken.send(b"under a number that is used")
                await start(members, settings, other)
                await until(lambda: mistaken.evicted)
            async with members.member(name, **settings[name]) as again:
                while not isinstance(event := await anext(again), causalcast.Lost):
                    pass
                assert (event.dot, event.payload) == (tag.dot, b"under a number that is used")

    run(main())


@pytest.mark.parametrize(
    "wrong",
    [{"listen": 7400}, {"peers": ["b"]}, {"join": None}, {"join": [7400]}, {"grace_period": "60"}, {"journal": ""}],
)
def test_a_setting_of_the_wrong_kind_is_named(wrong: dict[str, Any]) -> None:
    with pytest.raises((TypeError, ValueError), match=r" is .*, not "):
        causalcast.open("a", **{"listen": ":0", **wrong})


@pytest.mark.usefixtures("quick")
def test_a_seed_that_left_and_starts_again_joins_the_member_that_calls_it() -> None:
    async def main() -> None:
        async with crowd("ab") as members:
            address = members.apps["a"].group.address
            await members.leave("a")
            await members.join("a", listen=address, join=address)
            assert members.apps["a"].group.id == members.apps["b"].group.id

    run(main())


def test_a_replica_with_a_state_founds_before_one_that_only_sends() -> None:
    async def main() -> None:
        settings = await configuration("join", "ab")
        settings["a"]["send_only"], settings["b"]["apply"] = True, repr
        async with crowd("") as members:
            await start(members, settings, "ab")
            await one_group(members)

    run(main())


def test_take_state_is_not_called_where_nobody_gives_one(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with crowd("ab", take_state=pytest.fail) as members:
            await one_group(members)

    run(main())
    assert "a has no give_state" in caplog.text


def test_a_lone_founder_without_a_journal_waits_for_the_others(limits) -> None:
    limits(UNSTABLE_MESSAGES=3)

    async def main() -> None:
        settings = await configuration("peers", "ab")
        async with crowd("") as members:
            await start(members, settings, "a")
            a = members.apps["a"].group
            for _ in range(3):
                a.send(b"x")
            assert not a.has_room
            await start(members, settings, "b")
            await a.broadcast(b"x")
            await members.apps["b"].until_delivered(4)

    run(main())
