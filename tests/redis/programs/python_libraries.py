"""Uses django-redis, redis-py's Lock, Flask-Limiter and Django Channels. Its arguments are the URLs of two nodes."""

import asyncio
import sys
from concurrent.futures import ThreadPoolExecutor

import redis
from channels_redis.core import RedisChannelLayer
from django.conf import settings
from django.core.cache import caches
from flask import Flask
from flask_limiter import Limiter

from tests.system.integration.waiting import until

EAST, WEST = sys.argv[1:]


def use_django_redis():
    settings.configure(
        CACHES={url: {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": url} for url in (EAST, WEST)}
    )
    east, west = caches[EAST], caches[WEST]
    east.set("hits", 0)
    until(lambda: west.get("hits") == 0, 60)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda url: caches[url].incr("hits"), [EAST, WEST] * 200))
    until(lambda: east.get("hits") == west.get("hits") == 400, 60)
    assert east.ttl("hits") > 0 and east.delete_pattern("hit*") == 1


def use_a_lock():
    client = redis.Redis.from_url(EAST)

    def add_one(_):
        with client.lock("report", timeout=60, sleep=0.005) as lock:
            client.set("guarded", int(client.get("guarded") or 0) + 1)
            assert lock.extend(10) and lock.reacquire()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(add_one, range(40)))
    assert client.get("guarded") == b"40" and not client.lock("report").locked()


def use_flask_limiter(strategy):
    app = Flask(strategy)
    limiter = Limiter(lambda: strategy, app=app, storage_uri=EAST, strategy=strategy, headers_enabled=True)
    app.get("/")(limiter.limit("3 per hour")(lambda: "welcome"))
    assert [app.test_client().get("/").status_code for _ in range(20)] == [200] * 3 + [429] * 17


async def use_channels():
    east, west = (RedisChannelLayer(hosts=[url]) for url in (EAST, WEST))
    channel = await west.new_channel()
    await east.group_add("lobby", channel)
    for number in range(20):
        message = {"type": "chat", "number": number}
        received, _ = await asyncio.gather(west.receive(channel), east.group_send("lobby", message))
        assert received == message
    for layer in east, west:
        await layer.flush()


asyncio.run(use_channels())
use_django_redis()
use_a_lock()
use_flask_limiter("fixed-window")
use_flask_limiter("sliding-window-counter")
print("done")
