"""A column's default loses to what a user has written in another database, and fills only what nobody has."""

import dataclasses
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from crdtsync.hub.kit.catalogue import Column
from crdtsync.hub.rules.migrations.models import RebuiltColumn, digest_of_value
from crdtsync.hub.rules.migrations.values import is_constant_default
from crdtsync.hub.stages.edits.defaults import Defaults
from crdtsync.hub.store.links import assumptions
from tests.hub.clock import clock

orders = pytest.mark.parametrize("order", ["ab", "ba"])
ALL_COLUMNS = {"a": "both\nall_columns = true", "b": "both\nall_columns = true"}
ONLY_PLAIN = {"y": RebuiltColumn(digest_of_value("plain"))}


def column(default="", **details):
    return Column("y", "text", default=default, has_default=bool(default), **details)


@pytest.mark.parametrize(
    ("default", "size", "value", "is_default"),
    [
        ("'it''s'", None, "it's", True),
        ("'ab'", 4, "ab  ", True),
        ("'ab'", None, "ab  ", False),
        ("'ab'", None, "abc", False),
        ("''", None, "", True),
        ("", None, "", False),
        ("0", None, 0, True),
        ("0", None, 1, False),
        ("0", None, None, False),
        ("TRUE", None, True, True),
        ("FALSE", None, True, False),
    ],
)
def test_a_value_is_recognised_as_the_default(default, size, value, is_default):
    assert is_constant_default(column(default, size=size), value) == is_default


def backfill(hub, order, **values):
    for name in order:
        getattr(hub, name).backfill(K={"x": 1, "y": values[name]})


@orders
@pytest.mark.parametrize(
    ("definition", "original", "copy", "result"),
    [
        (column("'plain'"), "gold", "plain", "gold"),
        (column("'plain'"), None, "plain", None),
        (column("'plain'"), "plain", "gold", "gold"),
        (column("'plain'", nullable=False), "gold", "plain", "gold"),
        (column("gen_random_uuid()"), "0a", "0b", "0a"),
        (column(), "gold", None, "gold"),
    ],
)
def test_a_column_that_the_file_had_left_out_keeps_the_users_value(driven, order, definition, original, copy, result):
    hub = driven(b="both", a="both")  # so that a tie would go to the copy
    hub.a.put("K", x=1)
    hub.sync()
    for table in hub.a, hub.b:
        table.migrate(definition)
    backfill(hub, order, a=original, b=copy)
    assert hub.records["K"]["y"] == result


@orders
@pytest.mark.parametrize("inserter", "ab")
@pytest.mark.parametrize(("other", "result"), [("gold", "gold"), (None, "plain")])
def test_a_migrations_default_fills_a_null_and_loses_to_a_value(driven, order, inserter, other, result):
    hub = driven()
    getattr(hub, inserter).put("K", x=1)
    hub.sync()
    hub.b.migrate(column(), added_at={"y": clock.time()})
    clock.sleep(1)
    hub.a.migrate(column("'plain'"), added_at={"y": clock.time()})
    backfill(hub, order, a="plain", b=other)
    assert hub.records["K"]["y"] == result


def test_what_the_later_migration_has_filled_in_loses_even_if_it_has_dropped_the_default(driven):
    hub = driven(b="both", a="both")
    hub.a.put("K", x=1)
    hub.sync()
    for table in hub.a, hub.b:
        clock.sleep(1)
        table.migrate(column(), added_at={"y": clock.time()})
    backfill(hub, "ab", a="gold", b="plain")
    assert hub.records["K"]["y"] == "gold"


@orders
@pytest.mark.parametrize("rebuilt", "ab")
@pytest.mark.parametrize(("a", "b"), [("gold", "plain"), ("plain", "gold")])
def test_a_value_that_may_be_a_fill_replaces_no_other_without_a_question(driven, order, rebuilt, a, b):
    hub = driven()
    hub.a.put("K", x=1)
    hub.sync()
    for name in "ab":
        clock.sleep(1)
        history = {"rebuilt_columns": ONLY_PLAIN} if name == rebuilt else {}
        getattr(hub, name).migrate(column(), added_at={"y": clock.time()}, **history)
    backfill(hub, order, a=a, b=b)
    hub.sync()
    if {"a": a, "b": b}[rebuilt] == "gold":  # which has replaced what all rows had
        hub.assert_everywhere(K={"x": 1, "y": "gold"})
    else:
        assert (hub.a.rows["K"]["y"], hub.b.rows["K"]["y"], len(hub.open_conflicts)) == (a, b, 1)


@pytest.mark.parametrize("is_logged", [True, False])
def test_a_servers_fill_that_an_update_shows_before_the_rebuild_replaces_no_value(driven, is_logged):
    hub = driven(rows={"K": {"x": 1}})
    hub.b.migrate(Column("x", "integer", dialect="sqlite"))
    hub.a.migrate(column(dialect="postgres"), added_at={"y": clock.time()})
    hub.a.read(hub.a.put("K", x=2, y="plain"))
    hub.b.migrate(column(dialect="sqlite"), added_at={"y": clock.time()}, rebuilt_columns={"y": RebuiltColumn()})
    if is_logged:
        hub.b.read(hub.b.put("K", y="gold"))
    else:
        hub.b.backfill(K={"x": 1, "y": "gold"})
    hub.sync()
    assert (hub.b.rows["K"]["y"], len(hub.open_conflicts)) == ("gold", 1)


def test_a_fill_that_a_later_update_shows_is_no_edit(driven):
    hub = driven(rows={"K": {"x": 1}})
    hub.a.read(hub.a.put("K", y="gold"))
    hub.b.migrate(column(), added_at={"y": clock.time()}, rebuilt_columns=ONLY_PLAIN)
    hub.b.read(hub.b.put("K", x=2, y="plain"))
    assert hub.records["K"] == {"x": 2, "y": "gold"}


@pytest.mark.parametrize(("value", "result"), [("plain", "gold"), ("tin", "tin")])
def test_the_default_that_a_later_update_shows_is_no_edit(driven, value, result):
    hub = driven(rows={"K": {"x": 1}})
    hub.a.read(hub.a.put("K", y="gold"))
    hub.b.migrate(column("'plain'"), added_at={"y": clock.time()})
    hub.b.read(hub.b.put("K", x=2, y=value))
    assert hub.records["K"] == {"x": 2, "y": result}


def test_a_user_can_set_a_column_back_to_its_default(driven):
    hub = driven(rows={"K": {"x": 1}})
    hub.b.migrate(column("'plain'"), added_at={"y": clock.time()})
    hub.b.read(hub.b.put("K", y="tin"))
    hub.a.read(hub.a.put("K", y="gold"))
    hub.b.read(hub.b.put("K", y="plain"))
    assert hub.records["K"]["y"] == "plain"


def test_a_value_that_equals_the_default_of_an_old_column_is_an_edit(driven):
    hub = driven(rows={"K": {"x": 1}})
    hub.b.migrate(column("'plain'"))
    hub.a.read(hub.a.put("K", y="gold"))
    hub.b.read(hub.b.put("K", y="plain"))
    assert hub.records["K"]["y"] == "plain"


@pytest.mark.parametrize(("value", "result"), [("gold", "gold"), (None, "plain")])
def test_the_default_that_an_echo_shows_first_only_fills_a_null(driven, value, result):
    hub = driven(**ALL_COLUMNS, rows={"K": {"x": 1}})
    hub.b.migrate(column("'plain'"), added_at={"y": clock.time()})
    hub.a.put("K", x=2)
    hub.a.read()
    hub.b.rows["K"]["y"] = "plain"
    hub.b.deliver()
    hub.a.backfill(K={"x": 2, "y": value})
    hub.assert_everywhere(K={"x": 2, "y": result})


def test_a_default_in_a_record_that_was_created_again_is_not_void(driven):
    hub = driven(rows={"K": {"x": 1}})
    hub.a.delete("K")
    hub.sync()
    hub.a.put("K", x=1)
    hub.sync()
    hub.b.migrate(column("'plain'"), added_at={"y": clock.time()})
    backfill(hub, "b", b="plain")
    assert hub.records["K"] == {"x": 1, "y": "plain"}


@pytest.mark.parametrize(("dialect", "result"), [("sqlite", None), ("postgres", "plain")])
def test_a_null_that_a_user_has_put_in_place_of_sqlites_default_stays(driven, dialect, result):
    hub = driven(rows={"K": {"x": 1}})
    hub.a.migrate(column("'plain'", dialect=dialect), added_at={"y": clock.time()})
    hub.b.migrate(column("'plain'"))
    backfill(hub, "ab", a=None, b="plain")
    assert hub.records["K"]["y"] == result


def test_the_present_time_that_a_copy_has_got_loses_to_the_originals(driven):
    hub = driven(b="both", a="both")
    hub.a.put("K", x=1)
    hub.sync()
    for table in hub.a, hub.b:
        table.migrate(column("CURRENT_TIMESTAMP"))
    now = datetime.fromtimestamp(clock.time(), UTC).strftime("%Y-%m-%d %H:%M:%S")
    backfill(hub, "ab", a="2001-01-01 00:00:00", b=now)
    assert hub.records["K"]["y"] == "2001-01-01 00:00:00"


def test_a_copy_without_a_default_does_not_clear_another_copys(driven):
    hub = driven(a="both", b="both", c="both")
    hub.c.put("K", x=1)
    hub.sync()
    for table, default in (hub.a, ""), (hub.b, "'plain'"), (hub.c, ""):
        table.migrate(column(default))
    backfill(hub, "ab", a=None, b="plain")
    assert hub.records["K"]["y"] == "plain"


def test_the_default_in_the_original_row_loses_to_a_first_value_of_a_third_system(driven):
    hub = driven(a="both", b="in", rows={"K": {"x": 1}})
    hub.a.migrate(column("'plain'"))
    backfill(hub, "ab", a="plain", b="gold")
    assert hub.records["K"]["y"] == "gold"


@pytest.mark.parametrize(("value", "result"), [("plain", "gold"), ("tin", "tin")])
def test_the_default_of_a_lost_column_that_is_added_again_replaces_no_value(driven, value, result):
    hub = driven(rows={"K": {"y": "gold"}})
    hub.b.migrate(column("'plain'"), added_at={"y": clock.time()}, returned_columns=["y"])
    route = dataclasses.replace(hub.b.route, flow=replace(hub.b.flow, table_like="a"))
    with hub.pipeline.work() as work:
        record = work.record("item", "K")
        link = work.link(record, route.link_prefix)
        assumptions.assume(link, "y", None)
        Defaults(route, [route], route).assume_in_returned_columns(work, record, link, {"y": value}, {"y": value})
        record.dirty[route.link_prefix] = route.rules
    hub.b.read(hub.b.put("K", y=value))
    assert hub.records["K"]["y"] == result


def test_a_new_column_that_only_an_echo_has_shown_loses_to_an_edit_that_is_read_later(driven):
    hub = driven(**ALL_COLUMNS, rows={"K": {"x": 1}})
    hub.a.read(hub.a.put("K", x=2))
    hub.a.put("K", y="gold")
    hub.b.rows["K"]["y"] = "plain"
    hub.b.deliver()
    hub.b.read()
    hub.assert_everywhere(K={"x": 2, "y": "gold"})
