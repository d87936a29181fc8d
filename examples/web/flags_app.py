"""Feature flags and a rate limit, at any number of workers. Each worker is a follower.

causalcast node paris --listen 127.0.0.1:7400 --journal build/paris.journal --followers write
uvicorn --app-dir examples/web --workers 8 flags_app:app
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from weakref import WeakValueDictionary

from fastapi import FastAPI, HTTPException

from causalcast import datatypes

REQUESTS_A_MINUTE = 20
PATIENCE_S = 5

data = datatypes.follow(os.environ.get("MEMBERS", "127.0.0.1:7400").split())
turns = WeakValueDictionary[str, asyncio.Lock]()


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with data:
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/flags/{name}")
async def set_flag(name: str, *, on: bool) -> None:
    try:
        async with data.batch():
            data.map("flags")[name] = on
    except datatypes.WriteError as error:
        raise HTTPException(503, str(error)) from error


async def admit(user: str) -> bool:
    """Count a request, unless the user has reached the limit. Each further worker can exceed it by a request or so."""
    requests = data.expiring("requests")
    # A batch does not see the batches that still wait for their member, so the requests of one user take turns.
    async with turns.setdefault(user, asyncio.Lock()):
        if requests.get(user, 0) >= REQUESTS_A_MINUTE:
            return False
        async with data.batch():
            requests.increment(user, seconds=60)
    return True


@app.get("/hello/{user}")
async def hello(user: str) -> str:
    is_admitted = True  # a worker that is cut off goes on serving
    with suppress(datatypes.WriteError, TimeoutError):
        async with asyncio.timeout(PATIENCE_S):
            is_admitted = await admit(user)
    if not is_admitted:
        raise HTTPException(429)
    return "Welcome back!" if data.map("flags").get("warm") else "Hello."
