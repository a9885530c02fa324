"""What every table should hold.  It follows what the application and the administrator do, and never asks the hub.

Two rules keep the result certain.  A system changes a value only while it shows the latest one, so no two edits are
concurrent.  And every value is written only once, so an old one cannot pass for the latest.
"""

import itertools
import threading
import time
from collections import defaultdict
from typing import NamedTuple

from tests.hub.careless.schedule import ENTITIES, TABLES

DELETES_MAX = 8  # of the flows: more rows than this that vanish at once need a decision


class Row(NamedTuple):
    serial: int  # stays with the row when its key changes
    name: str
    price: int


class Model:
    """Hold `lock` from a write to a database until the model has it."""

    def __init__(self):
        self.lock = threading.RLock()
        self.rows = {entity: {} for entity in ENTITIES}
        # What a table has instead, or None for no row: a target's own rows, and a source that was not followed.
        self.own = {table: {} for table in TABLES}
        self.decisions = {}  # by table that has lost data: "follow" or "keep"
        self.held = {entity: {} for entity in ENTITIES}  # rows that only a person's "follow" may delete
        self.resting = {entity: set() for entity in ENTITIES}  # keys that nobody writes to in this round
        self.reused = set()  # keys that have passed from one row to another
        self._numbers = itertools.count(1)
        self._stories = defaultdict(list)

    def note(self, key, text):
        """For the report of a failure.  The key "" has the administrator's steps."""
        now = time.time()
        self._stories[key].append(f"    {time.strftime('%X', time.localtime(now))}.{int(now % 1 * 1000):03} {text}")

    def story(self, key):
        return "\n".join(self._stories[key])

    def number(self):
        return next(self._numbers)

    def new_key(self):
        return f"k{self.number()}"

    def new_row(self):
        return Row(self.number(), f"name {self.number()}", self.number())

    def changed(self, row, field):
        return row._replace(**{field: getattr(self.new_row(), field)})

    def expected(self, table):
        return {key: row for key, row in (self.rows[table.entity] | self.own[table]).items() if row is not None}

    def free_keys(self, table):
        """Of the rows that a source may change.  Under "keep", the hub could not tell its changes from its loss."""
        if self.decisions.get(table) == "keep":
            return []
        taken = self.own[table].keys() | self.resting[table.entity]
        return [key for key in self.rows[table.entity] if key not in taken]

    def remove(self, entity, key):
        self.held[entity].pop(key, None)
        return self.rows[entity].pop(key)

    def note_loss(self, table, left, decision):
        """A table that was as expected has only the rows `left` now."""
        before, rows, own = self.expected(table), self.rows[table.entity], self.own[table]
        if not table.is_read:
            self.own[table] = {key: row for key, row in own.items() if key in left}
            return
        self.decisions[table] = decision
        for key in before | left:
            if before.get(key) == left.get(key):
                continue
            self.note(key, f"{table.flow} goes back to {left.get(key)}")
            if decision == "follow":
                own.pop(key, None)
                if key in left:
                    rows[key] = left[key]
                elif key in rows:
                    self.held[table.entity][key] = rows.pop(key)
            elif table.direction == "in":
                own[key] = left.get(key)

    def note_decision(self, table):
        if table in self.decisions:
            self.held[table.entity] = {}

    def end_round(self):
        self.decisions = {}
        self.held = {entity: {} for entity in ENTITIES}
        self.resting = {entity: set() for entity in ENTITIES}

    def forbids_deletion(self, table, key, serial):
        """`serial` is the deleted row's, or None if the system does not tell."""
        rows = (self.expected(table).get(key), self.held[table.entity].get(key))
        if serial is None:
            return any(rows) and key not in self.reused
        return any(row and row.serial == serial for row in rows)
