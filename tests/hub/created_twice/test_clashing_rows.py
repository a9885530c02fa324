"""Two databases have each put a row under one key.  No row is overwritten or deleted on a guess."""

import pytest

from crdtsync.hub.records import generated_keys
from crdtsync.hub.store import state
from crdtsync.hub.store.links import corrections
from crdtsync.hub.store.links.edit import EXISTS
from crdtsync.hub.store.links.marks import Basis
from tests.hub.driven import as_echo
from tests.hub.helpers import flow

CHOSEN, MERGED = "key_clash = 'conflict'", "key_clash = 'merge'"
CLASH = [("creation", "*")]
LAMP, DESK = {"x": "lamp"}, {"x": "desk"}
orders = pytest.mark.parametrize("order", ["ab", "ba"])


def generating(hub):
    for table in hub.tables.values():
        hub.store.rows.put(generated_keys._key(table.flow), True)
    return hub


def read(hub, order, **origin):
    for name in order:
        getattr(hub, name).read(**origin)


def insert_in_both(hub, a=LAMP, b=DESK, order="ab", key="K"):
    hub.a.put(key, **a)
    hub.b.put(key, **b)
    read(hub, order)
    hub.sync()
    return hub


@pytest.fixture
def clash(driven):
    return insert_in_both(driven(CHOSEN))


@orders
@pytest.mark.parametrize("is_generated", [False, True])
def test_different_rows_stay_as_they_are(driven, order, is_generated):
    hub = insert_in_both(generating(driven()) if is_generated else driven(CHOSEN), order=order)
    hub.a.put("K", x="red lamp")
    hub.sync()
    assert (hub.questions, hub.a.rows, hub.b.rows) == (CLASH, {"K": {"x": "red lamp"}}, {"K": DESK})
    assert "red lamp" in hub.open_conflicts[0]["sides"][0]["value"]
    assert ("generated" in hub.open_conflicts[0]["reason"]) == is_generated


def test_a_file_can_say_that_a_chosen_key_names_one_record(driven):
    insert_in_both(driven(MERGED)).assert_everywhere(K=DESK)


def test_equal_rows_are_one_and_later_edits_do_not_part_them(driven):
    hub = insert_in_both(driven(CHOSEN), b=LAMP)
    hub.b.read(hub.b.put("K", x="red"))
    with hub.pipeline.work() as work:
        work.record("item", "K").touch(None)
    hub.assert_everywhere(K={"x": "red"})
    assert hub.questions == []


@pytest.mark.parametrize(("side", "row"), [("a", LAMP), ("b", DESK)])
def test_the_chosen_row_replaces_the_other(clash, side, row):
    clash.resolve(side=side)
    clash.assert_everywhere(K=row)
    assert (clash.questions, clash.closed) == ([], [("*", "resolved")])


def test_an_answer_that_is_no_side_is_refused(clash):
    clash.resolve(value="rug")
    assert clash.questions == CLASH
    assert "was refused" in clash.open_conflicts[0]["reason"]


@pytest.mark.parametrize(("deleter", "row"), [("a", DESK), ("b", LAMP)])
def test_the_deletion_of_one_row_leaves_the_other(clash, deleter, row):
    getattr(clash, deleter).delete("K")
    clash.assert_everywhere(K=row)
    assert (clash.questions, clash.closed) == ([], [("*", "lapsed")])


@pytest.mark.parametrize(("mover", "rows"), [("a", {"K": DESK, "M": LAMP}), ("b", {"K": LAMP, "M": DESK})])
def test_another_key_for_one_row_keeps_both(clash, mover, rows):
    getattr(clash, mover).move("K", "M")
    clash.assert_everywhere(**rows)
    assert clash.questions == []


def test_rows_that_become_equal_count_once(driven):
    hub = insert_in_both(driven(f"{CHOSEN}\nfields = {{ x = 'lww', n = 'sum' }}"), LAMP | {"n": 5}, DESK | {"n": 5})
    hub.b.put("K", **LAMP)
    hub.assert_everywhere(K=LAMP | {"n": 5})
    assert hub.questions == []


@orders
def test_a_row_that_has_come_and_gone_unseen_does_not_delete_the_other(driven, order):
    hub = driven(CHOSEN)
    hub.a.put("K", **LAMP)
    hub.b.put("K", **DESK)
    hub.b.delete("K")
    read(hub, order)
    hub.assert_everywhere(K=LAMP)


@pytest.mark.parametrize("deleter", "ab")
def test_the_deletion_of_the_same_row_is_passed_on(driven, deleter):
    hub = driven(CHOSEN, rows={"K": LAMP})
    getattr(hub, deleter).delete("K")
    hub.assert_everywhere()


@orders
def test_a_later_deletion_wins_against_a_row_that_has_replaced_the_same_one(driven, order):
    hub = driven(CHOSEN, rows={"K": LAMP})
    hub.b.read(hub.b.delete("K"))
    hub.b.put("K", **DESK)
    hub.a.delete("K")
    read(hub, order)
    hub.assert_everywhere()


def test_a_key_can_clash_again_after_its_records_deletion(driven):
    hub = insert_in_both(driven(CHOSEN), b=LAMP)
    hub.a.delete("K")
    hub.sync()
    assert insert_in_both(hub).questions == CLASH


@orders
def test_a_forgotten_copy_is_no_second_row(driven, order):
    hub = driven(CHOSEN)
    hub.a.put("K", **LAMP)
    as_echo(hub.b.put("K", **LAMP))
    hub.a.put("K", **DESK)
    read(hub, order, follows_failure=True)
    hub.assert_everywhere(K=DESK)


def test_rows_that_another_node_has_read_clash_too_and_the_record_is_the_older_one(driven):
    hub = driven(CHOSEN)
    for name in "ab":
        hub.store.rows.put(f"{state.BACKFILLS}{name}.item", {"started": 1, "finished": 2})
    hub.stand(merging=False, systems="ab")
    hub.b.read(hub.b.put("K", **DESK))
    hub.a.read(hub.a.put("K", **LAMP))
    hub.stand(systems="ab")
    hub.merge("K")
    assert (hub.questions, hub.records) == (CLASH, {"K": DESK})


def test_an_update_that_shows_an_old_row_before_its_backfill_is_no_new_row(driven):
    hub = driven(CHOSEN)
    hub.a.backfill(K=LAMP)
    hub.b.rows["K"] = LAMP
    hub.b.put("K", x="red")
    hub.assert_everywhere(K={"x": "red"})


@pytest.mark.parametrize(("row", "questions"), [({"x": "desk"}, []), ({"x": "desk", "y": 1}, CLASH)])
def test_a_table_that_is_only_read_and_has_fewer_fields_only_adds_to_the_record(driven, row, questions):
    hub = generating(driven(a="both", b="in"))
    assert insert_in_both(hub, LAMP | {"y": 1}, row).questions == questions


@pytest.mark.parametrize(
    ("key", "is_generated", "field", "questions"),
    [
        ("K", False, "n", []),
        ("K", True, "n", CLASH),
        ("K", False, "created_at", []),
        ("K", True, "created_at", CLASH),
        ("K", False, "ordered_on", CLASH),
    ],
)
def test_only_under_a_chosen_key_may_rows_differ_in_sums_and_stamps(driven, key, is_generated, field, questions):
    hub = driven(f"{CHOSEN}\nfields = {{ n = 'sum', created_at = 'lww', ordered_on = 'lww' }}")
    first, second = (1, 2) if field == "n" else ("2026-01-01 10:00:00", "2026-01-02 10:00:00")
    assert (
        insert_in_both(generating(hub) if is_generated else hub, {field: first}, {field: second}).questions == questions
    )


@pytest.mark.parametrize(
    ("entity", "key", "questions"),
    [
        ("", "7", CLASH),
        ("ask_above = false", "7", []),
        (MERGED, "7", []),
        ("ask_above = 0", "K", CLASH),
        ("ask_above = 7", "7", []),
        ("ask_above = 7", "8", CLASH),
        ("ask_above = 7", "K", CLASH),
    ],
)
def test_rows_that_differ_at_the_start_clash_above_the_limit(driven, entity, key, questions):
    hub = generating(driven(entity))
    hub.a.backfill(**{key: LAMP})
    hub.b.backfill(**{key: DESK})
    assert hub.questions == questions


@pytest.mark.parametrize(("changed", "questions"), [("x", []), ("xy", []), ("xyz", CLASH)])
def test_an_old_row_that_an_update_shows_first_clashes_if_most_fields_differ(driven, changed, questions):
    hub = driven("ask_above = 0")
    hub.a.backfill(K=dict.fromkeys("wxyz", "old"))
    hub.b.rows["K"] = dict.fromkeys("wxyz", "old")
    hub.b.read(hub.b.put("K", **dict.fromkeys(changed, "new")))
    assert hub.questions == questions


@pytest.mark.parametrize(("order", "questions"), [(DESK, CLASH * 2), (LAMP, [])])
@pytest.mark.parametrize("is_line_first", [False, True])
def test_equal_children_of_different_parents_are_different(driven, order, questions, is_line_first):
    lines = f"[entities.line]\n{CHOSEN}\nforeign_keys = {{ item = 'item' }}"
    lines += "".join(flow(name, "both", "resource = 'lines'", "line") for name in "ab")
    hub = driven(CHOSEN, a="both\nresource = 'items'", b="both\nresource = 'items'", more=lines)
    for name, row in ("a", LAMP), ("b", order):
        changes = [(hub.tables[name, "item"], row), (hub.tables[name, "line"], {"item": "K"})]
        for table, values in changes[::-1] if is_line_first else changes:
            table.put("K", **values)
    hub.sync()
    assert hub.questions == questions


@pytest.mark.parametrize(("is_generated", "questions"), [(True, CLASH), (False, [])])
def test_with_ranges_old_rows_under_one_generated_id_are_two(driven, is_generated, questions):
    hub = driven("ask_above = false")
    hub.pipeline.mergers["item"].creations._are_ids_apart = True  # the option needs real databases
    for table, row in (hub.a, LAMP), (hub.b, DESK):
        hub.store.rows.put(generated_keys._key(table.flow), is_generated)
        table.backfill(**{"7": row})
    assert hub.questions == questions


def test_a_new_row_that_only_a_verification_has_found_clashes_too(driven):
    hub = driven(CHOSEN)
    hub.a.read(hub.a.put("K", **LAMP))
    hub.b.put("K", **DESK)
    hub.stand(merging=False, systems="b")
    hub.b.read()
    hub.store.rows.put(f"{state.BACKFILLS}b.item", {"started": 1, "finished": 2})
    with hub.pipeline.work() as work:
        record = work.record("item", "K")
        corrections.mark(work.link(record, hub.b.route.link_prefix), EXISTS, Basis.FOUND)
        record.dirty[hub.b.route.link_prefix] = hub.b.route.rules
    hub.stand(systems="a")
    hub.merge("K")
    assert hub.questions == [("creation", "*")]
