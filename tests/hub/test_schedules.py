"""The two-way rules under random schedules, and planted faults that show that a broken rule is noticed."""

import pytest

import crdtsync
from crdtsync.hub import history, intake, merge, outbound
from crdtsync.hub.edits import NEVER
from crdtsync.hub.history import History, OwnWrite
from crdtsync.hub.link import Link
from tests.hub.schedules import HAZARDS, Clock, Schedule, Violation

SEEDS = 200


@pytest.fixture
def schedules(monkeypatch):
    """`schedules(seeds)` makes them one by one, on one node and with a simulated clock."""
    clock = Clock()
    for module in (intake, merge, outbound):
        monkeypatch.setattr(module, "time", clock)
    with crdtsync.open(None) as node:
        yield lambda seeds: (Schedule(node, clock, seed) for seed in seeds)


@pytest.mark.parametrize(
    "first", [0, *(pytest.param(first, marks=pytest.mark.long) for first in range(SEEDS, 5000, SEEDS))]
)
def test_every_schedule_ends_as_the_policies_say(schedules, first):
    met = set()
    for schedule in schedules(range(first, first + SEEDS)):
        schedule.run()
        met |= schedule.hazards
    assert met == set(HAZARDS)


def test_an_edit_that_arrives_between_two_plans_is_not_overwritten(schedules):
    """A shop's coarse clock dates the edit before the value that it replaced.  Only a fresh read shows their order."""
    schedule = next(each for each in schedules(range(2000)) if each.hazards == {"coarse", "log"})
    erp, shop, _ = schedule.systems
    erp.change({"title": "created"})
    schedule.deliver(erp)
    schedule.complete_write(shop, answered=True)
    writer = schedule.outbound[shop.name]
    first = writer.plan([schedule.key])
    shop.change({"title": "edited"})
    assert shop.version < erp.version
    schedule.take(shop, [shop.read()], "inbox")  # while the reads for other records of the batch are made
    assert writer.plan([schedule.key], earlier=first).items == []
    schedule.finish()
    assert schedule.stored["title"] == erp.record["title"] == shop.record["title"] == "edited"


def drop_late_snapshots(patch):
    add = History.add

    def add_if_newest(self, version, *rest, **options):
        return all(moment.version <= version for moment in self.moments) and add(self, version, *rest, **options)

    patch.setattr(History, "add", add_if_newest)


def take_echoes_for_edits(patch):
    patch.setattr(OwnWrite, "explains", lambda *_: False)


def forget_stored_forms(patch):
    patch.setattr(Link, "has", lambda self, name, value: self.pending.get(name, self.known.get(name)) == value)


def never_read_again(patch):
    patch.setattr(History, "ambiguous", False)


def write_all_fields(patch):
    write = outbound.TwoWay._write
    patch.setattr(outbound.TwoWay, "_write", lambda self, *a: write(self, *a[:3], a[2], a[4]))


def keep_edits_of_deleted_records(patch):
    candidates_of = merge.candidates_of

    def unfiltered(merged, sources, name):
        deleted_at, merged.deleted_at = merged.deleted_at, NEVER
        found = candidates_of(merged, sources, name)
        merged.deleted_at = deleted_at
        return found

    patch.setattr(merge, "candidates_of", unfiltered)


def prune_without_folding(patch):
    def prune(self, *_, **__):
        del self.moments[: -history.VERSIONS_KEPT]

    patch.setattr(History, "prune", prune)


def keep_no_intents(patch):
    unpack = Link.unpack

    def without_intent(*row):
        link = unpack(*row)
        link.intent = None
        return link

    patch.setattr(Link, "unpack", without_intent)


@pytest.mark.parametrize(
    ("plant", "hazard", "check"),
    [
        (drop_late_snapshots, "again", "the wrong edit wins"),
        (take_echoes_for_edits, "overlap", "a value that nobody entered"),
        (forget_stored_forms, "overlap", "writes never end"),
        (never_read_again, "coarse", "systems differ"),
        (write_all_fields, "lossy", "an edit without a rival is lost"),
        (keep_edits_of_deleted_records, "deletes", "deleted data returns"),
        (prune_without_folding, "long", "a value that nobody entered"),
        (keep_no_intents, "restarts", "a value that nobody entered"),
    ],
)
def test_a_planted_fault_is_found(schedules, monkeypatch, plant, hazard, check):
    def violated(schedule):
        try:
            schedule.run()
        except Violation as violation:
            return violation.args[0]

    plant(monkeypatch)
    chosen = (each for each in schedules(range(2000)) if each.hazards & {hazard, "long"} == {hazard})
    assert check in map(violated, chosen)
