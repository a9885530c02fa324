"""Tests one stage at a time: systems that do exactly what a test tells them, and a pipeline without tasks."""

import base64
from collections import deque

import pytest

from crdtsync.hub import parse
from crdtsync.hub.connector import CascadedRows, Event, Page, Result, WholeRow
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records.stored import load_published
from crdtsync.hub.runtime import requests
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.store import state
from crdtsync.node.node import Node
from tests.hub import fakes
from tests.hub.clock import clock

PII_KEY = f'pii_key = "{base64.b64encode(bytes(32)).decode()}"\n'


class Script(fakes.Memory):
    """Besides its records, it has the pages that its stream and its polls yield next.

    An exception in place of a page is raised, and a function is called.
    """

    def __init__(self):
        super().__init__()
        self.streamed, self.polled, self.idle_page = deque(), deque(), Page()
        self.cascades = {}  # by key, the `CascadedRows` that its deletion takes along
        self.refusals = {}  # by key, the result of putting its row back

    def add_row(self, id, resource="", **fields):
        """Change a record without an event."""
        self.records[resource, id] = {"id": id, **fields}

    def calls_of(self, method):
        return [call[1] for call in self.calls if call[0] == method]


def _play(steps):
    while steps:
        step = steps.popleft()
        if isinstance(step, Exception):
            raise step
        if callable(step):
            step()
        else:
            yield step


class Stream(fakes.Log):
    def stream(self, position):
        self.memory.calls.append(("stream", position))
        while True:
            yield from _play(self.memory.streamed)
            yield self.memory.idle_page
            self.clock.sleep(0.05)


class Queue(Stream):
    marks_own_writes, counts_deliveries = False, True

    def can(self, method):
        return method != "scan" and super().can(method)


class Api(fakes.Shop):
    """It is polled, has whole seconds for versions, and can read single records."""

    coarse_versions = True

    def can(self, method):
        return method != "stream" and super().can(method)

    def poll(self, position):
        self.memory.calls.append(("poll", position))
        yield from _play(self.memory.polled)

    def fetch(self, flow, refs):
        self.memory.calls.append(("fetch", list(refs)))
        rows = {ref: self.memory.get(ref, None, flow.resource) for ref in refs}
        return [Event(flow.resource, dict(row or {"id": ref}), not row, ref=ref) for ref, row in rows.items()]


class Tables(Stream):
    """It can show, count and put back its rows.  A row's content is its resource and its values."""

    def look_up(self, flow, writes):
        return [self._whole_row(flow, write) for write in writes]

    def _whole_row(self, flow, write):
        if (row := self.memory.get(write.key, None, flow.resource)) is None:
            return None
        cascade = {each.table: each.count for each in self.memory.cascades.get(write.key, ()) if write.deleted}
        return WholeRow(dict(row), [flow.resource, dict(row)], cascade)

    def cascaded_rows(self, flow, writes):
        return (each for write in writes for each in self.memory.cascades.get(write.key, ()))

    def part_of(self, content, names, *, if_blank):
        resource, row = content
        present = self.memory.get(row["id"], None, resource)
        return [resource, present | {name: row[name] for name in names if not (if_blank and present.get(name))}]

    def put_back(self, flow, contents):
        for resource, row in contents:
            if row["id"] not in self.memory.refusals:
                self.memory.records[resource, row["id"]] = row
                self.memory.calls.append(("put_back", row["id"]))
        return [self.memory.refusals.get(row["id"], Result()) for _, row in contents]

    def count(self, flow, at_most):
        return min(at_most, sum(resource == flow.resource for resource, _ in self.memory.records))


class Cache(Tables):
    keeps_only_copies = True


def system(name, kind, extra=""):
    return f'\n[systems.{name}]\ntype = "{__name__}:{kind}"\n{extra}\n'


def row(id, resource="", **fields):
    return Event(resource, {"id": id, **fields}, ref=id)


def deletion(id, resource="", **details):
    return Event(resource, {"id": id}, deleted=True, **{"ref": id} | details)


def note(owner, id, *, has_flow=False):
    """Return a row of the table `note` that the deletion of another takes along."""
    data = {"id": id, "item": owner}
    records, resource = ({"note": data}, "note") if has_flow else ({}, "")
    return CascadedRows(owner, "note", 1, ["note", data], records, resource)


class Stages:
    """Runs events through a pipeline in the test's own thread."""

    def __init__(self, node):
        self.node, self._version = node, 0

    def start(self, text):
        """Call it again to restart, with the same file or another."""
        self.config = parse(text)
        self.pipeline, self._intakes = Pipeline(self.node, self.config), {}
        self.store, self.routes = self.pipeline.state, self.pipeline.routes
        return self

    def intake(self, name):
        if name not in self._intakes:
            self._intakes[name] = Intake(self.pipeline, name)
        return self._intakes[name]

    def read(self, name, *events, kind="stream", **origin):
        """Apply a page.  Events without a version get the next one."""
        for event in events:
            self._version += 1
            event.version = self._version if event.version is None else event.version
        self.intake(name).apply(list(events), Origin(kind, clock.time(), **origin))

    def record(self, key, entity="item"):
        return load_published(self.store, entity, [key])[0]

    def erase(self, key, entity="item"):
        requests.erase(self.pipeline, entity, key)

    def letters(self):
        return [letter for _, letter in self.store.rows.items(state.DEAD_LETTERS)]


@pytest.fixture
def scripts(systems, monkeypatch):
    """The systems in memory by name, each of which is a `Script`."""
    monkeypatch.setattr(fakes, "Memory", Script)
    return systems


@pytest.fixture
def stages(scripts):
    with clock.made_virtual(), clock.open_node() as node:
        yield Stages(node)


def at_each_sync(monkeypatch, read):
    """Return a list that gets the result of `read` whenever a node waits for its disk."""
    found, sync = [], Node.sync
    monkeypatch.setattr(Node, "sync", lambda node: (sync(node), found.append(read()))[0])
    return found


def fail_once(monkeypatch, owner, name, when=lambda *_: True):
    """Let the first call of a function fail for which `when` holds, as if the disk were full."""
    function = getattr(owner, name)

    def failing(*arguments, **options):
        if when(*arguments):
            monkeypatch.setattr(owner, name, function)
            raise OSError("The disk is full.")
        return function(*arguments, **options)

    monkeypatch.setattr(owner, name, failing)
