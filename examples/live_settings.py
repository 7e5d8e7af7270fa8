"""Web application settings, stored in a cluster. Each worker reads them from its own memory.

`flotta dev` starts a cluster. `uvicorn --workers 3 live_settings:app` starts three workers. A change made by one
worker reaches the others within milliseconds, even on other machines.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from fastapi import FastAPI, Request
from flotta import AlreadyExistsError, AsyncClient


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with AsyncClient() as client:
        with suppress(AlreadyExistsError):  # another worker may have created it
            await client.create_table("settings")
        app.state.table = client.table("settings")
        app.state.settings = await app.state.table.live("web:")
        yield


app = FastAPI(lifespan=lifespan)


@app.put("/settings/{name}")
async def change(name: str, request: Request) -> dict[str, int]:
    return {"version": await request.app.state.table.put(f"web:{name}", await request.body())}


@app.get("/settings/{name}")
async def show(name: str, request: Request) -> dict[str, str | int]:
    value = request.app.state.settings.get(f"web:{name}", b"")
    return {"value": value.decode(), "worker": os.getpid()}
