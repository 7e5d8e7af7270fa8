"""Web application settings, replicated across three workers. Each worker reads its own copy.

`uvicorn --workers 3 settings_app:app` starts three processes with the same command. Each takes the first node whose
directory is not in use.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, Request
from flotta_embedded import AsyncDatabase, CannotStart

PEERS = {"a": "127.0.0.1:7411", "b": "127.0.0.1:7412", "c": "127.0.0.1:7413"}


async def first_free() -> AsyncDatabase:
    taken: list[str] = []
    for name in PEERS:
        db = AsyncDatabase(f"data/settings-{name}", node=name, peers=PEERS)
        try:
            await db.start()
        except CannotStart as error:
            taken.append(str(error))
        else:
            return db
    raise RuntimeError(f"there are more workers than nodes: {'; '.join(taken)}")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    app.state.db = await first_free()
    yield
    await app.state.db.close()


app = FastAPI(lifespan=lifespan)


@app.put("/settings/{name}")
async def change(name: str, request: Request) -> dict[str, int]:
    db: AsyncDatabase = request.app.state.db
    await db.put(name.encode(), await request.body())
    return {"revision": db.revision}


@app.get("/settings/{name}")
async def show(name: str, request: Request) -> dict[str, str | None]:
    async with request.app.state.db.read() as now:
        value = now.get(name.encode())
    return {"value": value.decode() if value is not None else None}
