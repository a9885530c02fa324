"""An application saves a row by deleting it and inserting it again."""

import pytest

from tests.hub.driven import as_echo, in_transaction

FIELDS = "fields = { x = 'lww', n = 'sum' }"
ROW = {"x": "old", "n": 10}


def delete_and_insert(table, **values):
    row = table.rows["K"] | values
    return in_transaction(table.delete("K"), table.put("K", **row))


def insert_or_replace(table, **values):
    (event := table.put("K", **values)).type = "insert"
    return [event]


saves = pytest.mark.parametrize("save", [delete_and_insert, insert_or_replace])
orders = pytest.mark.parametrize("order", ["ab", "ba"])


def read(hub, order):
    for name in order:
        getattr(hub, name).read()


@saves
def test_the_record_is_only_updated_and_a_counter_moves_by_the_difference(driven, save):
    hub = driven(FIELDS, rows={"K": ROW})
    hub.b.read(hub.b.put("K", n=11))
    save(hub.a, n=15)
    hub.assert_everywhere(K={"x": "old", "n": 16})
    assert [each.kind for each in hub.changes] == ["create", "update", "update"]


@saves
@orders
def test_an_unchanged_value_beats_another_systems_earlier_edit(driven, save, order):
    hub = driven(FIELDS, rows={"K": ROW})
    hub.b.put("K", x="new")
    save(hub.a)
    read(hub, order)
    hub.assert_everywhere(K=ROW)


@saves
@orders
def test_the_row_beats_another_systems_earlier_deletion_with_its_total(driven, save, order):
    hub = driven(FIELDS, rows={"K": ROW})
    hub.a.delete("K")
    save(hub.b, n=12)
    read(hub, order)
    hub.assert_everywhere(K={"x": "old", "n": 12})


@saves
@orders
def test_another_systems_later_deletion_wins(driven, save, order):
    hub = driven(FIELDS, rows={"K": ROW})
    save(hub.b)
    hub.a.delete("K")
    read(hub, order)
    hub.assert_everywhere()


@orders
def test_a_later_deletion_wins_although_its_system_has_saved_the_row_too(driven, order):
    hub = driven(f'{FIELDS}\nkey_clash = "conflict"', rows={"K": ROW})
    delete_and_insert(hub.a, x="first")
    delete_and_insert(hub.b, x="second")
    hub.b.delete("K")
    read(hub, order)
    hub.assert_everywhere()


@saves
def test_a_page_that_is_read_again_repeats_no_edit(driven, save):
    hub = driven(FIELDS, rows={"K": ROW})
    hub.a.read(*(page := save(hub.a, n=15)))
    hub.b.put("K", x="new")
    hub.sync()
    hub.a.read(*page)
    hub.assert_everywhere(K={"x": "new", "n": 15})


@saves
def test_the_reload_of_a_table_that_is_only_read_undoes_no_edit(driven, save):
    hub = driven(FIELDS, a="in", b="both", rows={"K": ROW})
    hub.b.read(hub.b.put("K", x="new"))
    save(hub.a)
    hub.assert_everywhere(K={"x": "new", "n": 10})


def test_an_insert_that_a_backfill_has_shown_already_undoes_no_edit(driven):
    hub = driven(FIELDS, rows={"K": ROW})
    hub.b.read(hub.b.put("K", x="new"))
    with hub.a.filling():
        hub.a.read(*insert_or_replace(hub.a))
    hub.assert_everywhere(K={"x": "new", "n": 10})


def test_the_hubs_upsert_of_a_row_that_was_just_deleted_does_not_undo_the_deletion(driven):
    hub = driven(FIELDS, rows={"K": ROW})
    hub.b.read(hub.b.put("K", x="new"))
    hub.a.delete("K")
    hub.a.deliver()
    hub.assert_everywhere()


def test_a_row_that_follows_the_hubs_own_deletion_is_a_new_record(driven):
    hub = driven(FIELDS, rows={"K": ROW})
    hub.a.read(hub.a.delete("K"))
    hub.b.deliver()
    hub.b.put("K", x="new", n=3)
    hub.assert_everywhere(K={"x": "new", "n": 3})


def test_a_deletion_that_is_not_passed_on_keeps_the_systems_share(driven):
    hub = driven(FIELDS, a="both", b="both\ndeletes = false", rows={"K": ROW})
    hub.b.put("K", n=13)
    hub.sync()
    hub.b.read(hub.b.delete("K"))
    hub.a.read(hub.a.put("K", n=14))
    assert hub.records == {"K": {"x": "old", "n": 14}}


@pytest.mark.parametrize(("is_one_transaction", "kinds"), [(True, ["update"]), (False, ["delete", "create"])])
def test_a_flow_of_every_change_sees_a_deletion_only_if_it_was_committed(driven, is_one_transaction, kinds):
    hub = driven(a="in", b="out\ndeliver = 'changes'", rows={"K": {"x": 1}})
    events = hub.a.delete("K"), hub.a.put("K", x=2)
    for some in [events] if is_one_transaction else [events[:1], events[1:]]:
        in_transaction(*some)
    hub.a.read()
    assert [each.kind for each in hub.changes[1:]] == kinds


def test_the_echo_of_a_forgotten_insert_repeats_no_edit(driven):
    hub = driven(FIELDS, rows={"K": ROW})
    hub.a.read(hub.a.put("K", x="new"))
    hub.b.read(*map(as_echo, insert_or_replace(hub.b)))
    hub.assert_everywhere(K={"x": "new", "n": 10})


@saves
def test_the_row_outlasts_the_delivery_of_another_systems_earlier_deletion_and_insert(driven, save):
    hub = driven(FIELDS, rows={"K": ROW})
    earlier = hub.a.delete("K"), hub.a.put("K", x="of a", n=10)
    save(hub.b, x="of b", n=45)
    for event in earlier:
        hub.a.read(event)
        hub.b.deliver()
    hub.assert_everywhere(K={"x": "of b", "n": 45})
