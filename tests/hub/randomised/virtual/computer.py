"""Replaces what the hub takes from the computer and not from its node's clock, so that a run can be repeated."""

import random
import secrets
import sqlite3
import time
import uuid
from contextlib import closing, contextmanager

import pytest

from crdtsync.devtools.hub_sim.virtual import EPOCH
from tests.hub.clock import clock
from tests.hub.randomised.virtual.catalogue import remember_definitions
from tests.hub.randomised.virtual.connections import Connections


@contextmanager
def virtual_computer(seed):
    """Within the block, `clock` is virtual, and the seed decides the order of all tasks."""
    with clock.made_virtual(seed), pytest.MonkeyPatch.context() as patch:
        virtual, numbers, connect = clock.virtual, random.Random(seed), sqlite3.connect

        def now():
            return EPOCH + virtual.now

        def connect_without_waiting(*arguments, **options):
            """There is one thread, so a lock that is taken stays taken for as long as anybody waits."""
            connection = connect(*arguments, **options | {"timeout": 0})
            connection.create_function("current_timestamp", 0, lambda: time.strftime("%F %T", time.gmtime(now())))
            return connection

        connections = Connections(connect_without_waiting)
        patch.setattr(time, "time", now)
        patch.setattr(time, "time_ns", lambda: int(now() * 1e9))
        patch.setattr(sqlite3, "connect", connections.connect)
        patch.setattr(secrets, "token_hex", lambda size: numbers.randbytes(size).hex())
        patch.setattr(uuid, "uuid4", lambda: uuid.UUID(bytes=numbers.randbytes(16), version=4))
        remember_definitions(patch)
        with closing(connections):
            yield
