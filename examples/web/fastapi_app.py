"""A counter of visits that all workers share: `uvicorn --app-dir examples/web --workers 3 fastapi_app:app`."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Annotated

from fastapi import Cookie, FastAPI, Response

from causalcast import datatypes

replica = datatypes.worker(
    os.environ.get("DATA", "build/visits"),
    listen=os.environ.get("LISTEN", "127.0.0.1:7400"),
    join=os.environ.get("MACHINES", "").split(),
)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with replica:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/visits")
async def visit(response: Response) -> int:
    await replica.wait_for_room()
    replica.counter("visits").increment()
    await replica.replicated()  # from here on, no crash takes the visit back
    response.set_cookie("seen", replica.token())
    return replica.counter("visits").value


@app.get("/visits")
async def visits(seen: Annotated[str, Cookie()] = "") -> int:
    with suppress(datatypes.TokenError, TimeoutError):
        await replica.wait_for(seen, timeout=2)  # a client reads its own visits at any worker
    return replica.counter("visits").value
