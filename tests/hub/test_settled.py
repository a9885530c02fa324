"""Settled records give the same results as expanded ones.

Each random schedule runs twice, once without settled records.  After every step, the two runs must agree on the
records, their sync state, the conflicts, the change log and the writes.
"""

import random
from collections import Counter
from contextlib import closing
from decimal import Decimal
from functools import partial
from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

import crdtsync
from crdtsync.hub import parse
from crdtsync.hub.connector import Event, Result
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records import shared_links
from crdtsync.hub.records.invariants import broken_by_record
from crdtsync.hub.records.settling import essentials
from crdtsync.hub.records.stored import read_merged
from crdtsync.hub.records.work import Work
from crdtsync.hub.runtime.merging import service_writes
from crdtsync.hub.stages.commit.followers import MapFollower
from crdtsync.hub.stages.core.layouts import Layouts, Standing
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.express import Express
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.outbound import settled as outbound
from crdtsync.hub.stages.outbound.backlog import Backlog
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from crdtsync.hub.tasks.steps import Signal
from crdtsync.node import consumers
from crdtsync.support.clock import SYSTEM_CLOCK
from tests.hub.helpers import flow, next_due, packed, system
from tests.hub.schedules import Clock
from tests.lengths import cases, first_few, long_seeds

KEYS = "12"  # whole numbers, whose creations need no events in their responses
VALUES = [None, 1, 2, 3, Decimal("4.50"), "five", {"n": 6}]
NUMBERS = [None, 0, 1, 2, 3, -4, Decimal("4.50")]
BOTH = ("both", "")
FILES = {  # the entity's keys, and each system's flow
    "one source": ("", {"a": ("in", "")}),
    "two-way": ("", {"a": BOTH, "b": BOTH}),
    "counter": (
        "fields = { x = { merge = 'sum', start = 'added' }, y = 'lww', z = 'lww' }",
        {"a": BOTH, "b": BOTH, "c": BOTH},
    ),
    "three systems": ("", {"a": BOTH, "b": BOTH, "c": ("in", "")}),
    "rank": ("fields = { x = { merge = 'rank', order = ['b', 'a'] }, y = 'lww', z = 'lww' }", {"a": BOTH, "b": BOTH}),
    "manual": ("fields = { x = 'lww', y = 'manual', z = 'lww' }", {"a": BOTH, "b": BOTH}),
    "parts": (
        "fields = { x = 'lww', y = 'lww', z = 'lww' }",
        {"a": ("both", "write_only = ['z']"), "b": ("both", "read_only = ['y']\ndeletes = false")},
    ),
    "rules": ("rules = { small = 'x != `3`' }", {"a": BOTH, "b": BOTH}),
}
SEEDS = 10
# Each schedule has some of these, so that others stay on the settled form for long.
HAZARDS = ("deletes", "partial", "late", "api", "triggers", "normalises", "failures", "slow clock", "backfill", "moves")


class Database:
    """A system with an exact log."""

    def __init__(self, clock, offset):
        self.clock, self.offset, self.rows, self.log, self.version = clock, offset, {}, [], 0

    def change(self, key, values, own=False):
        self.version += 1
        if values is None:
            self.rows.pop(key, None)
        else:
            self.rows[key] = self.rows.get(key, dict.fromkeys("xyz")) | values
        self.log.append(self.read(key, own))
        return self.read(key, own)

    def read(self, key, own=False):
        data, time = {"id": key, **self.rows.get(key, {})}, self.clock.tick() + self.offset
        kind = "update" if self.version % 3 else ""  # only an event with a type takes the express shortcut
        return Event("", data, key not in self.rows, time=time, version=self.version, own=own, type=kind)


def comparable(link):
    """The settled form does not keep the value of a write that has arrived unchanged."""
    link = essentials(link)
    for name, write in link.written.items():
        if name and (write.value, write.time) == (write.stored, write.seen):
            link.written[name] = write.seen
    return link


class Run:
    def __init__(self, node, clock, seed, name):
        self.node, self.clock, self.random = node, clock, random.Random(seed)
        self.values = NUMBERS if name == "counter" else VALUES
        self.hazards = {hazard for hazard in HAZARDS if self.random.random() < 0.2}
        entity, flows = FILES[name]
        text = f"[entities.item]\n{entity}\n" + "".join(system(each) + flow(each, *flows[each]) for each in flows)
        self.pipeline = Pipeline(node, parse(text))
        self.pipeline.layouts.take_standing(Standing(state.FORMAT_MAX))
        self.intakes = {each: Intake(self.pipeline, each) for each in flows}
        routes = self.pipeline.routes.values()
        self.writers = {route.flow.system: TwoWay(self.pipeline, route) for route in routes if route.two_way}
        self.databases = {each: Database(clock, -3 * ("slow clock" in self.hazards and each == "b")) for each in flows}
        self.writing, self.writes = {}, []

    def steps(self):
        if "backfill" in self.hazards:
            self.backfill()
        for number in range(120):
            name, roll = self.random.choice(list(self.databases)), self.random.random()
            if number == 80 and "moves" in self.hazards:  # a second hub has joined
                self.pipeline.layouts.take_standing(Standing(state.FORMAT_MAX, alone=False))
            if roll < 0.15:
                self.edit(self.databases[name], self.random.choice(KEYS))
            elif roll < 0.18 and "api" in self.hazards:
                self.edit_through_the_api(self.random.choice(KEYS))
            elif roll < 0.55:
                self.read(name)
            elif name in self.writers and next(self.writing.setdefault(name, self.write(name)), "end") == "end":
                del self.writing[name]
            yield self.observed()

    def backfill(self):
        for name, database in self.databases.items():
            for key in KEYS:
                database.change(key, {"x": 1, "y": self.random.choice([1, 1, 2, None])})
            events, database.log = database.log, []
            self.intakes[name].apply(events, Origin("scan", self.clock.tick(), baseline=True))

    def edit(self, database, key):
        if key in database.rows and "deletes" in self.hazards and self.random.random() < 0.15:
            database.change(key, None)
        elif key in database.rows or database is self.databases["a"] or self.random.random() < 0.1:
            names = self.random.sample("xyz", self.random.choice([1, 1, 2]))
            database.change(key, {name: self.random.choice(self.values) for name in names})
            if "partial" in self.hazards and self.random.random() < 0.2:
                del database.log[-1].data[self.random.choice("xyz")]

    def edit_through_the_api(self, key):
        self.node.map(f"item:{key}")[self.random.choice("xy")] = self.random.choice(self.values[1:6])
        with self.pipeline.work() as work:
            work.record("item", key).cause.stored_at = self.clock.tick()
            work.record("item", key).touch(())

    def read(self, name):
        log = self.databases[name].log
        if "late" in self.hazards and self.random.random() < 0.1:
            self.random.shuffle(log)
        # A settled record merges at each event and an expanded one at each page, so a page has a record only once.
        events = [
            log.pop(0) for _ in range(min(len(log), 1 + (len(log) > 1 and log[0].data["id"] != log[1].data["id"])))
        ]
        events = [packed(event) if event.version % 4 else event for event in events]
        self.intakes[name].apply(events, Origin("stream", self.clock.tick()))

    def write(self, name):
        """Yields wherever other threads can run."""
        writer, database = self.writers[name], self.databases[name]
        items = sorted(writer.plan(list(KEYS)).items, key=lambda item: item.write.key)
        for write in (item.write for item in items):
            self.writes.append(
                (name, write.key, write.data, write.changed, write.known, write.deleted, write.wants_event)
            )
            self.writes.append((write.expected, write.increments))
        if not items:
            return
        yield
        results = [self.apply(database, item.write) for item in items]
        yield
        if "failures" in self.hazards and self.random.random() < 0.2:
            writer.unanswered(items)
        else:
            writer.confirm(items, results, Counter())

    def apply(self, database, write):
        if "failures" in self.hazards and self.random.random() < 0.15:
            return Result(self.random.choice(["retry", "rejected"]), "no")
        values = None if write.deleted else dict(write.changed if write.key in database.rows else write.data)
        if write.increments and (row := database.rows.get(write.key)):
            values |= {name: (row[name] or 0) + amount for name, amount in write.increments.items()}
        if values and "triggers" in self.hazards and self.random.random() < 0.3:
            values.setdefault("z", self.random.choice(VALUES))
        if values and "normalises" in self.hazards:
            values = {name: "FIVE" if value == "five" else value for name, value in values.items()}
        wants_event = write.wants_event or write.key in database.rows
        event = database.change(write.key, values, own=True)
        return Result(event=event if wants_event else None)

    def observed(self):
        work, found = Work(self.pipeline.state, self.pipeline.layouts), {}
        for record in work.records("item", list(KEYS)):
            merged = replace(record.merged, version=0, correlation="", last_settled=None, former=None)
            links = [comparable(work.link(record, prefix)) for prefix in self.pipeline.layouts.links["item"]]
            found[record.key] = (self.node.get(record.name), merged, links)
        changes = sorted(self.pipeline.change_log.changes("item"), key=lambda change: change.key)
        found["changes"] = [(one.key, one.kind, one.system, one.old, one.new) for one in changes]
        for prefix in (state.OPEN_CONFLICTS, state.CLOSED_CONFLICTS):
            found[prefix] = sorted(
                repr((row["field"], row["sides"])) for _, row in self.pipeline.state.rows.items(prefix)
            )
        return found | {"writes": list(self.writes)}


@pytest.fixture
def play(monkeypatch):
    fits = Layouts._fits_settled_form

    def play(seed, name, *, settles):
        clock = Clock()
        monkeypatch.setattr(Layouts, "_fits_settled_form", lambda *arguments: settles and fits(*arguments))
        monkeypatch.setattr(SYSTEM_CLOCK, "time", clock.time)
        monkeypatch.setattr(shared_links, "RECORDS_MIN", 1 if seed % 4 else 3)
        monkeypatch.setattr(shared_links, "STATES_MAX", 60 if seed % 3 else 2)
        with crdtsync.open(None) as node:
            for observed in Run(node, clock, seed, name).steps():
                for key in KEYS:  # the id of an open conflict is random
                    for mark in observed[key][1].conflicts.values():
                        mark.id = ""
                yield observed

    return play


@pytest.fixture
def shortcuts(monkeypatch):
    """Counts the events and the results that the compiled routines have taken."""
    counts = Counter()
    take, confirm = Express.take, outbound.SettledWrites.confirm

    def counted_take(*arguments):
        taken = take(*arguments)
        counts.update({("take", outcome): n for each in taken.counts for outcome, n in each.outcomes.items()})
        return taken

    def counted_confirm(*arguments):
        left = confirm(*arguments)
        counts["confirm", True] += len(arguments[2]) - len(left)
        return left

    monkeypatch.setattr(Express, "take", counted_take)
    monkeypatch.setattr(outbound.SettledWrites, "confirm", counted_confirm)
    return counts


@pytest.mark.parametrize("name", first_few(FILES, 4))
@pytest.mark.parametrize("first", [0, *long_seeds(range(SEEDS, 300, SEEDS))])
def test_both_forms_agree(play, shortcuts, name, first):
    for seed in range(first, first + cases(SEEDS)):
        expected = list(play(seed, name, settles=False))
        for step, (found, wanted) in enumerate(zip(play(seed, name, settles=True), expected, strict=True)):
            assert found == wanted, f"seed {seed}, step {step}"
    assert shortcuts["take", "applied"]
    assert name == "one source" or (shortcuts["take", "unchanged"] and shortcuts["confirm", True])


TWO_WAY = "[entities.item]" + system("a") + system("b") + flow("a", "both") + flow("b", "both")


def apply(pipeline, name, version, keys, own=False):
    events = [Event("", {"id": key, "x": version}, time=1000 + version, version=version, own=own) for key in keys]
    Intake(pipeline, name).apply(events, Origin("stream", 2000))


def deliver(pipeline, name, keys):
    writer = TwoWay(pipeline, pipeline.routes[f"{name}.item"])
    items = writer.plan(keys).items
    writer.confirm(items, [Result() for _ in items], Counter())
    return [item.write.key for item in items]


def test_a_two_way_record_is_one_row_unless_it_is_deleted():
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(TWO_WAY))
        for version, (source, target) in enumerate(["ab", "ba", "ab"], 1):
            apply(pipeline, source, version, "K")
            deliver(pipeline, target, "K")
            apply(pipeline, target, version, "K", own=True)
            assert (node.get("item:K"), list(node.keys("~hub/e/"))) == ({"x": version}, ["~hub/e/item/m/K"])
        Intake(pipeline, "a").apply([Event("", {"id": "K"}, True, time=1010, version=9)], Origin("stream", 2000))
        deliver(pipeline, "b", "K")
        assert len(list(node.keys("~hub/e/"))) == 3


def test_a_record_that_changes_and_then_expands_within_a_page_keeps_all_its_values():
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(TWO_WAY))
        snapshots = [{"x": 1, "y": 1}, {"x": 2, "y": 1}, {"y": 3}]
        events = [Event("", {"id": "K", **data}, time=1000 + n, version=n) for n, data in enumerate(snapshots)]
        Intake(pipeline, "a").apply(events, Origin("stream", 2000))
        merged = Work(pipeline.state).record("item", "K").merged
        assert node.get("item:K") == merged.values == {"x": 2, "y": 3}
        assert not merged.store_edits
        assert [change.new for change in pipeline.change_log.changes("item")] == [{"x": 1, "y": 1}, {"x": 2}, {"y": 3}]


def test_only_writes_of_services_are_read_back_from_settled_records():
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(TWO_WAY))
        consumer = node.consumer("c", "item:", records=True, snapshot=False)
        pipeline.committer.map_followers["item"] = MapFollower(consumer, "item", Signal())
        apply(pipeline, "a", 1, "JKL")
        node.map("item:K")["y"] = "api"
        apply(pipeline, "a", 2, "JL")
        batch = consumer.next(0)
        assert [change.key for change in batch] == ["item:K"]
        assert list(service_writes(pipeline.state, "item", batch)) == ["K"]
        apply(pipeline, "a", 3, "JK")  # K needs a full merge now, so this batch is checked
        assert {change.key for change in consumer.next(0)} == {"item:J", "item:K"}


def test_one_expanded_record_does_not_have_the_settled_ones_of_its_page_read_back():
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(TWO_WAY))
        keys = [f"K{number}" for number in range(150)]
        apply(pipeline, "a", 1, keys)
        node.map("item:K7")["y"] = "api"
        consumer = node.consumer("c", "item:", records=True, snapshot=False)
        pipeline.committer.map_followers["item"] = MapFollower(consumer, "item", Signal())
        apply(pipeline, "a", 2, keys)
        assert [change.key for change in consumer.next(0)] == ["item:K7"]
        assert all(node.get(f"item:{key}")["x"] == 2 for key in keys)


def test_a_two_way_flow_is_handed_the_records_that_it_has_to_write():
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(TWO_WAY))
        backlogs = [Backlog(pipeline, route, Signal()) for route in pipeline.routes.values()]

        def due():
            batches = [iter(partial(next_due, backlog), None) for backlog in backlogs]
            return [[key for batch in each for key in batch.keys] for each in batches]

        assert due() == [[], []]
        for version in (1, 2):
            apply(pipeline, "a", version, "JK")
            assert due() == [[], ["J", "K"]]
            deliver(pipeline, "b", "JK")
            apply(pipeline, "b", version, "JK", own=True)
            assert due() == [[], []]


def test_a_deletion_is_due_although_a_settled_record_of_its_batch_is_handed_over():
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(TWO_WAY))
        with closing(Backlog(pipeline, pipeline.routes["b.item"], Signal())) as backlog:

            def written():
                keys = [key for due in iter(partial(next_due, backlog), None) for key in due.keys]
                return sorted(deliver(pipeline, "b", keys))

            assert written() == []
            apply(pipeline, "a", 1, "JK")
            assert written() == ["J", "K"]
            apply(pipeline, "b", 1, "JK", own=True)
            assert written() == []
            edit = Event("", {"id": "J", "x": 2}, time=1002, version=2)
            deletion = Event("", {"id": "K"}, deleted=True, time=1002, version=2)
            Intake(pipeline, "a").apply([edit, deletion], Origin("stream", 2000))
            assert written() == ["J", "K"]


@pytest.mark.parametrize("handed_max", [0, 3, 100])
def test_a_two_way_flow_that_stops_midway_is_due_the_rest_again(monkeypatch, handed_max):
    monkeypatch.setattr("crdtsync.hub.stages.outbound.backlog.HANDED_MAX", handed_max)
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(TWO_WAY + "batch_size = 2"))
        written = []
        for restart in range(2):
            with closing(Backlog(pipeline, pipeline.routes["b.item"], Signal())) as backlog:
                if not restart:
                    assert next_due(backlog).keys == []
                    backlog.commit()
                    apply(pipeline, "a", 1, "JKL")
                    apply(pipeline, "a", 1, "MN")
                for due in islice(iter(partial(next_due, backlog), None), None if restart else 1):
                    written += deliver(pipeline, "b", due.keys)
                    backlog.commit()
        assert sorted(written) == list("JKLMN")


REFUSALS = (ValueError, TypeError, LookupError, ArithmeticError, AssertionError)


def is_valid(row):
    """Return whether a record's row can be read, and breaks no rule."""
    try:
        return not any(broken_by_record("K", read_merged(row), (), is_derived=False))
    except REFUSALS:
        return False


@given(data=st.data())
def test_a_damaged_row_is_refused_or_read_but_never_crashes(broken_rules, data):
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(TWO_WAY))
        for version in (1, 2):
            apply(pipeline, "a", version, "K")
            deliver(pipeline, "b", "K")
            apply(pipeline, "b", 1, "K", own=True)
        assert not broken_rules.take()
        register = node.lwwregister("~hub/e/item/m/K")
        row = bytearray(register.value)
        row[data.draw(st.integers(2, len(row) - 1))] = data.draw(st.integers(0, 255))
        register.set(damaged := bytes(row[: data.draw(st.sampled_from([len(row), len(row) // 2, len(row) - 1]))]))
        try:
            apply(pipeline, "a", 3, "K")
        except REFUSALS:
            assert node.get("item:K") == {"x": 2}
    if broken := broken_rules.take():  # the hub may keep a fault that the row has had, but must not cause one
        assert not is_valid(damaged), broken


def test_keys_that_were_handed_over_are_due_again_after_a_failure(monkeypatch):
    """The consumer must not commit by itself past ignored batches, however many it has to pass."""
    monkeypatch.setattr(consumers, "IDLE_SECONDS", 0)
    monkeypatch.setattr(consumers, "SKIP_STEPS", 3)
    keys = [f"K{number}" for number in range(20)]
    with crdtsync.open(None) as node:
        pipeline = Pipeline(node, parse(TWO_WAY))
        with closing(Backlog(pipeline, pipeline.routes["b.item"], Signal())) as backlog:
            for _ in iter(partial(next_due, backlog), None):
                backlog.commit()
            for key in keys:
                apply(pipeline, "a", 1, [key])
            assert next_due(backlog).keys == keys  # and their write fails
        with closing(Backlog(pipeline, pipeline.routes["b.item"], Signal())) as backlog:
            assert {key for due in iter(partial(next_due, backlog), None) for key in due.keys} == set(keys)


def test_a_large_record_in_many_systems_expands_before_its_row_is_too_large():
    names = "abcde"
    with crdtsync.open(None) as node:
        pipeline = Pipeline(
            node, parse("[entities.item]" + "".join(system(name) + flow(name, "both") for name in names))
        )
        for version, source in enumerate(names * 2, 1):
            data = {"id": "K", "text": str(version % 10) * 125_000}
            for name in (source, *names.replace(source, "")):
                assert name == source or deliver(pipeline, name, "K") == ["K"]
                event = Event("", data, time=1000.0 + version, version=version, own=name != source)
                Intake(pipeline, name).apply([event], Origin("stream", 2000))
            assert node.get("item:K") == {"text": data["text"]}
        assert not list(node.keys(state.DEAD_LETTERS))
