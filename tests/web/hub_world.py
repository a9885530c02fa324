"""A hub on systems in memory, with ways to give it conflicts and dead letters, and users to look at it."""

from contextlib import contextmanager
from typing import NamedTuple

import crdtsync
import crdtsync.hub
from crdtsync.access import guard_of
from crdtsync.hub.connector import Result
from crdtsync.hub.operations import description, views
from crdtsync.hub.store.state import State
from tests.hub import fakes
from tests.hub.test_operations import FILE
from tests.system.integration.waiting import until


def first(rows):
    """The first row of a view, once it has one."""
    until(lambda: any(rows()), 60)
    return next(rows())


class World(NamedTuple):
    node: crdtsync.Node
    hub: crdtsync.hub.Hub
    store: State
    systems: fakes.Systems

    def add(self, key, name="Kettle"):
        self.systems["erp"].put(key, name=name, price="10.00", weight=1)
        until(lambda: self.systems["shop"].get(key) and self.systems["cache"].get(key), 60)

    def conflict(self, key, name="Kettle"):
        """Add a product, and raise its price from 10.00 to 99, which needs a review."""
        self.add(key, name)
        self.systems["erp"].put(key, price="99")
        return first(lambda: views.conflict_log(self.store, status="open", key=key))

    def quarantined(self, key, price="n/a"):
        self.systems["erp"].put(key, price=price)
        return first(lambda: views.dead_letters(self.store, key=key))

    def refused(self, key, reason="No room."):
        """A delivery that the cache has refused, and would now accept."""
        cache = self.systems["cache"]
        cache.answer = lambda write: Result("rejected", reason) if write.key == key else None
        self.systems["erp"].put(key, name="Teapot", price="5")
        letter = first(lambda: views.dead_letters(self.store, key=key))
        until(lambda: self.systems["shop"].get(key), 60)
        cache.answer = lambda write: None
        return letter


@contextmanager
def hub_world(node, folder, file=FILE):
    systems = fakes.SYSTEMS["now"] = fakes.Systems()
    with crdtsync.hub.run(node, crdtsync.hub.parse(file, folder / "hub.toml")) as hub:
        world = World(node, hub, description.find(node), systems)
        world.add("A")
        yield world


def token_for(node, user, *roles):
    """Turn access control on, and return a token for a user with these roles."""
    registry = guard_of(node).registry
    registry.grant(user, list(roles))
    token, _ = registry.create_token(user)
    registry.set_enabled(True)
    return token
