import logging
from contextlib import ExitStack

import pytest

import crdtsync
from crdtsync.redis import serve_redis
from tests.hub.servers.redis import RedisServer
from tests.redis.wire import OK, Wire


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def node(stack):
    return stack.enter_context(crdtsync.open(None))


@pytest.fixture
def server(stack, node):
    return stack.enter_context(serve_redis(node, "127.0.0.1:0"))


@pytest.fixture
def connect(stack, server):
    return lambda: stack.enter_context(Wire(server.address))


@pytest.fixture
def wire(connect):
    return connect()


@pytest.fixture
def wire_to(stack):
    """`wire_to(node)` serves a node, and returns a client of it."""
    return lambda node: stack.enter_context(Wire(stack.enter_context(serve_redis(node, "127.0.0.1:0")).address))


@pytest.fixture(scope="package")
def redis_server():
    with RedisServer() as server:
        yield server


@pytest.fixture
def redis(redis_server):
    with Wire(f"127.0.0.1:{redis_server.port}") as client:
        assert client.pipeline(["AUTH", redis_server.password], "FLUSHALL") == [OK, OK]
        yield client


@pytest.fixture(autouse=True)
def no_logged_errors(caplog):
    """The server outlives its own bugs, so only the log shows them."""
    yield
    assert not [record.getMessage() for record in caplog.get_records("call") if record.levelno >= logging.ERROR]
