"""Random changes of keys in tables in memory, with the hub driven step by step.

Other steps happen in the middle of the hub's writes, commits and writes are interrupted, and logs are read again from
their stored positions.  In the end all tables agree, and no copy has lost or mixed up what it had of its own.
"""

import os
import random
from contextlib import ExitStack, closing, suppress
from operator import itemgetter
from typing import ClassVar

import pytest

import crdtsync
from crdtsync.hub import Connector, Event, Page, Result, Unavailable, parse
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.rules.migrations.tracker import Tracker
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.core.pipeline import Pipeline
from crdtsync.hub.stages.inbound.intake import Intake
from crdtsync.hub.stages.inbound.transactions import WholeTransactions
from crdtsync.hub.stages.outbound import moves
from crdtsync.hub.stages.outbound.batches import Batches
from crdtsync.hub.stages.outbound.delivery import Delivery, FlowParts
from crdtsync.hub.stages.outbound.dues import DueRecords
from crdtsync.hub.stages.outbound.first_copy import FirstCopy
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.stages.outbound.missing_rows import MissingRows
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from tests.hub.helpers import finish, flow, worker_for
from tests.hub.schedules import Clock
from tests.lengths import long_share

SEEDS = int(os.environ.get("RENAME_SEEDS", "60"))
DIRECTIONS = {"erp": "in", "branch": "both", "till": "both", "warehouse": "out", "cache": "out"}
HAZARDS = ("kills", "overlaps", "erp is written", "copies rename", "filters", "one by one")


class Table:
    """Rows in a list, so that two can have one key.  The hub does not know a row's `own`."""

    surveyed = frozenset()

    def __init__(self, clock):
        self.clock, self.rows, self.log, self.read = clock, [], [], 0

    def find(self, **values):
        return next((row for row in self.rows if values.items() <= row.items()), None)

    def event(self, row, **marks):
        data = {name: row.get(name) for name in ("id", "name", "price", "colour")}
        return Event("", data, time=self.clock.tick(), version=len(self.log), type="update", **marks)

    def _logged(self, row, **marks):
        self.log.append(None)
        self.log[-1] = self.event(row, **marks)

    def insert(self, row, **marks):
        is_taken = self.find(id=row["id"]) is not None
        self.rows.append(row)
        self._logged(row, previous={"id": None} if is_taken else None, **marks)

    def update(self, row, values, **marks):
        previous = {"id": row["id"]} if values.get("id", row["id"]) != row["id"] else None
        row |= values
        self._logged(row, previous=previous, **marks)

    def delete(self, row, **marks):
        self.rows.remove(row)
        self._logged(row, deleted=True, **marks)

    workers = surveyed = ()  # as the hub's source of the system

    def has_read_until(self, moment):
        """As the hub's source of the system."""
        return self.read == len(self.log)

    def require_no_new_gap(self, flow):
        """As the hub's source of a system that never restarts."""

    def contents(self, coloured=()):
        """A record that is created under the key of a deleted one may get its row, with the old colour."""
        return sorted(
            (row["id"], row["name"], row["price"], row.get("colour") if row["name"] in coloured else None)
            for row in self.rows
        )


class Tables(Connector):
    marks_own_writes = True
    world: ClassVar = None

    @classmethod
    def renames_in_place(cls, flow):
        return flow.system != "cache"

    def can(self, method):
        return method in ("stream", "write")  # the test feeds the log to the hub itself

    def write(self, flow, writes):
        self.world.interrupt(flow.system)
        results = [self._write(self.world.tables[flow.system], write) for write in writes]
        self.world.interrupt(flow.system)
        return results

    def _write(self, table, write):
        key = write.key_data["id"]
        row = table.find(id=key)
        if write.only_existing and not row:
            return Result("stale")
        if write.previous and (old := table.find(id=write.previous["id"])):
            if row:
                return Result("rejected", "The key is taken.")
            table.update(old, {"id": key}, own=True)
        elif write.deleted and row:
            table.delete(row, own=True)
        elif row and not write.previous:
            table.update(row, write.changed, own=True)
        elif not (write.previous or write.deleted):
            table.insert({"id": key, **write.data}, own=True)
        row = table.find(id=key)
        return Result(event=row and table.event(row, own=True, current=True))


class World:
    def __init__(self, node, seed, hazards=None):
        self.node, self.random, clock = node, random.Random(seed), Clock()
        self.hazards = {each for each in HAZARDS if self.random.random() < 0.5} if hazards is None else set(hazards)
        self.tables = {name: Table(clock) for name in DIRECTIONS}
        self.clock, self.made, self.colours, self.is_calm, self.depth = clock, 0, {}, True, 0
        directions = DIRECTIONS | ({"erp": "both"} if "erp is written" in self.hazards else {})
        text = "[entities.item]\n" + "".join(f'[systems.{name}]\ntype = "{__name__}:Tables"\n' for name in directions)
        for name, direction in directions.items():
            extra = "map = { name = 'name', price = 'price' }" if name == "erp" else ""
            extra = "where = 'name'" if name == "warehouse" and "filters" in self.hazards else extra
            text += flow(name, direction, f"{extra}\nbatch_size = {2 if 'one by one' in self.hazards else 100}")
        self.config, self.backlogs = parse(text), ExitStack()
        self.start()

    def start(self):
        self.backlogs.close()
        pipeline = self.pipeline = Pipeline(self.node, self.config)
        self.intakes = {each.system: Intake(pipeline, each.system) for each in self.config.flows if each.inbound}
        self.loops = {
            flow.system: self.loop_of(pipeline.routes[flow.name]) for flow in self.config.flows if flow.outbound
        }

    def loop_of(self, route):
        pipeline, table = self.pipeline, self.tables[route.flow.system]
        table.tracker = Tracker(self.config, pipeline.state, route.flow.system)  # as the hub's source of the system
        worker = worker_for(pipeline, route.flow.name, route.flow)
        missing = MissingRows(route.flow.system, table.has_read_until)
        planner = TwoWay(pipeline, route, missing=missing) if route.two_way else OneWay(pipeline, route)
        dues = DueRecords(pipeline, route, takes_windows=False, has_run=False)
        first_copy = FirstCopy(self.config, pipeline.state, route, list(pipeline.routes.values()), has_run=False)
        parts = FlowParts(pipeline, route, table, worker, first_copy, planner, dues, False, [], [])
        delivery = self.backlogs.enter_context(closing(Delivery(parts)))
        return DeliveryLoop(worker, [delivery], Batches()), delivery

    # -- the hub

    def read(self, name, events=0):
        """A position is stored only after a transaction."""
        table = self.tables[name]
        end = min(table.read + (events or self.random.randint(1, 6)), len(table.log))
        is_between = end == len(table.log) or not table.log[end].transaction
        is_between = is_between or table.log[end].transaction != table.log[end - 1].transaction
        position = {state.POSITIONS + name: end} if is_between else {}
        self.intakes[name].apply(table.log[table.read : end], Origin("stream", self.clock.tick()), position)
        table.read = end

    def read_without_position(self, name):
        """As when the page's last commit fails.  The next read has the same events again."""
        table = self.tables[name]
        self.intakes[name].apply(table.log[table.read :], Origin("stream", self.clock.tick()), {})

    def deliver(self, name):
        """One turn.  Returns whether it has found anything."""
        loop, delivery = self.loops[name]
        loop._next_review = 0
        return finish(loop.turn([delivery])) or delivery.news.is_set

    def step(self):
        try:
            if self.random.random() < 0.5:
                self.read(self.random.choice(list(self.intakes)))
            else:
                self.deliver(self.random.choice(list(self.loops)))
        except Unavailable:
            self.start()
            for name in self.intakes:
                self.tables[name].read = self.pipeline.state.rows.get(state.POSITIONS + name, 0)

    def interrupt(self, writing=""):
        """During a write the other threads go on."""
        if self.is_calm:
            return
        if "kills" in self.hazards and self.random.random() < (0.1 if writing else 0.02):
            raise Unavailable("Killed.")
        while writing and self.random.random() < 0.4:
            self.read(self.random.choice(list(self.intakes)))

    def come_to_rest(self):
        self.is_calm, quiet = True, 0
        for _ in range(200):
            logs = [len(table.log) for table in self.tables.values()]
            for name in self.intakes:
                while self.tables[name].read < len(self.tables[name].log):
                    self.read(name)
            is_busy = any([self.deliver(name) for name in self.loops])  # noqa: C419
            is_busy |= logs != [len(table.log) for table in self.tables.values()]
            quiet = 0 if is_busy or any(self.pipeline.state.rows.items(state.PLACES)) else quiet + 1
            if quiet == 2:
                return
        raise AssertionError(list(self.pipeline.state.rows.items(state.PLACES)))

    # -- the users

    def insert(self, key, **marks):
        self.made += 1
        self.tables["erp"].insert({"id": str(key), "name": f"p{self.made}", "price": self.made}, **marks)

    def change_keys(self):
        erp, marks = self.tables["erp"], {"transaction": str(self.clock.tick())}
        rows = sorted(erp.rows, key=lambda row: int(row["id"]))
        free = self.random.choice([key for key in range(1, 30) if not erp.find(id=str(key))][:4])
        if len(rows) < 4:
            return self.insert(free, **marks)
        one, other, third = self.random.sample(rows, 3)
        a, b, c = one["id"], other["id"], third["id"]
        up = [(row, int(row["id"]) + 1) for row in rows if int(a) <= int(row["id"]) < 1000]
        choices = [[(one, free)], [(one, free), (one, a)], [(one, free), ("new", a)], [(other, None), (one, b)]]
        choices += [up[::-1], [(one, free), (other, a), (one, b)], [(one, None)], [(one, a)]]
        if "overlaps" in self.hazards:
            choices += [up, [(one, b), (other, a)], [(one, b), (other, c), (third, a)], [(one, b), (one, free)]]
            choices += [[(one, b), (other, None)], [(one, b), (one, None)]]
            choices += [[("new", a), *up]] if up else []
        for row, key in self.random.choice(choices):
            print("erp:", row, "to", key)
            if row == "new":
                self.insert(key, **marks)
            elif key is None:
                erp.delete(row, **marks)
            else:
                erp.update(row, {"id": str(key), "price": row["price"] + 100 * self.random.randint(0, 1)}, **marks)
        return None

    def edit_a_copy(self, names):
        system, name = self.random.choice(["branch", "till"]), self.random.choice(names)
        table = self.tables[system]
        if (row := table.find(own=name)) and self.colours.setdefault(name, (system, None))[0] == system:
            self.colours[name] = (system, f"c{self.random.randrange(1000)}")
            table.update(row, {"colour": self.colours[name][1]})

    def rename_in_a_copy(self):
        """The ERP rests meanwhile: a write that it has not read the change for could meet another row."""
        self.come_to_rest()
        self.is_calm = False
        for system in self.random.sample(["branch", "till"], self.random.randint(1, 2)):
            table = self.tables[system]
            self.made += 1
            table.update(self.random.choice(table.rows[:2]), {"id": str(1000 + 10 * self.made)})
            for _ in range(self.random.randint(0, 6)):
                self.step()
        self.come_to_rest()
        self.is_calm = False


@pytest.mark.long
@pytest.mark.parametrize("seed", [*range(2), *long_share(range(2, SEEDS))])
def test_all_tables_agree_and_keep_their_rows(seed, monkeypatch):
    for name in ("ECHO_SECONDS", "REVIEW_SECONDS"):
        monkeypatch.setattr(moves, name, 0)
    commit = Committer.commit

    def interrupted_commit(*arguments, **keywords):
        Tables.world.interrupt()
        commit(*arguments, **keywords)

    monkeypatch.setattr(Committer, "commit", interrupted_commit)
    with crdtsync.open(None) as node:
        world = World(node, seed)
        monkeypatch.setattr(Tables, "world", world)
        with world.backlogs:
            run(world)


@pytest.mark.parametrize("commits", range(5))
@pytest.mark.long
def test_a_new_row_under_the_key_of_one_that_leaves_survives_a_kill_after_any_commit(commits, monkeypatch):
    commit, left = Committer.commit, iter(range(commits, -1, -1))

    def killed_once(*arguments, **keywords):
        if next(left, None) == 0:
            raise Unavailable("Killed.")
        commit(*arguments, **keywords)

    with crdtsync.open(None) as node:
        world = World(node, 0)
        monkeypatch.setattr(Tables, "world", world)
        with world.backlogs:
            erp = world.tables["erp"]
            world.insert(1)
            world.come_to_rest()
            world.insert(1, transaction="T")
            erp.update(erp.find(name="p1"), {"id": "2"}, transaction="T")
            monkeypatch.setattr(Committer, "commit", killed_once)
            with suppress(Unavailable):
                world.intakes["erp"].apply(erp.log[erp.read :], Origin("stream", world.clock.tick()), {})
            monkeypatch.setattr(Committer, "commit", commit)
            world.start()
            world.come_to_rest()
            assert world.tables["warehouse"].contents() == erp.contents()
            assert [key for key, _ in world.pipeline.state.rows.items(state.OVERLAPS)] == []


@pytest.fixture
def world(monkeypatch, request):
    """At rest, with p1, p2 and p3 under the keys 1, 2 and 3."""
    for module, name in ((moves, "ECHO_SECONDS"), (moves, "REVIEW_SECONDS")):
        monkeypatch.setattr(module, name, 0)
    with crdtsync.open(None) as node:
        world = World(node, 0, hazards=getattr(request, "param", ()))
        monkeypatch.setattr(Tables, "world", world)
        with world.backlogs:
            for key in (1, 2, 3):
                world.insert(key)
            world.come_to_rest()
            yield world


def assert_copies_have(world, *rows):
    world.come_to_rest()
    for name in ("branch", "till", "warehouse"):
        assert world.tables[name].contents({row[1] for row in rows}) == list(rows), name


def test_a_deletion_that_is_read_again_spares_a_parked_record_that_had_shared_its_key(world):
    erp, till = world.tables["erp"], world.tables["till"]
    till.update(till.find(name="p1"), {"colour": "red"})
    world.come_to_rest()
    erp.update(erp.find(name="p1"), {"id": "2"})
    erp.delete(erp.find(name="p2"))
    erp.update(erp.find(name="p3"), {"id": "2"})
    world.read_without_position("erp")
    erp.update(erp.find(name="p1"), {"id": "4"})
    assert_copies_have(world, ("2", "p3", 3, None), ("4", "p1", 1, "red"))


def test_a_change_of_key_that_is_read_again_does_not_edit_the_record_that_it_has_parked(world):
    erp, till = world.tables["erp"], world.tables["till"]
    till.update(till.find(name="p2"), {"name": "edited"})
    world.come_to_rest()
    for values in ({"id": "2", "price": 2}, {"price": 7}, {"name": "other"}):
        erp.update(erp.rows[0], values)
    world.read_without_position("erp")  # the first event is now more like p2 than like its own row
    erp.update(erp.find(name="p2"), {"id": "4"})
    assert_copies_have(world, ("2", "other", 7, None), ("3", "p3", 3, None), ("4", "edited", 2, None))


@pytest.mark.parametrize("is_new_row_read", [True, False])
def test_the_echo_of_removing_a_row_in_the_way_deletes_no_new_record_when_it_is_read_again(world, is_new_row_read):
    erp = world.tables["erp"]
    erp.delete(erp.find(name="p2"))
    erp.update(erp.find(name="p1"), {"id": "2"})
    erp.update(erp.find(name="p1"), {"id": "1"})
    world.insert(2)
    world.read("erp", 3)
    world.deliver("till")
    assert not world.tables["till"].find(id="2")
    world.read_without_position("till")
    if is_new_row_read:
        world.read("erp")
    world.read("till")
    assert_copies_have(world, ("1", "p1", 1, None), ("2", "p4", 4, None), ("3", "p3", 3, None))


@pytest.mark.long
def test_an_edit_that_is_read_again_brings_back_no_key_that_two_records_have_left(world):
    erp, till = world.tables["erp"], world.tables["till"]
    for name, key in (("p1", "4"), ("p2", "1"), ("p2", "5")):
        erp.update(erp.find(name=name), {"id": key})
    till.update(till.find(name="p1"), {"colour": "red"})
    world.read("erp", 1)
    world.deliver("till")
    assert till.find(id="4")
    world.read_without_position("till")
    world.read("erp", 2)
    assert_copies_have(world, ("3", "p3", 3, None), ("4", "p1", 1, "red"), ("5", "p2", 2, None))


@pytest.mark.parametrize("leaving", ["p1", "p4"])
def test_a_new_row_that_shares_a_key_for_a_moment_overrides_no_edit_of_the_earlier_row(world, leaving):
    erp, till = world.tables["erp"], world.tables["till"]
    till.update(till.find(name="p1"), {"price": 50})
    world.come_to_rest()
    world.insert(1, transaction="T")
    erp.update(erp.find(name=leaving), {"id": "4"}, transaction="T")
    old, new = ("4", "1") if leaving == "p1" else ("1", "4")
    rows = [(old, "p1", 50, None), ("2", "p2", 2, None), ("3", "p3", 3, None), (new, "p4", 4, None)]
    assert_copies_have(world, *sorted(rows))


def perform(table, script):
    """`1>4` changes a key, `1>` deletes a row, and `>1` inserts one."""
    for old, _, new in (step.partition(">") for step in script.split()):
        if not old:
            table.insert({"id": new, "name": "new", "price": 9})
        elif new:  # of two rows under one key, the one with the higher name has had it first
            table.update(max((row for row in table.rows if row["id"] == old), key=itemgetter("name")), {"id": new})
        else:
            table.delete(table.find(id=old))


@pytest.mark.long
@pytest.mark.parametrize("world", [["erp is written"]], indirect=True, ids=[""])
@pytest.mark.parametrize("reading", ["in one page", "twice", "after a delivery"])
@pytest.mark.parametrize("order", [("branch", "till"), ("till", "branch")], ids="-".join)
@pytest.mark.parametrize(
    ("in_branch", "in_till", "names"),
    [
        ("1>", "1>4", {"2": "p2"}),
        ("1>", "1>4 4>5", {"2": "p2"}),
        ("1>", "1>4 >1", {"1": "new", "2": "p2"}),
        ("1>", "1>2 2>4", {"4": "p2"}),
        ("2> 1>2", "2>4", {"2": "p1"}),
        ("1>4", "1> >1", {"2": "p2", "4": "new"}),
        ("1>4 4>5", "1> >1 1> >1", {"2": "p2", "5": "new"}),
        ("1>4", "1> >4", {"2": "p2", "4": "new"}),
        ("1>4", "1> 2>1", {"1": "p2"}),
    ],
)
def test_a_deletion_meets_a_change_of_key_whichever_is_read_first(world, in_branch, in_till, names, order, reading):
    perform(world.tables["branch"], in_branch)
    perform(world.tables["till"], in_till)
    for name, other in order, order[::-1]:
        if reading == "twice":
            world.read_without_position(name)
        world.read(name, 100)
        if reading == "after a delivery":
            world.deliver(other)
    prices = {"p1": 1, "p2": 2, "p3": 3, "new": 9}
    assert_copies_have(world, *sorted((key, name, prices[name], None) for key, name in (names | {"3": "p3"}).items()))
    assert list(world.pipeline.state.rows.items(state.DEAD_LETTERS)) == []


def test_a_transaction_stays_open_if_a_commit_fails_after_its_change_of_key(world, monkeypatch):
    erp, commit = world.tables["erp"], Committer.commit
    erp.update(erp.find(name="p1"), {"id": "4"}, transaction="T")
    erp.update(erp.find(name="p2"), {"price": 20}, transaction="T")

    def failing_at_the_position(committer, work, **keywords):
        if "position" in work.late:
            raise Unavailable("The disk is full.")
        commit(committer, work, **keywords)

    monkeypatch.setattr(Committer, "commit", failing_at_the_position)
    transactions = WholeTransactions(world.pipeline, "erp", world.intakes["erp"])
    with pytest.raises(Unavailable):
        list(transactions.apply(Page(erp.log[erp.read :]), Origin("stream", world.clock.tick()), {"position": 1}))
    assert world.node.get("item:4")
    assert world.pipeline.boundaries.stored("erp") is not None


def run(world):
    print(world.hazards)
    erp, copies = world.tables["erp"], [world.tables[name] for name in ("branch", "till", "warehouse")]
    for key in range(2, 8):
        world.insert(key)
    world.come_to_rest()
    first = [row["name"] for row in erp.rows]
    for row in (row for table in copies for row in table.rows):
        row["own"] = row["name"]
    world.is_calm = False
    for _ in range(15):
        if {"copies rename", "erp is written"} <= world.hazards and world.random.random() < 0.15:
            world.rename_in_a_copy()
        world.change_keys()
        for _ in range(world.random.choice([0, 2, 10, 25])):
            world.step()
            if world.random.random() < 0.15:
                world.edit_a_copy(first)
    world.come_to_rest()

    colours = {name: colour for name, (_, colour) in world.colours.items()}
    expected = [(id, name, price, colours.get(name)) for id, name, price, _ in erp.contents()]
    for name in ("branch", "till", "warehouse"):
        assert world.tables[name].contents(first) == expected, name
    assert [row[:3] for row in world.tables["cache"].contents()] == [row[:3] for row in expected]
    for table in copies:
        kept = {row["name"]: row.get("own") for row in table.rows if row["name"] in first}
        assert kept == {row["name"]: row["name"] for row in erp.rows if row["name"] in first}
    assert sorted(world.node.keys("item:")) == sorted(f"item:{row[0]}" for row in expected)
    assert list(world.pipeline.state.rows.items(state.DEAD_LETTERS)) == []
