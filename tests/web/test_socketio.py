"""The client managers under the library's servers. `tools/conformance/test_chats.py` has real clients."""

import asyncio
import os
import queue

import pytest
import socketio

from causalcast.web.socketio import AsyncBusManager, BusManager
from harness.ports import HOST, free_range
from tests.clock import until
from tests.waiting import wait_until
from tests.web.internals import (
    answer_all,
    bound_listeners,
    close_manager,
    let_in,
    member_of,
    record_packets,
    stand_for_a_process,
)


@pytest.fixture
def manager(tmp_path):
    listen = f"{HOST}:{free_range(3)[0]}"
    made = []

    def manager(kind, **options):
        made.append(stand_for_a_process(kind(tmp_path, listen=listen, **options)))
        return made[-1]

    yield manager
    for each in made:
        close_manager(each)


# The listener of a threaded server ends with its bus, as at the program's exit.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_an_asynchronous_server_a_threaded_one_and_a_script_reach_each_others_rooms(manager):
    packets = queue.Queue()
    threaded = socketio.Server(async_mode="threading", client_manager=manager(BusManager))
    script = manager(BusManager, write_only=True)

    async def main():
        server = socketio.AsyncServer(async_mode="asgi", client_manager=manager(AsyncBusManager))
        for each in (server, threaded):
            record_packets(each, packets)
            each.manager.initialize()
        await server.enter_room(await server.manager.connect("one", "/"), "lobby")
        # The other server is asked to put its own client into the room.
        await server.enter_room(threaded.manager.connect("two", "/"), "lobby")
        await server.emit("chat", 1, room="lobby")
        heard = [await asyncio.to_thread(packets.get, timeout=60) for _ in range(2)]
        threaded.emit("chat", 2, room="lobby")
        script.emit("chat", "elsewhere", room="other")
        script.emit("chat", 3, room="lobby")
        return heard + [await asyncio.to_thread(packets.get, timeout=60) for _ in range(4)]

    expected = [(client, f'2["chat",{number}]') for client in ("one", "two") for number in (1, 2, 3)]
    assert sorted(asyncio.run(main())) == expected
    assert len(script.status().members) == 3


@pytest.mark.parametrize("sender", ["the server", "another manager"])
def test_a_burst_that_keeps_the_listener_from_running_loses_nothing(manager, sender, monkeypatch):
    packets = queue.Queue()
    monkeypatch.setattr("causalcast.runtime.bus.subscription.SUBSCRIPTION_MESSAGES", 16)
    if sender == "the server":
        bound_listeners(monkeypatch, 16)

    async def main():
        server = socketio.AsyncServer(async_mode="asgi", client_manager=manager(AsyncBusManager))
        script = manager(BusManager, write_only=True)
        record_packets(server, packets)
        await server.manager.connect("one", "/")
        script.emit("chat", "first")
        for number in range(50):
            if sender == "the server":
                await server.emit("chat", number, room="elsewhere")
                wait_until(lambda: not member_of(server.manager).outbox)
            else:
                script.emit("chat", number, room="elsewhere")
        script.emit("chat", "last")
        assert server.manager.status().gaps == 0
        server.manager.initialize()
        return [(await asyncio.to_thread(packets.get, timeout=60))[1] for _ in range(2)]

    assert asyncio.run(main()) == ['2["chat","first"]', '2["chat","last"]']


def test_the_only_server_does_not_wait_at_its_end_for_a_listed_machine_that_never_ran(manager, caplog):
    async def main():
        server = socketio.AsyncServer(async_mode="asgi", client_manager=lone)
        await lone.connect("one", "/")
        await server.emit("chat", "hello", room="elsewhere")

    lone = manager(AsyncBusManager, join=f"{HOST}:{free_range(1)[0]}", secret="s" * 32)
    asyncio.run(main())
    close_manager(lone)
    assert "none is connected" in caplog.text


def test_the_answer_of_another_workers_client_reaches_the_callback(manager):
    async def main():
        asker, other = (socketio.AsyncServer(async_mode="asgi", client_manager=manager(AsyncBusManager)) for _ in "ab")
        for each in (asker, other):
            each.manager.initialize()
            await each.manager.connect("idle", "/")
        client = await other.manager.connect("one", "/")

        answer_all(other, "yes")
        await asker.emit("question", to=client, callback=answers.append)
        await until(lambda: answers == ["yes"])

    answers = []
    asyncio.run(main())


def test_a_workers_first_client_is_greeted_only_once_that_worker_hears_the_others(manager):
    async def main():
        server = socketio.AsyncServer(async_mode="asgi", client_manager=manager(AsyncBusManager))
        server.on("connect", lambda *_: subscriptions.append(server.manager.status().subscriptions))
        await let_in(server, "one")

    subscriptions = []
    asyncio.run(main())
    assert subscriptions == [1]


def test_workers_that_were_forked_from_one_parent_do_not_take_each_others_messages_for_their_own(manager, monkeypatch):
    made = manager(AsyncBusManager)
    in_the_parent = made.host_id
    with monkeypatch.context() as forked:
        forked.setattr(os, "getpid", lambda: 1)
        assert made.host_id != in_the_parent


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_all_clients_of_a_threaded_server_share_one_subscription(manager):
    server = socketio.Server(async_mode="threading", client_manager=manager(BusManager))
    for client in ("one", "two"):
        server.manager.connect(client, "/")
    assert server.manager.status().subscriptions == 1
