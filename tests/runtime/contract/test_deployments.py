"""A short accident of addresses joins no two deployments, and no spelling of a list splits one for good."""

import asyncio

import pytest

import causalcast
from causalcast import Delivered
from causalcast.protocols.deployments import FOREIGN_GRACE_S
from causalcast.testing import Cluster
from tests.runtime.contract.scene import NAMES, hosts_with, systems_with, until


def host_of(side, name):
    return f"{side}-{name.replace('.', '-')}"


def way_in(stack, side, name):
    addresses = {each: f"{host_of(side, each)}:7400" for each in NAMES}
    if stack not in systems_with("join"):
        return {"peers": {peer: address for peer, address in addresses.items() if peer != name}}
    if stack.startswith("locamu"):
        return {"join": [] if name == "r" else [addresses["r"]]}
    return {"join": list(addresses.values())}


class Member:
    """Runs a member, and keeps the payloads that it gets. `task` ends if the member is evicted."""

    def __init__(self, stack, name, host, **options):
        self.group = causalcast.open(name, stack=stack, listen=f"{host}:7400", **options)
        self.topic = "t" if stack in systems_with("subscribers") else ""
        self.got = []
        self.is_up = False
        self.task = asyncio.create_task(self._serve())

    async def _serve(self):
        await self.group.__aenter__()
        if self.topic:
            await self.group.topic(self.topic).subscribe()
        self.is_up = True
        async for event in self.group:
            if isinstance(event, Delivered):
                self.got.append(event.message.payload)

    async def stop(self, timeout=None):
        self.task.cancel()
        await self.group.close(timeout)


async def all_up(members):
    await until(lambda: all(each.is_up for each in members))
    await asyncio.sleep(5)


@pytest.mark.sampled(10)
@pytest.mark.parametrize(("stack", "host_limits"), hosts_with())
@pytest.mark.parametrize(("moved", "heir"), [("r", "r"), ("r.a", "r.a"), ("r.b", "r.b"), ("r", "r.b")])
def test_a_member_at_an_address_of_another_deployment(stack, host_limits, moved, heir, tmp_path, limits, caplog):
    limits(**host_limits)

    def start(side, name):
        journal = {"journal": tmp_path / host_of(side, name)} if stack in systems_with("journal") else {}
        return Member(stack, name, host_of(side, name), **way_in(stack, side, name), **journal)

    async def main():
        sides = {side: {name: start(side, name) for name in NAMES} for side in ("prod", "test")}
        everybody = lambda: [member for members in sides.values() for member in members.values()]  # noqa: E731
        try:
            await all_up(everybody())
            await sides["prod"][moved].stop()
            listeners = cluster.network.listeners
            listeners[host_of("prod", moved), 7400] = listeners[host_of("test", heir), 7400]
            await asyncio.sleep(40)
            del listeners[host_of("prod", moved), 7400]
            sides["prod"][moved] = start("prod", moved)
            await all_up(everybody())
            await asyncio.sleep(30)
            for side, members in sides.items():
                await members["r.a"].group.broadcast(side.encode(), members["r.a"].topic)
            await asyncio.sleep(5)
            assert not any(each.task.done() for each in everybody())
            for side, members in sides.items():
                assert members["r"].got == members["r.b"].got == [side.encode()]
        finally:
            await asyncio.gather(*(each.stop(0) for each in everybody()))

    with Cluster(1) as cluster:
        cluster.run(main(), 1000)
    if (moved == heir == "r.b" and stack == "vcube-ps") or (moved == heir == "r" and stack != "vcube-ps"):
        assert "deployment" in caplog.text


@pytest.mark.parametrize("stack", ["pc", "cptcast"])
def test_members_of_one_overlay_may_each_join_through_other_members(stack):
    async def main():
        lists = {"a": "ab", "b": "ab", "c": "b", "d": "c", "e": "cd", "f": "ef"}
        members = {}
        try:
            for name, contacts in lists.items():
                members[name] = Member(stack, name, name, join=[f"{each}:7400" for each in contacts])
                if name != "a":
                    await all_up(members.values())
            await members["f"].group.broadcast(b"hello")
            await until(lambda: all(members[name].got == [b"hello"] for name in "abcde"))
        finally:
            await asyncio.gather(*(each.stop(0) for each in members.values()))

    with Cluster(1) as cluster:
        cluster.run(main(), 1000)


@pytest.mark.parametrize("stack", ["pc", "cptcast"])
@pytest.mark.parametrize("seed", range(3))
def test_a_joiner_prefers_its_own_deployment_to_the_heir_of_a_seed(stack, seed):
    async def main():
        def start(side, name):
            return Member(stack, f"{side}{name}", f"{side}{name}", join=[f"{side}{each}:7400" for each in "012"])

        members = {side + name: start(side, name) for side in ("prod", "test") for name in "012"}
        try:
            await all_up(members.values())
            listeners = cluster.network.listeners
            for name in "01":
                await members.pop(f"prod{name}").stop()
                listeners[f"prod{name}", 7400] = listeners[f"test{name}", 7400]
            joiner = members["joiner"] = start("prod", str(3 + seed))
            await all_up(members.values())
            await joiner.group.broadcast(b"hello")
            await asyncio.sleep(20)
            assert [name for name, member in members.items() if member.got] == ["prod2"]
        finally:
            await asyncio.gather(*(each.stop(0) for each in members.values()))

    with Cluster(seed) as cluster:
        cluster.run(main(), 1000)


class Supervised:
    """Members that are started again whenever they are evicted, each with the way in that it was last given."""

    def __init__(self, stack):
        self.stack = stack
        self.members = {}
        self.ways = {}

    def start(self, name, **way):
        self.ways[name] = way
        self.members[name] = Member(self.stack, name, name, **way)

    async def run_for(self, seconds):
        """Return the names of the members that have shown a conflict meanwhile."""
        troubled = set()
        for _ in range(seconds):
            await asyncio.sleep(1)
            for name, member in [*self.members.items()]:
                if member.task.done():
                    assert isinstance(member.task.exception(), causalcast.EvictedError | causalcast.JoinError)
                    await member.stop(0)
                    self.start(name, **self.ways[name])
                elif member.is_up and member.group.status().conflict:
                    troubled.add(name)
        return troubled

    async def receivers_of(self, sender):
        member = self.members[sender]
        payload = f"{sender} {asyncio.get_running_loop().time()}".encode()
        await member.group.broadcast(payload, member.topic)
        await asyncio.sleep(6)
        return {name for name, each in self.members.items() if payload in each.got}

    async def stop(self):
        await asyncio.gather(*(each.stop(0) for each in self.members.values()))


def spelled(stack, name, domain):
    """The way in of one of four members, whose seeds are a and b, by host names that end with `domain`."""
    if stack == "vcube-ps":
        return {"peers": {each: f"{each}{domain}:7400" for each in "abcd" if each != name}}
    return {"join": [f"{each}{domain}:7400" for each in "ab"]}


@pytest.mark.sampled(3)
@pytest.mark.parametrize(("stack", "host_limits"), hosts_with())
def test_two_groups_whose_lists_lead_to_each_other_for_a_minute_become_one(stack, host_limits, limits):
    limits(**host_limits)

    async def main():
        network = cluster.network
        network.names |= {f"{each}.lan": [each] for each in "abcd"}
        service = Supervised(stack)
        try:
            for name in "abcd":
                service.start(name, **spelled(stack, name, ""))
            await all_up(service.members.values())
            network.divide({"c": 1, "d": 1})
            await asyncio.gather(*(service.members[name].stop(0) for name in "ab"))
            for name in "ab":
                service.start(name, **spelled(stack, name, ".lan"))
            await all_up(service.members.values())
            network.divide({})
            assert await service.run_for(40) & {"c", "d"}
            assert await service.receivers_of("a") == {"b"}
            await service.run_for(3 * int(FOREIGN_GRACE_S))
            assert await service.run_for(5) == set()
            assert await service.receivers_of("a") == {*"bcd"}
            assert await service.receivers_of("d") == {*"abc"}
        finally:
            await service.stop()

    with Cluster(1) as cluster:
        cluster.run(main(), 1000)


@pytest.mark.parametrize("stack", ["tcb-dynamic", "pc", "cptcast"])
@pytest.mark.parametrize("record", [[], ["nowhere"]], ids=["deleted", "moved"])
def test_the_former_address_of_a_host_name_never_counts_as_listed(stack, record):
    async def main():
        network = cluster.network
        network.names |= {"a.prod": ["a"], "b.prod": ["b"]}
        lists = {"prod": ["a.prod:7400", "b.prod:7400"], "test": ["a:7400"]}
        members = {name: Member(stack, name, name, join=lists["prod"], advertise=f"{name}.prod:7400") for name in "ab"}
        try:
            await all_up(members.values())
            await members.pop("a").stop()
            network.names["a.prod"] = record
            stranger = members["stranger"] = Member(stack, "stranger", "a", join=lists["test"])
            await asyncio.sleep(4 * FOREIGN_GRACE_S)
            await members["b"].group.broadcast(b"secret")
            await asyncio.sleep(5)
            assert stranger.got == []
            assert not any(each.task.done() for each in members.values())
        finally:
            await asyncio.gather(*(each.stop(0) for each in members.values()))

    with Cluster(1) as cluster:
        cluster.run(main(), 1000)


def pass_address_on(cluster, name):
    """Let the address of production's `name` lead to its namesake in the test deployment."""
    listeners = cluster.network.listeners
    listeners[host_of("prod", name), 7400] = listeners[host_of("test", name), 7400]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("has_restarted", [False, True], ids=["plain names", "names with a suffix"])
@pytest.mark.parametrize("way", ["peers", "join"])
def test_no_bus_gives_way_to_a_group_in_which_its_name_is_running(way, has_restarted, caplog):
    async def start(side, name):
        addresses = {each: f"{host_of(side, each)}:7400" for each in "abc"}
        listed = addresses if way == "peers" else [*addresses.values()]
        buses[side, name] = causalcast.Bus(name, listen=addresses[name], **{way: listed})
        await buses[side, name].__aenter__()

    async def main():
        try:
            await asyncio.gather(*(start(side, name) for side in ("prod", "test") for name in "abc"))
            for name in "ab" if has_restarted else "":
                await buses["prod", name].close()
                await start("prod", name)
            await buses.pop(("prod", "c")).close()
            pass_address_on(cluster, "c")
            await asyncio.sleep(3 * FOREIGN_GRACE_S)
            assert [bus.status().rejoins for bus in buses.values()] == [0] * 5
            async with buses["prod", "b"].subscribe("news") as messages, asyncio.timeout(5):
                await buses["prod", "a"].publish("news", b"hello")
                assert (await anext(messages)).payload == b"hello"
        finally:
            await asyncio.gather(*(bus.close(0) for bus in buses.values()), return_exceptions=True)

    buses = {}
    with Cluster(1) as cluster:
        cluster.run(main(), 1000)
    assert "out of its group" not in caplog.text


@pytest.mark.sampled(8)
@pytest.mark.parametrize("stack", ["TCB", "locamu"])
@pytest.mark.parametrize("strangers", ["ab", "abcdefg", "bcdefg"], ids=["fewer", "more", "another root"])
@pytest.mark.parametrize(("dead", "heir"), [("a", 0), ("a", 1), ("c", 0), ("c", 1)])
def test_no_bus_gives_way_to_its_namesakes_if_both_lists_have_the_reused_address(dead, heir, strangers, stack, caplog):
    """On a tree, "a" is the root. The strangers start behind a cut, so that they found a group of their own."""
    addresses = {"prod": {each: f"{host_of('prod', each)}:7400" for each in "abcd"}}
    addresses["test"] = {each: f"{host_of('test', each)}:7400" for each in strangers}
    addresses["test"][strangers[heir]] = addresses["prod"][dead]

    async def start(side):
        for name, address in addresses[side].items():
            buses[side, name] = causalcast.Bus(name, stack=stack, listen=address, peers=addresses[side])
        await asyncio.gather(*(buses[side, name].__aenter__() for name in addresses[side]))

    async def main():
        try:
            await start("prod")
            await buses.pop(("prod", dead)).close()
            cluster.network.divide({address.partition(":")[0]: 1 for address in addresses["test"].values()})
            await start("test")
            cluster.network.divide({})
            await asyncio.sleep(FOREIGN_GRACE_S + 30)
            for side, name in buses:
                has_duplicate_name = ("prod", name) in buses and ("test", name) in buses
                assert not has_duplicate_name or f"{name} is out of its group" not in caplog.text, (side, name)
            if strangers != "bcdefg" and (dead, heir) == ("c", 0):  # production's root calls the other root
                status = buses["prod", "a"].status()
                assert "another process runs as a" in status.conflict
                assert "another process has this member's name" in status.obstacle
        finally:
            await asyncio.gather(*(bus.close(0) for bus in buses.values()), return_exceptions=True)

    buses = {}
    with Cluster(1) as cluster:
        cluster.run(main(), 1000)


@pytest.mark.parametrize("with_journals", [NAMES, ["r.a"]], ids=["all journals", "one journal"])
def test_a_cube_with_a_journal_outlasts_larger_strangers_without_any(with_journals, tmp_path):
    def start(side, name):
        journal = {"journal": tmp_path / name} if side == "prod" and name in with_journals else {}
        return Member("vcube-ps", name, host_of(side, name), **way_in("vcube-ps", side, name), **journal)

    async def main():
        members = {(side, name): start(side, name) for side in ("prod", "test") for name in NAMES}
        try:
            await all_up(members.values())
            cluster.network.divide({host_of("prod", "r.b"): 1})
            await members.pop(("prod", "r.b")).stop(0)
            cluster.network.divide({})
            pass_address_on(cluster, "r.b")
            await asyncio.sleep(3 * FOREIGN_GRACE_S)
            ended = {side for (side, _), member in members.items() if member.task.done() and member.task.exception()}
            assert ended == {"test"}
        finally:
            await asyncio.gather(*(each.stop(0) for each in members.values()))

    with Cluster(1) as cluster:
        cluster.run(main(), 1000)


def test_a_running_cube_does_not_end_for_a_lone_founder_with_a_new_journal(tmp_path):
    async def main():
        def start(name, **journal):
            members[name] = Member("vcube-ps", name, name, **spelled("vcube-ps", name, ""), **journal)

        members = {}
        try:
            for name in "abcd":
                start(name)
            await all_up(members.values())
            cluster.network.divide({"d": 1})
            await members["d"].stop(0)
            start("d", journal=tmp_path / "d")
            await all_up(members.values())
            cluster.network.divide({})
            await asyncio.sleep(FOREIGN_GRACE_S)
            assert [name for name, member in members.items() if member.task.done() and member.task.exception()] == ["d"]
        finally:
            await asyncio.gather(*(each.stop(0) for each in members.values()))

    with Cluster(1) as cluster:
        cluster.run(main(), 1000)
