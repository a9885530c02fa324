"""What is taken out of the turns while the application holds a row, and that all of it comes back."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from crdtsync.hub.connector import Write
from crdtsync.hub.kit.row_locks import Locked, RowLocks
from crdtsync.hub.stages.outbound.dues import Due
from crdtsync.hub.stages.outbound.held_rows import HeldRow
from crdtsync.hub.stages.outbound.ordered import overtaking
from crdtsync.hub.stages.outbound.ordered.log_places import LogPlaces
from crdtsync.hub.stages.outbound.ordered.tables import Tables
from tests.hub.clock import clock
from tests.hub.helpers import flow, system, worker_for
from tests.hub.stepped import stepped_hubs


class Target:
    """It is the flow's `Delivery` and its connector.  One transaction has changed A and B, and another C."""

    def __init__(self, hub):
        self.route, self.first_copy, self.has_moves = hub.route("b"), SimpleNamespace(is_done=True), False
        self.flow, self.is_held = self.route.flow, True
        hub.show("a", hub.event("A", x=1), hub.event("B", x=1))
        hub.read("a", "C", x=1)
        self.worker, tables = worker_for(hub.pipeline), Tables(hub.pipeline.config, [self.flow], self)
        self.worker.stand_in, self.places = self, LogPlaces(hub.store, hub.pipeline.change_log)
        self.overtaking = overtaking.Overtaking(hub.pipeline, self.worker, lambda: tables, self.places)
        self.turn("ABC")

    def can(self, method):
        return False

    def transaction(self):
        return nullcontext()

    def lock_rows(self, wanted, *, queues, insists):
        if self.is_held:
            raise Locked("Held.")

    def give_way(self, *, is_lasting=True):
        """Return whether the row A is set aside."""
        row = HeldRow(self.worker, RowLocks(self.flow, [Write("A", {"id": "A"}, {}, {})], "update"))
        return self.overtaking.set_aside(SimpleNamespace(held=row, is_lasting=is_lasting))

    def turn(self, keys="", forced="", *, is_between_transactions=True, **options):
        """Return the keys and the forced keys that it writes, and whether the flow may store its position."""
        clock.sleep(overtaking.PROBE_SECONDS)
        self.overtaking.probe()
        self.places.begin_turn(dues := {self: Due(keys=list(keys), forced=list(forced), is_all=True)})
        self.overtaking.hold_back(dues, is_between_transactions=is_between_transactions, **options)
        due = dues[self]
        return "".join(sorted(due.keys)), "".join(due.forced), due.is_all and not due.is_partial


@pytest.fixture
def target():
    with stepped_hubs() as make:
        yield Target(make("[entities.item]" + system("a") + system("b") + flow("a", "both") + flow("b", "both")))


def test_a_row_is_set_aside_once_and_only_after_the_hub_has_queued_for_it(target):
    assert [target.give_way(is_lasting=False), target.give_way(), target.give_way()] == [False, True, False]


def test_a_whole_transaction_waits_without_a_stored_position_and_comes_back_as_it_was_due(target):
    target.give_way()
    assert target.turn("AC", forced="B") == ("C", "", False)
    assert target.turn("B") == ("", "", False) and not target.overtaking.unrelated({target: Due()})
    target.is_held = False
    assert target.turn(is_between_transactions=False) == ("", "", False)
    assert target.turn() == target.turn() == ("A", "B", True)  # the first of these has failed
    target.overtaking.end_turn()
    assert target.turn() == ("", "", True) and target.overtaking.unrelated({target: Due()})


@pytest.mark.parametrize("obstacle", ["a move", "a first copy", "a subset", "many changes", "many ties"])
def test_nothing_overtakes_if_the_dependencies_are_unknown(target, monkeypatch, obstacle):
    target.give_way()
    target.turn("ABC")
    target.has_moves, target.first_copy.is_done = obstacle == "a move", obstacle != "a first copy"
    if obstacle.startswith("many"):
        monkeypatch.setattr(overtaking, "CHANGES_MAX" if obstacle == "many changes" else "TIES_MAX", 1)
    assert target.turn("C", has_unknown_ties=obstacle == "a subset") == ("ABC", "", True)
    assert not target.give_way()


def test_a_held_row_is_not_forgotten_within_a_transaction_of_the_source(target):
    target.give_way()
    target.turn("ABC", is_between_transactions=False, has_unknown_ties=True)
    assert target.turn() == ("", "", False)


def test_nothing_waits_for_the_row_of_a_flow_that_is_paused(target):
    target.give_way()
    target.overtaking.keep_only([])
    assert target.turn("ABC") == ("ABC", "", True)
