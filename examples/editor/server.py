"""A server of an editor that several people use at once. Run two, and open each in a browser:

    pip install websockets
    python examples/editor/server.py 1    # http://127.0.0.1:8001
    python examples/editor/server.py 2    # http://127.0.0.1:8002

Kill one, and its browser goes on at the other. There is no login, so both listen on this machine only.
"""

import argparse
import asyncio
import contextlib
import json
from http import HTTPStatus
from pathlib import Path

import msgspec
from websockets import ConnectionClosed, Origin, Request, Response
from websockets.asyncio.server import ServerConnection, serve

from causalcast import CausalcastError, datatypes

PATIENCE_S = 5
"""How long a server waits for writes that a browser has seen at the other one, and for the other to take its own."""
REMEMBERED_S = 3600


class Message(msgspec.Struct):
    """What a browser sends. It waits for the answer, and repeats the message at the next server if none comes."""

    browser: str
    number: int
    version: str | None
    edits: list[tuple[int, int, str]]
    selection: tuple[int, int]


class Session:
    """One browser at this server."""

    def __init__(self, replica: datatypes.Replica, socket: ServerConnection) -> None:
        self.replica, self.socket = replica, socket
        self.text = replica.text("text", utf16=True)
        self.cursors = replica.presence("cursors")
        self.done = replica.expiring("done")
        self.changed = asyncio.Event()
        self.browser = ""
        self.answer: dict[str, object] = {}

    async def run(self) -> None:
        with contextlib.ExitStack() as ending:
            ending.callback(lambda: self.cursors.discard(self.browser))
            ending.callback(self.replica.subscribe(lambda _: self.changed.set(), "text"))
            ending.callback(self.cursors.subscribe(lambda _: self.changed.set()))
            ending.callback(asyncio.create_task(self.tell()).cancel)
            with contextlib.suppress(ConnectionClosed):
                async for data in self.socket:
                    message = msgspec.json.decode(data, type=Message)
                    self.browser = message.browser
                    try:
                        self.answer = {"number": message.number, "edited": await self.take(message)}
                    except (CausalcastError, IndexError, TimeoutError) as error:
                        self.answer = {"number": message.number, "refused": str(error)}
                    self.changed.set()

    async def take(self, message: Message) -> str:
        """Apply a browser's edits, once, and return the version that it has with them."""
        version = message.version or self.text.version()
        await self.replica.wait_for(version, PATIENCE_S)
        await self.replica.wait_for_room()
        number, edited = self.done.get(message.browser, (None, ""))
        if number == message.number:  # the other server has applied them, and was killed before it answered
            version = edited
        elif message.edits:
            with self.replica.batch():
                version = self.text.edit(message.edits, version=version)
                self.done.set(message.browser, [message.number, version], seconds=REMEMBERED_S)
        self.cursors[message.browser] = [
            self.text.position(index, after=True, version=version) for index in message.selection
        ]
        return version

    async def tell(self) -> None:
        """Send the text and all cursors whenever something has changed."""
        with contextlib.suppress(ConnectionClosed):
            while await self.changed.wait():
                self.changed.clear()
                cursors = {name: [self.text.locate(end) for end in ends] for name, ends in self.cursors.items()}
                state = {"text": self.text.value, "version": self.text.version(), "cursors": cursors, **self.answer}
                # The browser may take this version to the other server, which must have it if this one is killed.
                reachable = 1 + len(self.replica.group.reachable())
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self.replica.replicated(reachable), PATIENCE_S)
                await self.socket.send(json.dumps(state))


async def main(number: int, web: list[int], group: list[int]) -> None:
    page = Path(__file__).with_name("index.html").read_text(encoding="utf-8").replace("[8001, 8002]", json.dumps(web))
    members = [f"127.0.0.1:{port}" for port in group]
    origins = [Origin(f"http://{host}:{port}") for host in ("127.0.0.1", "localhost") for port in web]

    def show_page(socket: ServerConnection, request: Request) -> Response | None:
        if request.path == "/socket":
            return None
        response = socket.respond(HTTPStatus.OK, page)
        del response.headers["Content-Type"]
        response.headers["Content-Type"] = "text/html; charset=utf-8"
        return response

    name = f"editor-{number}"
    async with datatypes.open(
        name, listen=members[number - 1], join=members, journal=f"{name}.journal", history=10_000
    ) as replica:
        if not replica.flag("begun"):  # a text that people have emptied stays empty
            with replica.batch():
                replica.flag("begun").enable()
                replica.text("text").seed("Minutes\n\n")
        async with serve(
            lambda socket: Session(replica, socket).run(),
            "127.0.0.1",
            web[number - 1],
            process_request=show_page,
            origins=origins,
        ) as server:
            print(f"http://127.0.0.1:{web[number - 1]}", flush=True)
            await server.serve_forever()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("number", type=int, choices=[1, 2], help="which of the servers this is")
    parser.add_argument("--web", type=int, nargs=2, default=[8001, 8002], help="the ports of both for browsers")
    parser.add_argument("--group", type=int, nargs=2, default=[7401, 7402], help="their ports for each other")
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main(**vars(parser.parse_args())))
