"""A FastAPI service that counts likes and views in a directory that all its workers share.

    python examples/likes.py                # two workers on a temporary directory

In production, give it a lasting directory. A second replica also needs its own address and that of the first:

    export LIKES_DATA=/var/lib/likes LIKES_LISTEN=127.0.0.1:7402 LIKES_JOIN=127.0.0.1:7401
    uvicorn --app-dir examples likes:app --workers 4

Each worker sees the others' writes at once, and those of another replica a moment later. No request waits for the
network, so both replicas keep working during a partition. docs/guide/web-services.md adds TLS for other machines.
"""

import os
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

import uvicorn
from fastapi import Depends, FastAPI, Path, Request

import crdtsync.aio
from crdtsync.aio import AsyncClient


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    listen, join = os.environ.get("LIKES_LISTEN", ""), os.environ.get("LIKES_JOIN", "").split()
    store = await crdtsync.aio.open(os.environ["LIKES_DATA"], shared=True, listen=listen, join=join)
    async with store as app.state.store:
        yield


async def store_of(request: Request) -> AsyncClient:
    store: AsyncClient = request.app.state.store
    return store


app = FastAPI(lifespan=lifespan)
Store = Annotated[AsyncClient, Depends(store_of)]
Name = Annotated[str, Path(pattern=r"^[\w-]{1,40}$")]


@app.post("/pages/{page}/views")
async def view(store: Store, page: Name) -> int:
    """Count a view. The counts of all replicas add up."""
    return await store.gcounter(f"views:{page}").add(1)


@app.get("/pages/{page}/likes")
async def count(store: Store, page: Name) -> int:
    return await store.orset(f"likes:{page}").count()


@app.put("/pages/{page}/likes/{user}")
async def like(store: Store, page: Name, user: Name) -> int:
    """A set counts a user once, even if a repeated request reaches another replica."""
    await store.orset(f"likes:{page}").add(user)
    return await count(store, page)


def main(port: int = 8000) -> None:
    with tempfile.TemporaryDirectory() as folder:
        os.environ["LIKES_DATA"] = folder
        uvicorn.run("likes:app", port=port, workers=2, timeout_worker_healthcheck=60)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
