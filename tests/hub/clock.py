"""The time of a hub test.  It is the machine's until the `hub` fixture starts a hub without threads, and then virtual.

Virtual time passes only while the test waits: in `clock.sleep`, `clock.until`, and an operation that waits for the hub.
"""

import os
import sqlite3
import time
from collections import Counter
from contextlib import contextmanager

import pytest

from crdtsync.devtools.hub_sim.nodes import open_node
from crdtsync.devtools.hub_sim.virtual import EPOCH, VirtualTime
from crdtsync.hub.connectors.sqlite import database, file_watch, housekeeping
from tests.system.integration import waiting

JULIAN_DAY_OF_1970 = 2440587.5
LOOK_SECONDS = 0.01  # between two looks at a condition


class PresentClock:
    def __init__(self):
        self.virtual = None  # the `VirtualTime`, while the test has one
        self.skew = 0.0  # of its nodes

    def time(self):
        return time.time() if self.virtual is None else self._machine.time()

    def monotonic(self):
        return time.monotonic() if self.virtual is None else self._machine.monotonic()

    def sleep(self, seconds):
        (time if self.virtual is None else self.virtual).sleep(seconds)

    def until(self, condition, seconds, *, every=0, what=""):
        if self.virtual is None:
            waiting.until(condition, seconds, every=every, what=what)
        else:
            assert self.virtual.run_until(condition, seconds, every or LOOK_SECONDS), waiting.failure(seconds, what)

    def stall(self, *names):
        """From now on, these tasks and no others get no step, as in a call that hangs."""
        self.virtual.may_step = lambda task: task.name not in names or task.stopping

    def open_node(self, **settings):
        return open_node(self.virtual, skew=self.skew, **settings)

    @contextmanager
    def made_virtual(self, seed=None):
        """The time of day goes on from the machine's, which has dated what the test has done so far.

        With a `seed`, nothing depends on the machine's clock, so a run repeats exactly.
        """
        self.virtual = VirtualTime(seed or 0)
        self.skew = time.time() - EPOCH - self.virtual.now if seed is None else 0.0
        self._machine, connect = self.virtual.clock(self.skew), sqlite3.connect

        def julian_day(now):
            """SQLite gives all rows of a statement one time, so this look at the clock must not advance it."""
            seconds = time.time() if self.virtual is None else EPOCH + self._machine.skew + self.virtual.now
            return seconds / 86_400 + JULIAN_DAY_OF_1970

        def connect_on_this_clock(*arguments, **options):
            """The hub's triggers date a change by julianday('now')."""
            connection = connect(*arguments, **options)
            connection.create_function("julianday", 1, julian_day)
            return connection

        def refuse_to_sleep(seconds):
            pytest.fail("The hub stands still in time.sleep. Call clock.sleep, or mark the test `threads`.")

        try:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(sqlite3, "connect", connect_on_this_clock)
                patch.setattr(time, "sleep", refuse_to_sleep)
                if seed is not None:
                    _count_writes_of_files(patch)
                yield
        finally:
            self.virtual = None


def _count_writes_of_files(patch):
    """The SQLite connector watches a file's time stamp, which two writes within a tick of the machine's clock share.

    In its place it gets the number of looks that have found the file written.  Each of those clears the stamp.
    """
    writes, stamped_state = Counter(), file_watch.file_state

    def counted_state(names):
        for name in names:
            if (state := stamped_state([name])) and state[0][-1]:
                os.utime(name, ns=(0, 0))
                writes[name] += 1
        return [(0, 0, writes[name]) for name in names]

    patch.setattr(file_watch, "file_state", counted_state)
    patch.setattr(housekeeping, "file_state", counted_state)
    patch.setattr(database, "settled_state", lambda path: str(counted_state(file_watch.names_of(path))))


clock = PresentClock()
