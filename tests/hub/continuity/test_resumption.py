"""What the hub does before and while it reads a table again that was left out, or was a copy."""

from dataclasses import replace

import pytest

from crdtsync.hub.connector import Gap
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.stages.inbound.resumption import Resumption
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from crdtsync.hub.store.inventory.decisions import Copy, Decisions, Holder
from tests.hub.clock import clock
from tests.hub.helpers import flow
from tests.hub.scripted import deletion, row, system

FILE = "[entities.item]" + "".join(system(name, "Stream") + flow(name, "both") for name in "ab")


def resume(stages, resumed_at=None, **holder):
    """Return the resumption of the system `b`, which is being backfilled."""
    holder = Holder("b", "b.item", "b.item", resumed_at=resumed_at or clock.time(), **holder)
    decisions.save(stages.store, "item", Decisions({"b": holder}))
    stages.start(FILE).intake("b").filling.add("b.item")
    return stages.intake("b").resumption


@pytest.mark.parametrize(
    ("holder", "has_position", "is_verified"),
    [
        ({}, True, False),
        ({}, False, True),
        ({"has_missed_changes": True}, True, True),
        ({"copy": Copy()}, False, False),
    ],
)
def test_a_table_is_read_again_once_and_verified_if_no_log_has_its_edits(stages, holder, has_position, is_verified):
    rows, route = stages.start(FILE).store.rows, stages.routes["b.item"]
    rows.put(f"{state.POSITIONS}b/stream", 1 if has_position else None)
    resume(stages, **holder)
    for is_first in True, False:
        rows.put(state.BACKFILLS + "b.item", {})
        list(Resumption(stages.pipeline, [route], set(), {"b.item"}).prepare(route))
        assert (rows.get(state.BACKFILLS + "b.item") is None) == is_first
    assert (open_gap(stages.store, "b.item") is not None) == is_verified


@pytest.mark.parametrize(
    ("has_old_log", "kept"), [(True, [100, 100.5, None]), (False, [99, 100, 100.4, 100.5, None, 101])]
)
def test_the_log_from_the_time_of_the_copy_is_skipped(stages, has_old_log, kept):
    resumption = resume(stages.start(FILE), 100.5, copy=Copy(), has_old_log=has_old_log)
    events = [replace(row("1"), time=time, own=time == 101) for time in (99, 100, 100.4, 100.5, None, 101)]
    assert [each.time for each in resumption.without_old_log(events)] == kept


@pytest.mark.parametrize(
    ("event_time", "lag", "gap", "is_unaffected"),
    [
        (99, 60, Gap("lost"), True),
        (101, 60, Gap("lost"), False),
        (99, 0, Gap("lost"), False),
        (99, 60, Gap("restored", "restored"), False),
        (99, 60, Gap("replaced", is_replaced=True), False),
    ],
    ids=["old log", "an edit", "caught up", "restored", "replaced"],
)
def test_only_the_loss_of_a_copys_old_log_needs_no_gap(stages, event_time, lag, gap, is_unaffected):
    resumption = resume(stages.start(FILE), 100, copy=Copy(), has_old_log=True, is_in_old_log=True)
    route = stages.routes["b.item"]
    resumption.note_events([replace(row("1"), resource=route.flow.resource, time=event_time)])
    resumption.note_stream(clock.time() - lag)
    after_restart = Resumption(stages.pipeline, [route], {"b.item"}, {"b.item"})
    assert [bool(each.unaffected_by(gap)) for each in (resumption, after_restart)] == [is_unaffected] * 2


def copied(stages, *later):
    """The copy has got the record 1, and may lack the `later` changes."""
    stages.start(FILE).read("a", row("1", name="Lamp", size=1), row("2", name="Desk", size=1))
    clock.sleep(0.01)
    delivered_until = int(clock.time() * 1e6)
    clock.sleep(0.01)
    stages.read("a", *later)
    clock.sleep(0.01)
    resume(stages, copy=Copy(delivered_until))


@pytest.mark.parametrize(
    ("event", "origin", "name"),
    [
        (row("1", name="Own", size=1), {"kind": "scan", "baseline": True, "flow": "b.item"}, "Lamp"),
        (replace(row("1", name="Own", size=1), type="update"), {}, "Own"),
    ],
    ids=["backfill", "update"],
)
def test_a_former_copys_value_is_an_edit_only_if_the_log_shows_it_and_the_record_never_had_it(
    stages, event, origin, name
):
    copied(stages, row("1", size=2))
    stages.read("b", replace(event), **origin)
    assert stages.record("1").values == {"name": name, "size": 2}


def test_a_row_whose_deletion_is_still_due_does_not_bring_its_record_back(stages):
    copied(stages, deletion("1"))
    stages.read("b", row("1", name="Lamp", size=1), kind="scan", baseline=True, flow="b.item")
    assert not stages.record("1").exists


def test_a_former_copy_can_delete_a_row_before_the_backfill_has_read_it(stages):
    copied(stages)
    stages.read("b", deletion("1", type="delete"))
    assert (stages.record("1").exists, stages.record("2").exists) == (False, True)
