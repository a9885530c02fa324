"""A FastAPI service that counts likes, with a node embedded in each worker.

    python examples/likes.py                # a temporary server node and two workers

In production, run `crdtsync start` on a few machines, and give the workers their addresses and a lasting folder:

    LIKES_JOIN=127.0.0.1:7400 LIKES_DATA=/var/lib/likes uvicorn --app-dir examples likes:app --workers 2

A request needs no network, so the workers go on while every server is down. Each sees the others' likes a moment later.
"""

import itertools
import os
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

import uvicorn
from fastapi import FastAPI, Path, Request

import crdtsync
from crdtsync.errors import StoreInUse

Name = Annotated[str, Path(pattern=r"^[\w-]{1,40}$")]


def open_node(folder: str, servers: list[str]) -> crdtsync.Node:
    """Take the first directory that is free, so that a new worker delivers what an earlier one could not."""
    numbers = itertools.count()
    while True:
        try:
            return crdtsync.open(os.path.join(folder, f"worker-{next(numbers)}"), role="edge", join=servers)
        except StoreInUse:
            continue


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    with open_node(os.environ["LIKES_DATA"], os.environ["LIKES_JOIN"].split(",")) as app.state.node:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/pages/{page}/likes")
async def count(request: Request, page: Name) -> int:
    node: crdtsync.Node = request.app.state.node
    return len(node.orset(f"likes:{page}").value)


@app.put("/pages/{page}/likes/{user}")
async def like(request: Request, page: Name, user: Name) -> int:
    """A set counts a user once, even if a repeated request reaches another worker."""
    request.app.state.node.orset(f"likes:{page}").add(user)
    return await count(request, page)


def main(port: int = 8000) -> None:
    with tempfile.TemporaryDirectory() as folder, crdtsync.open(f"{folder}/server", listen="127.0.0.1:0") as server:
        os.environ.update(LIKES_DATA=folder, LIKES_JOIN=str(server.address))
        uvicorn.run("likes:app", port=port, workers=2, timeout_worker_healthcheck=60)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
