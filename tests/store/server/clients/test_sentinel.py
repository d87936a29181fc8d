"""Clients of Sentinel find a living site, and a site closes the clients of a name that it loses."""

import asyncio
import contextlib

import pytest
from redis.asyncio import Sentinel

from harness.ports import free_port
from harness.store_sites import connect, master_address, until
from tests import clock
from tests.store.server.nearby import run

THREE = ("paris", "london", "tokyo")
SETTLED_S = 20


class Follower:
    """A client that does as Jedis: at each site it asks and subscribes, again after a loss, and obeys all of them."""

    def __init__(self, sites, master):
        self._sites = sites
        self._master = master
        self.visited = []
        self._tasks = [asyncio.create_task(self._listen(name)) for name in sites.ports]

    def _move(self, port):
        (name,) = (name for name, its_port in self._sites.ports.items() if its_port == int(port))
        if self.visited[-1:] != [name]:
            self.visited.append(name)

    async def _listen(self, name):
        while True:
            with contextlib.suppress(OSError, EOFError):
                line = await self._sites.dial(name)
                if isinstance(address := await line(f"sentinel get-master-addr-by-name {self._master}"), list):
                    self._move(address[1])
                    await line("subscribe +switch-master")
                    while True:
                        master, *_, port = (await line.read())[2].split()
                        if master == self._master:
                            self._move(port)
                line.writer.close()
            await asyncio.sleep(0.05)

    def close(self):
        for task in self._tasks:
            task.cancel()


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_client_of_sentinel_moves_on_when_its_site_ends(tmp_path, protocol):
    async def scenario(sites):
        addresses = [("127.0.0.1", port) for port in sites.ports.values()]
        sentinel = Sentinel(addresses, sentinel_kwargs={"protocol": protocol}, protocol=protocol)
        master, replica = sentinel.master_for("shop"), sentinel.slave_for("shop")
        tokyo = await sites.dial("tokyo")
        # A new site names no master before the other sites have introduced themselves.
        await tokyo.until("sentinel get-master-addr-by-name shop", list(map(str, addresses[0])))
        assert (await master.incr("n"), await replica.get("n"), await master.wait(1, 0)) == (1, b"1", 1)
        await clock.until(sites.engine("tokyo").core.neighbours.reachable)
        assert (await tokyo("sentinel sentinels shop"))[0][2:6] == ["ip", "127.0.0.1", "port", str(addresses[0][1])]
        await sites.stop("paris")
        await clock.until(lambda: not sites.engine("tokyo").sites.connected())
        assert (await master.incr("n"), (await master.info("causal"))["site"]) == (2, "tokyo")
        await tokyo("config set sentinel-announce [2001:db8::1]:6380")
        assert await tokyo("sentinel get-master-addr-by-name this-site") == ["2001:db8::1", "6380"]
        for each in (master, replica, *sentinel.sentinels):
            await each.aclose()

    run(tmp_path, scenario, sentinel_masters="shop")


@pytest.mark.sampled(1)
@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize(
    ("master", "visited"), [("mymaster", ["paris", "tokyo"]), ("london", ["london", "paris", "london"])]
)
def test_in_a_rolling_update_a_follower_moves_only_for_its_own_site(tmp_path, master, visited, end):
    async def scenario(sites):
        await asyncio.sleep(1)
        with contextlib.closing(Follower(sites, master)) as follower:
            for name in ("tokyo", "london", "paris"):
                await asyncio.sleep(1)
                await getattr(sites, end)(name)
                await asyncio.sleep(2)
                assert follower.visited[-1] != name
                await sites.start(name)
            await asyncio.sleep(1)
        assert follower.visited == visited

    run(tmp_path, scenario, THREE)


@pytest.mark.sampled(1)
@pytest.mark.parametrize("absence", ["restart", "partition"])
@pytest.mark.parametrize(("asked", "name"), [("paris", "tokyo"), ("london", "tokyo"), ("paris", "mymaster")])
def test_a_stand_in_closes_the_clients_that_it_has_taken_since_if_the_name_is_in_use(tmp_path, absence, asked, name):
    async def scenario(sites):
        earlier = await sites.dial("paris")
        await asyncio.sleep(SETTLED_S)
        with contextlib.ExitStack() as stack:
            if absence == "restart":
                await sites.stop("tokyo")
            else:
                stack.enter_context(sites.apart("tokyo"))
            await asyncio.sleep(SETTLED_S)
            sentinel = await sites.dial(asked)
            assert (await sentinel(f"sentinel get-master-addr-by-name {name}"))[1] == str(sites.ports["paris"])
            silent, worker, operator = [await sites.dial("paris") for _ in range(3)]
            await worker("get a")
            await operator("config get port")
        if absence == "restart":
            await sites.start("tokyo")
        await asyncio.sleep(SETTLED_S)
        assert silent.reader.at_eof() == worker.reader.at_eof() == (name == "tokyo")
        assert await earlier("ping") == await operator("ping") == "PONG"
        assert await sentinel("ping") == "PONG"

    run(tmp_path, scenario, THREE)


def test_all_sites_give_one_answer_but_for_their_own_name(tmp_path):
    async def scenario(sites):
        await asyncio.sleep(1)
        for name, port in sites.ports.items():
            line = await sites.dial(name)
            assert (await line("sentinel get-master-addr-by-name mymaster"))[1] == str(sites.ports["paris"])
            assert (await line("sentinel get-master-addr-by-name this-site"))[1] == str(port)

    run(tmp_path, scenario, THREE)


def test_one_cut_link_moves_no_follower(tmp_path):
    async def scenario(sites):
        await asyncio.sleep(1)
        with contextlib.closing(Follower(sites, "paris")) as follower:
            sites.network.cut([frozenset(("paris", "tokyo"))])
            await clock.until(lambda: len(sites.engine("tokyo").sites.connected()) == 1)
            await asyncio.sleep(SETTLED_S)
        assert follower.visited == ["paris"]

    run(tmp_path, scenario, THREE)


def test_after_a_partition_the_sites_agree_again(tmp_path):
    async def scenario(sites):
        tokyo = await sites.dial("tokyo")
        question = "sentinel get-master-addr-by-name paris"
        with sites.apart("tokyo"):
            await tokyo.until(question, ["127.0.0.1", str(sites.ports["tokyo"])])
        await tokyo.until(question, ["127.0.0.1", str(sites.ports["paris"])])
        assert (await tokyo("sentinel master paris"))[5] == str(sites.ports["paris"])

    run(tmp_path, scenario)


def test_a_follower_of_any_name_leaves_a_lost_site(tmp_path):
    async def scenario(sites):
        await asyncio.sleep(1)
        with contextlib.closing(Follower(sites, "any")) as follower:
            await asyncio.sleep(1)
            await sites.kill(follower.visited[-1])
            await clock.until(lambda: follower.visited[-1] in sites.servers)

    run(tmp_path, scenario, THREE)


def test_a_subscriber_of_a_pattern_hears_of_a_loss_and_no_order_to_move(tmp_path):
    async def scenario(sites):
        await asyncio.sleep(1)
        lettuce = await sites.dial("london")
        await lettuce("psubscribe *")
        await sites.kill("tokyo")
        await asyncio.sleep(1)
        lettuce.send("ping")
        heard = []
        while (message := await lettuce.read())[0] != "pong":
            heard.append(message[2:])
        losses = [text for channel, text in heard if channel == "+sdown"]
        assert any(text.endswith(f"@ mymaster 127.0.0.1 {sites.ports['paris']}") for text in losses)
        switches = [text for channel, text in heard if channel == "+switch-master"]
        assert switches == [f"tokyo 127.0.0.1 {sites.ports['tokyo']} 127.0.0.1 {sites.ports['paris']}"]

    run(tmp_path, scenario, THREE)


def test_at_sentinels_port_the_sites_are_sentinels_that_agree(cluster):
    ports = {name: free_port() for name in ("paris", "tokyo")}
    paris, _ = (cluster.add(name, "--sentinel-port", str(port)) for name, port in ports.items())
    assert paris.client.info("server")["redis_mode"] == "standalone"
    for port in ports.values():
        sentinel = connect(port, protocol=2)
        until(lambda sentinel=sentinel: sentinel.execute_command("SENTINEL", "SENTINELS", "mymaster"))
        (other,) = sentinel.execute_command("SENTINEL", "SENTINELS", "mymaster")
        assert {int(other[5]), port} == set(ports.values())
        assert (sentinel.info("server")["redis_mode"], sentinel.role()[0]) == ("sentinel", b"sentinel")
        assert master_address(sentinel, "mymaster") == ("127.0.0.1", paris.port)
