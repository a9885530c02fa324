"""A database's share of a counter has the application's changes of the present row, and nothing else."""

import pytest

from crdtsync.hub.records import returning
from tests.hub.driven import as_echo

FIELDS = "fields = { x = { type = 'integer' }, n = 'sum' }"
INVALID = {
    "type": (FIELDS, "both"),
    "rule": ("fields = { x = 'lww', n = 'sum' }\nrules = { good = \"x != 'bad'\" }", "both"),
    "map": (FIELDS, "both\nmap = { x = 'x', n = 'n' }"),
    "filter": ("fields = { x = 'lww', n = 'sum' }", "both\nwhere = \"x != 'bad'\""),
}


@pytest.fixture
def hub(driven):
    return driven(FIELDS, rows={"K": {"x": 1, "n": 10}})


@pytest.mark.parametrize("creator", "ab")
def test_a_record_that_is_created_again_starts_from_nothing(hub, creator):
    hub.b.put("K", n=13)
    hub.sync()
    hub.a.read(hub.a.delete("K"))
    table = getattr(hub, creator)
    if creator == "b":
        table.read(table.delete("K"))
    table.put("K", x=1, n=5)
    hub.assert_everywhere(K={"x": 1, "n": 5})


@pytest.mark.parametrize(("is_changed_before", "systems"), [(False, "b"), (True, "ab")])
def test_the_old_share_of_a_row_that_never_got_the_deletion_does_not_return(hub, is_changed_before, systems):
    hub.stand(systems=systems)
    hub.b.put("K", n=13)
    hub.sync()
    hub.a.read(hub.a.delete("K"))
    if is_changed_before:
        hub.b.read(hub.b.put("K", n=14))
    hub.a.put("K", x=1, n=5)
    hub.assert_everywhere(K={"x": 1, "n": 5})
    hub.b.put("K", n=6)
    hub.assert_everywhere(K={"x": 1, "n": 6})


@pytest.mark.parametrize("cause", INVALID)
def test_the_hubs_increments_of_a_skipped_row_do_not_count_as_edits(driven, cause):
    entity, flow = INVALID[cause]
    hub = driven(entity, a="both", b=flow, rows={"K": {"x": 1, "n": 10}})
    hub.a.read(hub.a.put("K", n=110))
    hub.b.put("K", x="bad", n=11)
    hub.b.deliver()
    hub.b.put("K", n=113)
    page = list(hub.b.log.unread)
    hub.b.read()
    hub.b.read(*page)
    assert hub.records["K"]["n"] == 110
    hub.b.put("K", x=1)
    hub.assert_everywhere(K={"x": 1, "n": 113})


def test_an_echo_that_makes_a_row_valid_does_not_hide_what_the_application_has_added(hub):
    hub.b.read(hub.b.put("K", x="bad", n=13))
    hub.a.put("K", x=2, n=110)
    hub.assert_everywhere(K={"x": 2, "n": 113})


def test_a_skipped_change_counts_once_although_an_echo_follows_its_repair(hub):
    hub.b.read(hub.b.put("K", x="bad", n=13))
    hub.b.read(hub.b.put("K", x=1, n=14))
    hub.a.put("K", n=110)
    hub.assert_everywhere(K={"x": 1, "n": 114})


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_the_echo_of_a_forgotten_increment_adds_nothing(driven, order):
    hub = driven(FIELDS)
    hub.a.backfill(K={"x": 1, "n": 10})
    hub.b.backfill(K={"x": 1, "n": 10})
    hub.a.put("K", n=13)
    as_echo(hub.b.put("K", n=13))
    for name in order:
        getattr(hub, name).read(follows_failure=True)
    hub.assert_everywhere(K={"x": 1, "n": 13})


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_the_total_in_a_forgotten_insert_counts_once(driven, order):
    hub = driven(FIELDS)
    hub.a.put("K", x=1, n=10)
    as_echo(hub.b.put("K", x=1, n=10))
    hub.a.put("K", n=12)
    hub.b.put("K", n=110)
    for name in order:
        getattr(hub, name).read(follows_failure=True)
    hub.assert_everywhere(K={"x": 1, "n": 112})


def test_the_total_in_a_forgotten_insert_counts_if_the_original_is_never_read(driven):
    hub = driven(FIELDS)
    hub.b.read(as_echo(hub.b.put("K", x=1, n=10)), follows_failure=True)
    assert hub.records == {"K": {"x": 1, "n": 10}}


@pytest.mark.parametrize(("value", "total"), [(10, 10), (4, 14)])
def test_a_row_that_an_undo_puts_back_adds_nothing_to_a_total_that_is_back(hub, value, total):
    hub.a.delete("K")
    hub.sync()
    hub.write_through_the_api("K", x=1, n=10)
    hub.store.rows.put(returning.note_key(hub.a.route, "K"), {"n": 10})
    hub.a.read(hub.a.put("K", x=1, n=value))
    assert (hub.records["K"]["n"], hub.rows(returning.RETURNING)) == (total, [])


def test_a_row_that_an_undo_puts_back_gives_a_deleted_record_its_total(hub):
    hub.a.delete("K")
    hub.sync()
    hub.store.rows.put(returning.note_key(hub.a.route, "K"), {"n": 10})
    hub.a.put("K", x=1, n=10)
    hub.assert_everywhere(K={"x": 1, "n": 10})


def test_a_change_that_is_read_late_is_logged_as_its_own_systems(hub):
    hub.b.delete("K")
    hub.b.put("K", x=1, n=11)
    hub.a.read(hub.a.put("K", n=110))
    hub.b.read()
    assert hub.history[-1] == ("update", "b", {"n": 111})


@pytest.mark.parametrize(("first", "total"), [(10, 10), (4, 14)])
def test_a_first_value_adds_to_an_added_sum_unless_it_is_the_total(driven, first, total):
    hub = driven(FIELDS.replace("'sum'", "{ merge = 'sum', start = 'added' }"))
    hub.a.backfill(K={"x": 1, "n": 10})
    hub.b.backfill(K={"x": 1, "n": first})
    hub.assert_everywhere(K={"x": 1, "n": total})


def test_the_first_value_of_a_table_that_is_only_read_always_adds(driven):
    hub = driven(FIELDS, a="in", b="in")
    for table in hub.a, hub.b:
        table.backfill(K={"x": 1, "n": 10})
    assert hub.records["K"]["n"] == 20
