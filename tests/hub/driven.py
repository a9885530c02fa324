"""A hub without tasks, for tests of one rule of the stages.  The test says when each log is read or a table written.

Each change of a table takes a second of virtual time, so the order of a test's lines is the order of its edits.
"""

import dataclasses
from collections import Counter, defaultdict
from contextlib import contextmanager
from functools import cache

import pytest
from msgspec.structs import replace

from crdtsync.hub import parse
from crdtsync.hub.connector import Event, Result, Unavailable
from crdtsync.hub.connectors.numbering import NumbersRows
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records.places import Move, Places
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.migrations.models import TableModel, store_models
from crdtsync.hub.runtime import requests
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.core.layouts import Standing
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.merge.conflicts import answer_to
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from tests.hub import fakes
from tests.hub.clock import clock
from tests.hub.helpers import flow

ROUNDS_MAX = 6
parsed = cache(parse)


class Database(fakes.Log, NumbersRows):
    """It has an exact log, changes keys in place, and can be a branch's."""

    @classmethod
    def renames_in_place(cls, flow):
        return True


class WebShop(fakes.Shop):
    """It dates changes in whole seconds, and never gives a deleted product's id to another."""

    coarse_versions = True
    never_reuses_refs = True


def hub_file(entity="", *, kinds=None, settings=None, **flows):
    """Return a file about `item`.  A system's flow is a direction, and then any further lines."""
    text = f"[entities.item]\n{entity}\n"
    for name, lines in (flows or {"a": "both", "b": "both"}).items():
        direction, _, extra = lines.partition("\n")
        kind = (kinds or {}).get(name, Database)
        text += f'[systems.{name}]\ntype = "{kind.__module__}:{kind.__name__}"\n{(settings or {}).get(name, "")}'
        text += flow(name, direction, extra)
    return text


@dataclasses.dataclass
class Log:
    """Holds what the tables of one system share."""

    version: int = 0
    unread: list = dataclasses.field(default_factory=list)


class Table:
    """Holds the rows that one flow reads or writes."""

    def __init__(self, hub, flow, log):
        self.hub, self.flow, self.log, self.rows = hub, flow, log, {}

    @property
    def route(self):
        return self.hub.pipeline.routes[self.flow.name]

    # -- the application

    def put(self, key, **values):
        """Insert or update a row.  Return the event, which the test may alter until it is read."""
        kind = "update" if key in self.rows else "insert"
        self.rows[key] = self.rows.get(key, {}) | values
        return self.emit(key, self.rows[key], type=kind)

    def delete(self, key):
        return self.emit(key, self.rows.pop(key), type="delete", deleted=True)

    def move(self, old_key, key, **values):
        self.rows[key] = self.rows.pop(old_key) | values
        return self.emit(key, self.rows[key], type="update", previous={"id": old_key})

    def emit(self, key, row, **marks):
        clock.sleep(1)
        self.log.version += 1
        data = dict(row) if key is None else {"id": key, **row}
        event = Event(self.flow.resource, data, **{"time": clock.time(), "version": self.log.version} | marks)
        self.log.unread.append(event)
        return event

    def migrate(self, *columns, foreign_keys=(), **history):
        """Tell the hub what the table looks like.  `history` has further fields of a `TableModel`."""
        model = TableModel(TableDefinition(self.flow.resource, columns, foreign_keys=foreign_keys), **history)
        store_models(self.hub.store, self.flow.system, {}, {model.name: model})

    # -- the hub

    @property
    def intake(self):
        return self.hub.intakes[self.flow.system]

    def read(self, *events, kind="stream", **origin):
        """Give the hub these events as one page, or else the system's unread ones."""
        page = list(events or self.log.unread)
        self.log.unread[:] = [event for event in self.log.unread if all(event is not each for each in page)]
        self.intake.apply(page, Origin(kind, clock.time(), **origin))

    def backfill(self, **rows):
        """Let the table have these rows too, without events, and give the hub all its rows as a first copy does."""
        self.rows |= rows
        clock.sleep(1)
        self.log.version += 1
        resource, version = self.flow.resource, self.log.version
        events = [Event(resource, {"id": key, **row}, version=version) for key, row in self.rows.items()]
        with self.filling():
            self.read(*events, kind="scan", flow=self.flow.name, baseline=True)

    @contextmanager
    def filling(self):
        self.intake.filling.add(self.flow.name)
        yield
        self.intake.filling.discard(self.flow.name)

    def deliver(self):
        """Write what the table lacks, and return the writes.  Their echoes stay unread."""
        planner = TwoWay(self.hub.pipeline, self.route)
        if items := planner.plan(self.hub.all_keys(self.flow.entity)).items:
            planner.confirm(items, [self._apply(item.write) for item in items], Counter())
        return [item.write for item in items]

    def _apply(self, write):
        row = self.rows.get(write.key)
        if write.deleted:
            return Result(event=None if row is None else as_echo(self.delete(write.key)))
        if row is not None and write.only_new:
            return Result("stale")
        added = {name: (row[name] or 0) + amount for name, amount in ((row and write.increments) or {}).items()}
        return Result(event=as_echo(self.put(write.key, **(write.data if row is None else write.changed | added))))

    def follow_rename(self, old_key, key):
        """Move a row to its record's new key, as the hub does.  Return the echo."""
        echo = as_echo(self.move(old_key, key))
        with self.hub.pipeline.work() as work:
            places = Places(work, self.route)
            places.start_move(old_key, key)
            places.put(old_key, replace(places.get(old_key), move=Move(key, clock.time(), echo.version)))
        return echo

    def key_of(self, key):
        """Return the key under which the hub takes the table to have a record."""
        return self.places.system_key(key)

    @property
    def places(self):
        return Places(self.hub.reading(), self.route)

    def link(self, key):
        work = self.hub.reading()
        return work.link(work.record(self.flow.entity, key), self.route.link_prefix)


def as_echo(event):
    """Mark an event as a write of the hub.  Unless `deliver` has made it, the hub has no note of that write."""
    event.own = True
    return event


def in_transaction(*events):
    for event in events:
        event.transaction, event.time = f"T{events[0].version}", events[-1].time
    return events


class DrivenHub:
    """`hub.a` is the table of `item` in the system a, and `hub.tables` has all by system and entity."""

    def __init__(self, node, text):
        self.node, self.tables, self._logs = node, {}, defaultdict(Log)
        state.State(node).rows.put(state.FORMAT_KEY, state.FORMAT_MAX)
        self.restart(text)

    def restart(self, text=None):
        """Forget all that is not stored, and perhaps take another file."""
        self.pipeline = Pipeline(self.node, parsed(text) if text else self.pipeline.config)
        self.store, flows = self.pipeline.state, self.pipeline.config.flows
        self.intakes = {each.system: Intake(self.pipeline, each.system) for each in flows if each.inbound}
        for each in flows:
            table = self.tables.setdefault((each.system, each.entity), Table(self, each, self._logs[each.system]))
            table.flow = each
            if each.entity == "item":
                setattr(self, each.system, table)

    def stand(self, *, format=state.FORMAT_MAX, merging=True, alone=False, systems=""):
        """Give the node these roles among several hubs.  `systems` are the one-letter names of those that it runs."""
        self.pipeline.layouts.take_standing(Standing(format, merging, alone, frozenset(systems)))

    def sync(self):
        """Read and write until the tables have all that they are due."""
        for _ in range(ROUNDS_MAX):
            for table in self.tables.values():
                if table.log.unread and table.flow.inbound:
                    table.read()
            if not [write for table in self.tables.values() if table.route.two_way for write in table.deliver()]:
                return
        pytest.fail("The hub does not come to rest.")

    def merge(self, key, stored_at=0):
        """Merge a record as the followers of the maps and of the links do."""
        with self.pipeline.work() as work:
            work.record("item", key).cause.stored_at = stored_at
            work.record("item", key).touch(())

    def write_through_the_api(self, key, **values):
        clock.sleep(1)
        self.node.map(f"item:{key}").update(values)
        self.merge(key, clock.time())

    def resolve(self, *, side="", value=None):
        """Answer the only open conflict."""
        clock.sleep(1)
        (row,) = self.open_conflicts
        value = next((each["value"] for each in row["sides"] if each["system"] == side), value)
        requests.carry_out(self.pipeline, answer_to(row, side, value, "Ann", "It is right."))

    def is_killed(self, action, *, after_batches):
        """Run `action`, but restart in place of the batch that follows so many.  Return whether it came to that."""
        write, left = Committer._write, iter(range(after_batches))

        def write_or_die(*arguments):
            if next(left, None) is None:
                raise Unavailable("The hub is killed.")
            write(*arguments)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Committer, "_write", write_or_die)
            try:
                action()
            except Unavailable:
                self.restart()
                return True
        return False

    # -- what it has stored

    def reading(self):
        return Work(self.store, self.pipeline.layouts)

    def all_keys(self, entity="item"):
        """Return the keys of all records, also of the deleted ones."""
        prefix = state.merged_prefix(entity)
        return [key.removeprefix(prefix) for key in self.store.bucket.keys(prefix)]

    @property
    def records(self):
        return {key.removeprefix("item:"): self.node.get(key) for key in self.node.keys("item:")}

    def merged(self, key):
        return self.reading().record("item", key).merged

    def rows(self, prefix):
        return [row for _, row in self.store.rows.items(prefix)]

    @property
    def open_conflicts(self):
        return self.rows(state.OPEN_CONFLICTS)

    @property
    def questions(self):
        """Return the kind and the field of each open conflict."""
        return sorted((row["kind"], row["field"]) for row in self.open_conflicts)

    @property
    def closed(self):
        """Return the field and the status of each conflict in the log."""
        return sorted((row["field"], row["status"]) for row in self.rows(state.CLOSED_CONFLICTS))

    @property
    def letters(self):
        return [row["reason"] for row in self.rows(state.DEAD_LETTERS)]

    @property
    def queued(self):
        """Return the requests to the node that merges."""
        return [row for _, row in self.store.logs.items(f"{state.QUEUES}merge/")]

    @property
    def changes(self):
        return list(self.pipeline.change_log.changes("item"))

    @property
    def history(self):
        return [(each.kind, each.system, each.new) for each in self.changes]

    def assert_everywhere(self, **rows):
        """Sync, and check that the records and all two-way tables of `item` are just these rows."""
        self.sync()
        tables = [each for each in self.tables.values() if each.route.two_way and each.flow.entity == "item"]
        found = {"hub": self.records} | {each.flow.system: each.rows for each in tables}
        assert found == dict.fromkeys(found, rows), found
