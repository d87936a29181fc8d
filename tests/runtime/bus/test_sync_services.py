"""Services of `SyncBus`, `WorkerBus` and `Cluster`."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import causalcast
from causalcast import CallError, Prefix, ServiceError, SyncBus
from harness.ports import free_ports
from tests.clock import run
from tests.runtime.contract.scene import SYSTEMS


@pytest.mark.parametrize("stack", SYSTEMS[:5])
def test_threads_share_a_service_and_stop_hands_over_what_none_has_read(stack):
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    with (
        SyncBus(causalcast.Bus("a", listen=listen, peers={"a": listen}, stack=stack)) as bus,
        ThreadPoolExecutor(5) as pool,
    ):
        with bus.serve("price") as first:
            calls = [pool.submit(bus.request, "price", b"%d" % number, timeout=60) for number in range(4)]
            request = first.receive(60)
            with bus.serve("price") as second:
                first.stop()
                assert [*first] == []
                answering = pool.submit(lambda: [each.reply(each.sender.encode()) for each in second])
                request.fail("sold out")
                outcomes = [type(call.exception()) if call.exception() else call.result() for call in calls]
                second.stop()
                assert len(answering.result()) == 3
        assert outcomes.pop(int(request.payload)) is ServiceError
        assert outcomes == [b"a"] * 3
        with pytest.raises(CallError):
            bus.request("price", b"")


def test_a_blocking_request_follows_the_burst_before_it():
    listen = f"127.0.0.1:{free_ports(1)[0]}"
    with (
        SyncBus(causalcast.Bus("a", listen=listen)) as bus,
        bus.serve("count") as requests,
        ThreadPoolExecutor(1) as pool,
    ):
        items = requests.add(Prefix("n"))

        def count():
            for number, item in enumerate(items):
                if isinstance(item, causalcast.SyncRequest):
                    item.reply(b"%d" % number)

        pool.submit(count)
        try:
            for _ in range(1000):
                bus.publish("number", b"")
            assert bus.request("count", b"", timeout=60) == b"1000"
        finally:
            requests.stop()


def test_workers_serve_each_other_and_a_worker_that_is_entered_again_does_too(tmp_path):
    listen = f"127.0.0.1:{free_ports(4)[0]}"
    server, client = (causalcast.WorkerBus(tmp_path, listen=listen) for _ in range(2))

    async def main():
        for _ in range(2):
            async with server, server.serve("price") as requests, client:
                call = asyncio.create_task(client.request("price", b"tea", timeout=60))
                await (await anext(requests)).reply(b"12")
                assert await call == b"12"

    run(main())


@pytest.mark.parametrize("stack", ["TCB", "pc", "cptcast", "vcube-ps", "locamu"])
def test_the_buses_of_a_cluster_have_services(causal_cluster, stack):
    shop, front = (causal_cluster.bus(name, stack=stack) for name in ("shop", "front"))

    async def main():
        async with shop.serve("price") as requests:
            call = asyncio.create_task(front.request("price", b"tea"))
            await (await anext(requests)).reply(b"12")
            return await call

    assert causal_cluster.run(main()) == b"12"
