"""An echo is no edit, and hides none.  That holds also if the hub has lost its note of the write."""

import pytest

from crdtsync.hub.kit.catalogue import ForeignKey
from crdtsync.hub.stages.edits import returning_fields
from crdtsync.hub.stages.edits.slow_reads import SlowReads, after_writes
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.logs.verifications import CORRELATION
from tests.hub import fakes
from tests.hub.driven import as_echo, hub_file, in_transaction
from tests.hub.helpers import flow

ROW = {"x": "old", "y": "old"}
orders = pytest.mark.parametrize("order", ["ab", "ba"])


@pytest.fixture
def hub(driven):
    """Both tables had the row at the start, so the hub has never written it."""
    hub = driven()
    hub.a.backfill(K=ROW)
    hub.b.backfill(K=ROW)
    return hub


def read(hub, order, **origin):
    for name in order:
        getattr(hub, name).read(**origin)


def test_what_a_trigger_adds_to_an_echo_is_an_edit(hub):
    hub.a.read(hub.a.put("K", x="new"))
    hub.b.rows["K"] = ROW | {"y": "computed"}
    hub.assert_everywhere(K={"x": "new", "y": "computed"})


@pytest.mark.parametrize("echoes_read", [0, 1, 2])
@pytest.mark.parametrize("earlier", ["old", "first"])
def test_a_return_to_an_earlier_value_is_written_with_the_rest_of_its_change(hub, earlier, echoes_read):
    for value in ("first", "second"):
        hub.a.read(hub.a.put("K", x=value))
        hub.b.deliver()
    for echo in hub.b.log.unread[:echoes_read]:
        hub.b.read(echo)
    hub.a.read(hub.a.put("K", x=earlier, y="new"))
    assert [write.changed for write in hub.b.deliver()] == [{"x": earlier, "y": "new"}]
    while hub.b.log.unread:
        hub.b.read(hub.b.log.unread[0])
        assert not hub.b.deliver()


@orders
def test_a_forgotten_write_loses_to_an_edit_that_came_before_its_echo(hub, order):
    hub.a.put("K", x="first")
    hub.a.put("K", x="second")
    as_echo(hub.b.put("K", x="first"))
    read(hub, order, follows_failure=True)
    hub.assert_everywhere(K=ROW | {"x": "second"})


def test_a_forgotten_write_counts_if_its_original_is_never_read(hub):
    hub.b.read(as_echo(hub.b.put("K", x="new")), follows_failure=True)
    hub.assert_everywhere(K=ROW | {"x": "new"})


@orders
@pytest.mark.parametrize("follows_failure", [False, True])
def test_a_forgotten_insert_does_not_revive_a_record_that_was_deleted_before_its_echo(driven, order, follows_failure):
    hub = driven()
    hub.a.put("K", **ROW)
    hub.a.delete("K")
    as_echo(hub.b.put("K", **ROW))
    read(hub, order if follows_failure else "ba", follows_failure=follows_failure)
    hub.assert_everywhere()


@orders
def test_a_forgotten_insert_loses_to_the_value_that_a_backfill_finds(driven, order):
    hub = driven()
    as_echo(hub.b.put("K", **ROW))
    for name in order:
        hub.a.backfill(K={"x": "new", "y": "new"}) if name == "a" else hub.b.read(follows_failure=True)
    hub.assert_everywhere(K={"x": "new", "y": "new"})


def test_an_echo_does_not_pass_off_a_refused_value_as_the_hubs(driven):
    hub = driven("rules = { differ = 'x != y' }", rows={"K": {"x": 1, "y": 2}})
    hub.b.read(hub.b.put("K", x=2))
    assert (len(hub.letters), hub.records["K"]) == (1, {"x": 1, "y": 2})
    hub.a.put("K", y=3)
    hub.assert_everywhere(K={"x": 2, "y": 3})


def test_an_echo_of_values_that_break_a_rule_together_is_no_dead_letter(driven):
    hub = driven(rows={"K": {"x": 1, "y": 2}})
    hub.write_through_the_api("K", x=2)
    hub.restart(hub_file("rules = { differ = 'x != y' }"))
    hub.sync()
    assert hub.letters == []


def test_an_echo_does_not_hide_an_edit_of_a_field_that_the_last_file_left_out(driven):
    hub = driven(rows={"K": ROW})
    for mapped in "x = 'x'", "x = 'x', y = 'y'":
        hub.restart(hub_file(a="both", b=f"both\nmap = {{ {mapped} }}"))
        for _ in range(2):  # as after a restart with the same file
            returning_fields.note_mapped_fields(hub.store, hub.b.route)
    hub.b.rows["K"]["y"] = "edited"
    hub.a.put("K", x="new")
    with hub.b.filling():
        hub.assert_everywhere(K={"x": "new", "y": "edited"})


def test_a_first_value_in_another_type_is_no_edit_and_is_not_overwritten(driven):
    hub = driven()
    hub.b.backfill(K={"x": 1.5})
    hub.a.backfill(K={"x": "1.5"})
    assert (hub.a.deliver(), hub.b.deliver(), hub.closed, hub.records) == ([], [], [], {"K": {"x": 1.5}})


def test_an_edit_that_only_a_verification_has_found_is_marked(hub):
    hub.stand(format=2)  # which keeps the record expanded
    (found := hub.b.put("K", x="new")).correlation = CORRELATION
    hub.b.read(found, kind="scan")
    assert hub.b.link("K").basis("x", found.time) is Basis.FOUND


def test_a_dry_run_changes_no_record(driven):
    hub = driven(a="both", b="in\ndry_run = true", rows={"K": ROW})
    hub.b.put("K", x="new")
    hub.b.put("L", x="new")
    hub.b.read()
    hub.b.read(hub.b.delete("K"))
    assert (hub.records, hub.all_keys(), len(hub.changes)) == ({"K": ROW}, ["K"], 1)


# -- references that follow a parent's key

PARENTS = "[entities.parent]" + "".join(flow(name, "both", "resource = 'Shop.Parents'", "parent") for name in "ab")


@pytest.mark.parametrize(
    ("cause", "pages", "reference"),
    [("cascade", 1, "Q"), ("cascade", 2, "Q"), ("another transaction", 1, "R"), ("another table", 1, "R")],
)
def test_a_cascade_does_not_undo_another_systems_change_of_the_reference(driven, cause, pages, reference):
    hub = driven(a="both\nresource = 'items'", b="both\nresource = 'items'", more=PARENTS, rows={"K": {"x": "P"}})
    hub.a.migrate(foreign_keys=(ForeignKey(("x",), "others" if cause == "another table" else "parents", ("id",)),))
    hub.tables["a", "parent"].put("P", name="Pat")
    hub.sync()
    hub.b.read(hub.b.put("K", x="Q"))
    events = hub.tables["a", "parent"].move("P", "R"), hub.a.put("K", x="R")
    if cause != "another transaction":
        in_transaction(*events)
    for page in [events] if pages == 1 else [events[:1], events[1:]]:
        hub.a.read(*page)
    assert hub.records == {"K": {"x": reference}}


# -- reads that a write without a version has overtaken


@pytest.mark.parametrize(
    ("snapshot", "replaced", "taken"),
    [
        ({EXISTS: True, "x": "old", "y": "edited"}, {"x": ["old"]}, {EXISTS: True, "x": "written", "y": "edited"}),
        ({EXISTS: True, "x": "edited"}, {"x": ["old"]}, {EXISTS: True, "x": "edited"}),
        ({EXISTS: False}, {EXISTS: [False]}, None),
        ({EXISTS: True, "x": "old"}, {EXISTS: [True]}, None),
        ({EXISTS: False}, {"x": ["old"]}, {EXISTS: False}),
    ],
)
def test_a_slow_read_loses_only_what_a_write_has_replaced(snapshot, replaced, taken):
    assert after_writes(snapshot, replaced, {EXISTS: True, "x": "written", "y": "old"}) == taken


def test_a_read_learns_of_just_the_writes_since_it_began():
    reads = SlowReads()
    reads.note_write("K", Intent("", {"x": 2}, {}, {"x": 1}, 0))
    with reads.reading():
        reads.note_write("K", Intent("", {"x": 3}, {}, {"x": 2}, 0))
        reads.note_write("K", Intent("", {"x": 4, EXISTS: True}, {}, {"x": 3}, 0))
        assert reads.replaced() == {"K": {"x": [2, 3], EXISTS: [False]}}
    assert reads.replaced() is None


@pytest.mark.parametrize("values", [{"x": "new"}, {EXISTS: False}])
def test_a_poll_that_a_write_has_overtaken_is_no_edit(driven, values):
    hub = driven(a="both", kinds={"a": fakes.Shop}, rows={"K": {"x": "old"}})
    hub.a.read(hub.a.put("K", x="new") if "x" in values else hub.a.delete("K"))
    records, reads = hub.records, hub.a.intake.slow_reads
    with reads.reading():
        reads.note_write(hub.a.route.link_prefix + "K", Intent("", values, {}, {"x": "old"}, 0))
        hub.a.read(hub.a.put("K", x="old"), kind="poll")
    assert hub.records == records
