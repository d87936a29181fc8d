"""After a gap, a worker ends its clients' connections so that they reconnect."""

import asyncio
import contextlib
import json
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from socketserver import ThreadingMixIn
from unittest.mock import ANY
from wsgiref.simple_server import WSGIServer, make_server

import pytest
import socketio
from asgiref.sync import async_to_sync
from asgiref.testing import ApplicationCommunicator
from channels.consumer import AsyncConsumer
from channels.generic.websocket import AsyncWebsocketConsumer, WebsocketConsumer

import causalcast
from causalcast.web.announcing_bus import ANNOUNCEMENTS
from causalcast.web.channels import BusChannelLayer
from causalcast.web.consumers import CLOSE_CODE
from causalcast.web.socketio import BusManager
from harness.ports import HOST, free_range
from tests.web.internals import close_manager, lose_messages


@pytest.fixture(autouse=True)
def short_spread(monkeypatch):
    for module in ("channels", "socketio"):
        monkeypatch.setattr(f"causalcast.web.{module}.RECONNECTS_S", 0.2)


@pytest.fixture
def layer(tmp_path, monkeypatch):
    async def no_database():
        pass

    made = BusChannelLayer(tmp_path, listen=f"{HOST}:{free_range(1)[0]}")
    monkeypatch.setattr("channels.consumer.get_channel_layer", lambda _: made)
    monkeypatch.setattr("channels.db.close_old_connections", lambda: None)
    for module in ("consumer", "generic.websocket"):
        monkeypatch.setattr(f"channels.{module}.aclose_old_connections", no_database)
    yield made
    asyncio.run(made.close())


class AsyncChat(AsyncWebsocketConsumer):
    groups = ("room",)

    async def said(self, message):
        await self.send(message["text"])

    async def disconnect(self, code):
        self.scope["codes"].append(code)


class SyncChat(WebsocketConsumer):
    groups = ("room",)

    def said(self, message):
        self.send(message["text"])

    def disconnect(self, code):
        self.scope["codes"].append(code)


class Task(AsyncConsumer):
    async def begin(self, _message):
        await self.channel_layer.group_add("room", self.channel_name)
        await self.send({"text": "begun"})

    async def said(self, message):
        await self.send({"text": message["text"]})


async def say_around_a_gap(layer):
    await layer.group_send("room", {"type": "said", "text": "before"})
    await asyncio.to_thread(lose_messages, layer)
    await asyncio.to_thread(layer.status)  # the bus's thread has filed the gap before it answers
    await layer.group_send("room", {"type": "said", "text": "after"})


@pytest.mark.parametrize("kind", [AsyncChat, SyncChat])
def test_a_consumer_closes_its_socket_at_a_gap_and_runs_its_disconnect(layer, kind):
    async def main():
        client = ApplicationCommunicator(kind.as_asgi(), {"type": "websocket", "codes": codes})
        await client.send_input({"type": "websocket.connect"})
        assert (await client.receive_output(60))["type"] == "websocket.accept"
        await say_around_a_gap(layer)
        assert (await client.receive_output(60))["text"] == "before"
        assert await client.receive_output(60) == {"type": "websocket.close", "code": CLOSE_CODE}
        await client.wait(60)

    codes = []
    asyncio.run(main())
    assert codes == [1006]


def test_runworker_continues_after_a_gap(layer):
    async def main():
        worker = ApplicationCommunicator(Task.as_asgi(), {"type": "channel", "channel": "mail"})
        await worker.send_input({"type": "begin"})
        await worker.receive_output(60)
        await layer.group_add("room", "mail")
        await say_around_a_gap(layer)
        assert [(await worker.receive_output(60))["text"] for _ in range(2)] == ["before", "after"]
        assert [(await layer.receive("mail"))["text"] for _ in range(2)] == ["before", "after"]

    asyncio.run(main())


def test_any_other_reader_gets_an_error_where_messages_are_missing_but_not_for_lost_announcements(layer):
    channel = async_to_sync(layer.new_channel)()
    async_to_sync(layer.group_add)("room", channel)
    lose_messages(layer, ANNOUNCEMENTS)
    async_to_sync(say_around_a_gap)(layer)
    assert async_to_sync(layer.receive)(channel)["text"] == "before"
    with pytest.raises(causalcast.GapError, match="planted"):
        async_to_sync(layer.receive)(channel)
    assert async_to_sync(layer.receive)(channel)["text"] == "after"


class ThreadedServer(ThreadingMixIn, WSGIServer):
    daemon_threads = True


# The listener of a threaded server ends with its bus, as at the program's exit.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_socketio_ends_a_transport_after_a_gap_without_the_packet_that_keeps_a_client_away(tmp_path, caplog):
    def request(query="", body=None):
        with contextlib.closing(HTTPConnection(HOST, http.server_port, timeout=60)) as connection:
            connection.request("POST" if body else "GET", f"/socket.io/?EIO=4&transport=polling{query}", body)
            response = connection.getresponse()
            return response.status, response.read().decode()

    reasons = queue.Queue()
    manager = BusManager(tmp_path, listen=f"{HOST}:{free_range(1)[0]}")
    server = socketio.Server(async_mode="threading", client_manager=manager, async_handlers=False)

    @server.event
    def disconnect(_client, reason):
        server.emit("said", "after the gap")
        reasons.put(reason)

    with make_server(HOST, 0, socketio.WSGIApp(server), ThreadedServer) as http:
        threading.Thread(target=http.serve_forever, daemon=True).start()
        try:
            session = "&sid=" + json.loads(request()[1][1:])["sid"]
            request(session, "40")
            assert request(session)[1].startswith("40")
            with ThreadPoolExecutor(1) as pool:
                poll = pool.submit(request, session)
                lose_messages(manager)
                assert poll.result() in [(200, ""), (400, ANY)]
            assert reasons.get(timeout=60) == server.reason.TRANSPORT_ERROR
            assert request(session)[0] == 400
            assert "this worker has missed messages" in caplog.text
        finally:
            server.shutdown()
            http.shutdown()
            close_manager(manager)
            manager.thread.join()
