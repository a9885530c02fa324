"""The FastAPI service."""

import secrets
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Cookie, FastAPI, Response

import crdtsync.aio
from tests.django.services import HOUR, LIMIT, directory, node_settings


@asynccontextmanager
async def lifespan(app):
    async with await crdtsync.aio.open(directory(), shared=True, **node_settings()) as app.state.store:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/login/{user}")
async def login(user: str, response: Response):
    session = secrets.token_hex()
    await app.state.store.lwwregister(f"session:{session}").set(user, ttl=HOUR)
    response.set_cookie("sessionid", session)
    return user


@app.post("/user")
async def logged_in_user(sessionid: Annotated[str, Cookie()]):
    return await app.state.store.get(f"session:{sessionid}")


@app.post("/hit/{id}")
async def hit(id: str):
    async with app.state.store.batch(request_id=id):
        await app.state.store.gcounter("hits").increment()


@app.post("/limited/{key}")
async def limited(key: str):
    return await app.state.store.gcounter(key).add(1) <= LIMIT


@app.post("/count/{key}")
async def count(key: str):
    return await app.state.store.get(key, 0)
