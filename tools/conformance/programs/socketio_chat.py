"""A chat on python-socketio. Run as a script, it announces its argument from synchronous code."""

import os
import sys

import socketio

from causalcast.web.socketio import AsyncBusManager, BusManager

WHERE = {"folder": os.environ["DATA"], "listen": os.environ["LISTEN"]}

server = socketio.AsyncServer(async_mode="asgi", client_manager=AsyncBusManager(**WHERE), cors_allowed_origins="*")
app = socketio.ASGIApp(server)


@server.event
async def connect(client, _environment):
    await server.enter_room(client, "lobby")
    await server.emit("said", f"worker {os.getpid()}", to=client)


@server.event
async def say(_client, text):
    await server.emit("said", text, room="lobby")


if __name__ == "__main__":
    BusManager(**WHERE, write_only=True).emit("said", sys.argv[1], room="lobby")
