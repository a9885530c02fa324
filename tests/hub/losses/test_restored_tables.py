"""A restore meets a dump that is still being loaded, a flow's filter, or an id that is used again."""

import pytest

from tests.hub.losses.site import execute, flow, rows

pytestmark = pytest.mark.long

LAMP, DESK, RUG = ("1", "Lamp", 10), ("2", "Desk", 90), ("3", "Rug", 5)
COUNTED = '[entities.items]\nfields = { name = "lww", quantity = "sum" }\n'


def start(site, direction="in", extra=""):
    erp, copy = site.database("erp"), site.database("copy")
    site.start(flow("erp", direction, extra) + flow("copy", "out" if direction == "in" else "both"))
    site.wait(3)
    return erp, copy


def insert(site, database, *new):
    execute(database, "INSERT INTO items VALUES " + ", ".join(map(str, new)))
    site.wait(5)


@pytest.mark.parametrize("direction", ["in", "both"])
@pytest.mark.parametrize(("side", "kept"), [("erp", [LAMP, DESK]), ("hub", [LAMP, RUG])])
def test_rows_that_a_restore_loads_late_correct_the_question(site, direction, side, kept):
    erp, copy = start(site, direction)
    empty = erp.back_up()
    insert(site, erp, LAMP, DESK, RUG)
    execute(erp, "DELETE FROM items WHERE id = '2'")
    site.wait(5)
    erp.restore(empty)
    assert site.question()["held"] == {"items": 2}
    insert(site, erp, LAMP, DESK)
    assert (rows(copy), site.letters(), site.question()["held"]) == ([LAMP, RUG], [], {"items": 2})
    site.answer(side)
    site.wait(5)
    assert rows(copy) == kept


@pytest.mark.parametrize(("side", "kept"), [("erp", [LAMP, DESK]), ("hub", [LAMP])])
def test_a_row_that_a_restore_takes_back_into_the_filter_waits_for_the_answer(site, side, kept):
    erp, copy = start(site, extra='where = "price < `100`"')
    insert(site, erp, LAMP, DESK)
    backup = erp.back_up()
    execute(erp, "UPDATE items SET price = 200 WHERE id = '2'")
    site.wait(5)
    erp.restore(backup)
    assert (site.question()["held"], rows(copy)) == ({"items": 1}, [LAMP])
    site.answer(side)
    site.wait(90)
    assert rows(copy) == kept


def test_a_new_row_replaces_no_record_that_an_answer_has_kept(site):
    erp, copy = start(site)
    insert(site, erp, LAMP)
    backup = erp.back_up()
    insert(site, erp, DESK)
    erp.restore(backup)
    site.answer("hub")
    site.wait(5)
    insert(site, erp, ("2", "Chair", 7))
    (letter,) = site.letters()
    assert (rows(copy), "the key of a record that it lost" in letter["reason"]) == ([LAMP, DESK], True)


def test_merge_mixes_no_new_row_with_the_lost_one_whose_id_it_has(site):
    schema = "CREATE TABLE items (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, quantity INTEGER)"
    erp, copy = site.database("erp", schema), site.database("copy", schema)
    execute(erp, "INSERT INTO items VALUES (1, 'Lamp', 100)")
    site.start(flow("erp") + flow("copy"), entities=COUNTED)
    site.wait(3)
    backup = erp.back_up()
    insert(site, erp, (2, "Desk", 90))
    site.stop()
    erp.restore(backup, as_dump=True)
    execute(erp, "INSERT INTO items VALUES (2, 'Chair', 7)")
    execute(erp, "UPDATE items SET name = 'Torch' WHERE id = 1")
    site.start(flow("erp") + flow("copy"), entities=COUNTED)
    site.wait(5)
    site.answer("merge")
    site.wait(5)
    assert rows(erp) == rows(copy) == [(1, "Torch", 100), (2, "Desk", 90)]


@pytest.mark.parametrize("as_dump", [False, True])
def test_merge_keeps_a_new_row_that_has_the_id_of_a_deleted_one(site, as_dump):
    schema = "CREATE TABLE items (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, quantity INTEGER)"
    erp, copy = site.database("erp", schema), site.database("copy", schema)
    execute(erp, "INSERT INTO items VALUES (1, 'Lamp', 100), (2, 'Rug', 5)")
    site.start(flow("erp") + flow("copy"), entities=COUNTED)
    site.wait(3)
    backup = erp.back_up()
    insert(site, erp, (3, "Desk", 90))
    execute(erp, "UPDATE items SET name = 'Carpet', quantity = 4 WHERE id = 2")
    site.wait(5)
    execute(erp, "DELETE FROM items WHERE id > 1")
    site.wait(5)
    site.stop()
    erp.restore(backup, as_dump=as_dump)
    execute(erp, "INSERT INTO items (name, quantity) VALUES ('Chair', 7)")
    site.start(flow("erp") + flow("copy"), entities=COUNTED)
    site.wait(5)
    site.answer("merge")
    site.wait(5)
    assert rows(erp) == rows(copy) == [(1, "Lamp", 100), (3, "Chair", 7)]


def test_a_row_that_an_answer_brings_back_keeps_its_nulls(site):
    schema = "CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT, price INTEGER DEFAULT 7)"
    erp, copy = site.database("erp", schema), site.database("copy", schema)
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10), ('2', 'Desk', NULL)")
    site.start(flow("erp", "in") + flow("copy", "out"))
    backup = erp.back_up()
    execute(erp, "DELETE FROM items WHERE id = '2'")
    site.wait(5)
    erp.restore(backup)
    site.answer("erp")
    site.wait(5)
    assert rows(copy) == [LAMP, ("2", "Desk", None)]
