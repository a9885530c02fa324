"""What the built-in connectors' tests add to the contracts of `crdtsync.testing.connectors`."""

from contextlib import contextmanager

import pytest

from crdtsync.testing.connectors.harness import ENTITY, Contract, items
from tests.hub.servers.relay import Relay

__all__ = ["ENTITY", "SECONDS", "cut", "down", "inflate", "items", "relayed"]

SECONDS = Contract.seconds


def inflate(data, record):
    """A flow's transform.  The hub's records are too small for a broker to refuse one."""
    return data | {"title": "x" * 1_100_000} if record.get("title") == "inflated" else data


@contextmanager
def cut(relay):
    """An outage of a server that the hub reaches through a relay."""
    relay.kill()
    try:
        yield
    finally:
        relay.start()


@contextmanager
def down(shop):
    """An outage of a shop's stand-in."""
    shop.down = True
    try:
        yield
    finally:
        shop.down = False


@pytest.fixture
def relayed():
    """`relayed(url, port)` returns the URL with the port of a relay in place of the server's, and an outage."""
    relays = []

    def relayed(url, port):
        relay = Relay(port)
        relay.start()
        relays.append(relay)
        return url.replace(f":{port}", f":{relay.port}"), lambda: cut(relay)

    yield relayed
    for relay in relays:
        relay.kill()
