"""When a flow into a database waits for its source, for a relative or for its time, and when it stops waiting."""

import pytest

from crdtsync.hub.operations import actions
from crdtsync.hub.stages.outbound.first_copy import FirstCopy
from crdtsync.hub.stages.outbound.ordered import moving_turns
from crdtsync.hub.stages.outbound.ordered.moving_turns import MovingTurns
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import flow, system
from tests.hub.losses.site import rows
from tests.hub.stepped import stepped_hubs

TABLES = {"items": "id text PRIMARY KEY, name text", "sales": "id text PRIMARY KEY, item text REFERENCES items"}
ROWS = "INSERT INTO items VALUES ('A', 'Lamp'); INSERT INTO sales VALUES ('1', 'A')"
SALE = "INSERT INTO items VALUES ('B', 'Desk'); INSERT INTO sales VALUES ('2', 'B')"


def hub_file(keys=""):
    return "[entities.item]" + system("a") + system("b") + flow("a", "in") + flow("b", "out", keys)


@pytest.fixture
def hub():
    with stepped_hubs() as make:
        yield make(hub_file())


def first_copy(hub, *, has_run=False):
    return FirstCopy(hub.pipeline.config, hub.store, hub.route("b"), [hub.route("a")], has_run=has_run)


def finish_backfill(hub):
    hub.store.rows.put(state.BACKFILLS + "a.item", {"complete": hub.route("a").fingerprint})


def test_a_first_copy_ends_only_with_a_turn_that_began_after_its_source_was_read(hub):
    copy = first_copy(hub)
    copy.note(before := clock.time())
    assert copy.is_new and copy.is_copying and not copy.is_done
    finish_backfill(hub)
    copy.note(before)
    assert not copy.is_done
    restarted = first_copy(hub, has_run=True)
    assert not (restarted.is_new or restarted.is_done or restarted.has_ever_ended)
    copy.note(clock.time())
    assert copy.is_done and first_copy(hub).is_done


def test_a_flow_that_has_changed_makes_a_first_copy_again_into_a_target_with_rows(hub):
    finish_backfill(hub)
    first_copy(hub).note(clock.time() + 1)
    hub.restart(hub_file('map = { x = "y" }'))
    copy = first_copy(hub)
    assert (copy.is_done, copy.has_ever_ended, copy.is_new) == (False, True, False)


class Renaming:
    """It is a flow with one due record that has yet to get its new key."""

    def __init__(self, *, is_under_way):
        self.has_moves_under_way = is_under_way

    def moving_keys(self, due):
        return {"A"}


@pytest.mark.parametrize(("is_under_way", "expected"), [(True, [True, True, False]), (False, [True, False, True])])
def test_records_wait_for_moves_only_while_those_get_on_and_only_for_a_while(hub, is_under_way, expected):
    turns, renaming, found = MovingTurns(hub.pipeline.clock), Renaming(is_under_way=is_under_way), []
    for _ in expected:
        found.append(turns.moves_first({renaming: None}, [renaming]))
        if found[-1]:
            clock.sleep(0.6 * moving_turns.WAIT_SECONDS)
            turns.note_postponed()
    assert found == expected


def test_a_child_begins_its_first_copy_only_after_its_parent(pair):
    pair.connect(TABLES, ROWS, two_way=False, waits=False)
    pair.pause("items")
    pair.wait(1)
    assert not (pair.transactions() or pair.letters())
    pair.resume("items")
    pair.agree()


def test_a_parent_waits_while_its_child_has_to_read_first(pair):
    pair.connect(TABLES, ROWS)
    pair.stall("stream/copy")
    pipeline = pair.hubs["a"].pipeline
    pipeline.in_flight.awaited_log[pipeline.routes["copy.sales"].link_prefix] = pipeline.clock.time() + 0.1
    pair.run(SALE)
    pair.wait(0.5)
    pair.run("UPDATE items SET name = 'New'")
    pair.wait(0.5)
    assert not pair.transactions()
    pair.stall()
    pair.agree()
    assert pair.transactions() == [["items", "sales"]]


def test_a_scheduled_run_brings_all_tables_together_and_nothing_before_its_time(pair):
    pair.connect(TABLES, ROWS, two_way=False, extra='schedule = "* * * * *"')
    pair.run(SALE)
    pair.wait(5)
    assert not pair.transactions()
    pair.until(pair.transactions, 60)
    assert pair.transactions() == [["items", "sales"]]


def test_a_request_between_scheduled_runs_brings_no_row_before_its_parent(pair):
    pair.connect(TABLES, ROWS, two_way=False, extra='schedule = "0 0 1 6 *"')
    pair.run(SALE)
    pair.wait(0.3)
    actions.deliver_again(pair.store, "copy.sales", ["2"])
    pair.until(lambda: len(rows(pair.copy, "sales")) == 2, 2)
    assert pair.transactions() == [["items", "sales"]]
