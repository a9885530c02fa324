"""A database that is no mirror gets the transactions for which its foreign keys allow no order of writes."""

import pytest

from crdtsync.hub.connector import Unavailable
from tests.hub.losses.site import rows

HEADS = "id text PRIMARY KEY, code text NOT NULL UNIQUE"
ROWS = "INSERT INTO heads VALUES ('1', 'A'), ('2', 'B'), ('3', 'C'); INSERT INTO lines VALUES ('x', 'A'), ('y', 'C')"


def tables(actions):
    return {"heads": HEADS, "lines": f"id text PRIMARY KEY, code text REFERENCES heads (code) {actions}"}


def code(old, new, table="heads"):
    return f"UPDATE {table} SET code = '{new}' WHERE code = '{old}'"


def run(pair, *statements):
    """The source ends as it is then, so no cascade has come back."""
    pair.run(";".join(statements))
    wanted = [rows(pair.erp, name) for name in pair.tables]
    pair.agree()
    pair.wait(2)
    assert [rows(pair.erp, name) for name in pair.tables] == [rows(pair.copy, name) for name in pair.tables] == wanted


@pytest.fixture
def no_mirror(monkeypatch):
    """As for consent, several sources or `deletes = false` in another table."""
    monkeypatch.setattr("crdtsync.hub.stages.outbound.flows.may_be_mirror", lambda *_: False)


AWAY, BACK = code("A", "C", "lines"), "UPDATE lines SET code = 'A' WHERE id = 'x'"
STORIES = {
    "a deleted parent's value is taken": [AWAY, "DELETE FROM heads WHERE id = '1'", code("B", "A"), BACK],
    "values are swapped": [AWAY, code("A", "T"), code("B", "A"), code("T", "B"), BACK],
    "a new parent takes a value": [AWAY, code("A", "Z"), "INSERT INTO heads VALUES ('4', 'A')", BACK],
}


@pytest.mark.usefixtures("no_mirror")
@pytest.mark.parametrize("story", STORIES)
def test_a_one_way_copy_that_is_no_mirror_gets_values_that_change_hands(pair, story):
    pair.connect(tables("ON DELETE CASCADE"), ROWS, two_way=False)
    run(pair, *STORIES[story])
    assert len(pair.transactions()) == 1 and not pair.cascades()


def head(old, new):
    return f"UPDATE heads SET id = '{new}' WHERE id = '{old}'"


def line(key, parent):
    return f"UPDATE lines SET head = '{parent}' WHERE id = '{key}'"


BY_KEY = {"heads": HEADS, "lines": "id text PRIMARY KEY, head text NOT NULL REFERENCES heads ON DELETE CASCADE"}
BY_KEY_ROWS = ROWS.replace("('x', 'A'), ('y', 'C')", "('x', '1'), ('y', '2')")
PARK = [line("x", 3), line("y", 3)]
KEY_STORIES = {
    "a key changes": [*PARK, head(2, 4), line("x", 1), line("y", 4)],
    "a deleted parent's key is taken": [
        *PARK,
        "DELETE FROM heads WHERE id = '1'",
        head(2, 1),
        line("x", 1),
        line("y", 1),
    ],
    "keys are swapped": [*PARK, head(1, 9), head(2, 1), head(9, 2), line("x", 1), line("y", 2)],
}


def lose_next_commit(pair, fate):
    """Have the next transaction that changes a key end without an answer."""

    def lose(call):
        if call.server is pair.copy and call.method == "commit":
            pair.network.before_call = pair.network.after_call = lambda call: None
            lost.append(call)
            raise Unavailable("The connection is lost.")

    lost = []
    setattr(pair.network, "before_call" if fate == "undone" else "after_call", lose)
    return lost


@pytest.mark.usefixtures("no_mirror")
@pytest.mark.parametrize("fate", ["answered", "committed", "undone"])
@pytest.mark.parametrize("story", KEY_STORIES)
def test_a_one_way_copy_that_is_no_mirror_gets_new_keys_without_on_update_cascade(pair, story, fate):
    pair.connect(BY_KEY, BY_KEY_ROWS, two_way=False)
    lost = [] if fate == "answered" else lose_next_commit(pair, fate)
    run(pair, *KEY_STORIES[story])
    assert len(lost) == (fate != "answered")
    assert all(each.before and each.after for each in pair.copy.journal if each.table == "lines")
    moves = [each for each in pair.copy.journal if each.table == "heads" and each.before and each.after]
    assert all(each.before["code"] == each.after["code"] for each in moves)  # no row has got another's values


@pytest.mark.usefixtures("no_mirror")
@pytest.mark.parametrize("renames", [[(1, 4)], [(1, 9), (2, 1), (9, 2)]], ids=["a key changes", "keys are swapped"])
def test_the_children_of_such_a_copy_may_hold_their_parents_key_in_their_own(pair, renames):
    lines = "head text NOT NULL REFERENCES heads, id text, PRIMARY KEY (head, id)"
    first = BY_KEY_ROWS.replace("('x', '1'), ('y', '2')", "('1', 'x'), ('2', 'y')")
    pair.connect({"heads": HEADS, "lines": lines}, first, two_way=False, key_columns={"lines": ["head", "id"]})
    run(pair, *PARK, *(head(*each) for each in renames), line("x", renames[-1][1]), line("y", 2 if renames[1:] else 3))
    assert len(pair.transactions()) == 1


def add_table_without_flow(pair, reference, value):
    pair.run(f"CREATE TABLE notes (head text REFERENCES {reference}); INSERT INTO notes VALUES ('{value}')", pair.copy)
    pair.wait(10)


@pytest.mark.parametrize("two_way", [False, True], ids=["one-way", "two-way"])
@pytest.mark.parametrize("story", KEY_STORIES)
def test_a_table_without_a_flow_does_not_keep_other_parents_from_getting_new_keys(pair, story, two_way):
    pair.connect(BY_KEY, BY_KEY_ROWS, two_way=two_way)
    add_table_without_flow(pair, "heads", "3")
    run(pair, *KEY_STORIES[story])
    assert rows(pair.copy, "notes") == [("3",)]


@pytest.mark.parametrize("two_way", [False, True], ids=["one-way", "two-way"])
@pytest.mark.parametrize("story", STORIES)
def test_a_table_without_a_flow_does_not_keep_other_values_from_changing_hands(pair, story, two_way):
    pair.connect(tables("ON DELETE CASCADE"), ROWS, two_way=two_way)
    add_table_without_flow(pair, "heads (code)", "C")
    run(pair, *STORIES[story], code("C", "C"))
    assert rows(pair.copy, "notes") == [("C",)]


@pytest.mark.parametrize("two_way", [False, True], ids=["one-way", "two-way"])
@pytest.mark.parametrize(("column", "first", "second"), [("id", "1", "2"), ("code", "A", "B")])
def test_a_row_of_a_table_without_a_flow_follows_its_parent_through_a_swap(pair, column, first, second, two_way):
    pair.connect({"heads": HEADS}, ROWS.partition(";")[0], two_way=two_way)
    add_table_without_flow(pair, f"heads ({column}) ON UPDATE CASCADE", first)
    steps = (first, "9"), (second, first), ("9", second)
    run(pair, *(f"UPDATE heads SET {column} = '{new}' WHERE {column} = '{old}'" for old, new in steps))
    assert rows(pair.copy, "notes") == [(second,)]


@pytest.mark.parametrize("two_way", [False, True], ids=["one-way", "two-way"])
def test_a_row_of_a_table_without_a_flow_holds_its_parents_key_until_it_is_out_of_the_way(pair, two_way):
    pair.connect(BY_KEY, BY_KEY_ROWS, two_way=two_way)
    add_table_without_flow(pair, "heads", "2")
    pair.run(";".join(KEY_STORIES["a key changes"]))
    pair.until(lambda: "heads:4" in pair.refused())
    assert ("2", "B") in rows(pair.copy, "heads") and "The table notes" in str(pair.letters())
    pair.run("UPDATE notes SET head = '3'", pair.copy)
    pair.wait(120)
    pair.agree()


@pytest.mark.usefixtures("no_mirror")
def test_a_row_of_the_copys_own_keeps_its_parent_from_getting_a_new_key(pair):
    pair.connect(BY_KEY, BY_KEY_ROWS, two_way=False)
    pair.run("INSERT INTO lines VALUES ('own', '2')", pair.copy)
    pair.run(";".join(KEY_STORIES["a key changes"]))
    pair.until(lambda: "heads:4" in pair.refused())
    assert ("own", "2") in rows(pair.copy, "lines") and ("2", "B") in rows(pair.copy, "heads")


@pytest.mark.usefixtures("no_mirror")
def test_a_parent_that_leaves_a_filter_leaves_its_children_to_the_next_owner_of_its_value(pair):
    pair.connect(tables("ON UPDATE CASCADE ON DELETE CASCADE"), ROWS, two_way=False, extra="where = \"code != 'Z'\"")
    pair.run(";".join([code("A", "B", "lines"), code("A", "Z"), code("B", "A")]))
    pair.until(lambda: rows(pair.copy, "heads") == [("2", "A"), ("3", "C")])
    assert rows(pair.copy, "lines") == [("x", "A"), ("y", "C")] and not pair.letters()


@pytest.mark.parametrize("story", STORIES)
def test_a_database_with_local_ids_gets_values_that_change_hands(pair, story):
    with_ids = tables("ON DELETE CASCADE") | {"heads": HEADS.replace("id text", "id integer")}
    with_ids["heads"] = with_ids["heads"].replace("KEY", "KEY AUTOINCREMENT")
    pair.connect(with_ids, ROWS, entities={"heads": 'ids = "local"'})
    pair.run(";".join(STORIES[story]))
    codes = lambda database: sorted(code for _, code in rows(database, "heads"))  # noqa: E731
    wanted = codes(pair.erp)
    pair.until(lambda: codes(pair.copy) == wanted)
    assert rows(pair.copy, "lines") == [("x", "A"), ("y", "C")] and not pair.letters()


@pytest.mark.parametrize("allows_mirror", [True, False], ids=["checked", "in order"])
@pytest.mark.parametrize(
    "story",
    [
        [code("A", "B", "lines"), code("A", "Z"), code("B", "A")],
        [code("A", "C", "lines"), code("A", "Z")],
    ],
    ids=["it means the next owner", "it has left before"],
)
def test_a_child_does_not_follow_its_former_parent(pair, story, allows_mirror):
    pair.allows_mirror = allows_mirror
    pair.connect(tables("ON UPDATE CASCADE"), ROWS)
    run(pair, *story)


def test_in_order_a_parent_keeps_its_value_while_a_child_means_a_new_row_with_that_value(pair):
    pair.allows_mirror = False
    pair.connect(tables("ON UPDATE CASCADE"), ROWS)
    pair.run(";".join(STORIES["a new parent takes a value"]))
    pair.until(lambda: any("would give lines:x another parent" in each["reason"] for each in pair.letters()))
    assert rows(pair.erp, "lines") == rows(pair.copy, "lines") == [("x", "A"), ("y", "C")]
    run(pair, AWAY)
    run(pair, BACK)


def test_rows_swap_references_that_are_unique_and_required(pair):
    lines = "id text PRIMARY KEY, head text NOT NULL UNIQUE REFERENCES heads"
    pair.connect({"heads": HEADS, "lines": lines}, ROWS.replace("'x', 'A'", "'x', '1'").replace("'y', 'C'", "'y', '2'"))
    run(pair, *(f"UPDATE lines SET head = '{head}' WHERE id = '{key}'" for key, head in ("x3", "y1", "x2")))


@pytest.mark.parametrize("column", ["id", "code"])
def test_rows_swap_values_that_the_table_takes_for_equal_in_another_case(pair, column):
    heads = "id text COLLATE NOCASE PRIMARY KEY, code text COLLATE NOCASE NOT NULL UNIQUE"
    pair.connect({"heads": heads}, "INSERT INTO heads VALUES ('a', 'a'), ('b', 'b')")
    run(pair, *(f"UPDATE heads SET {column} = '{new}' WHERE {column} = '{old}'" for old, new in ("at", "bA", "tB")))
    assert len(pair.transactions()) == 1


@pytest.mark.parametrize(("kind", "limit"), [("text", "length(id) < 9"), ("int", "id < 32768"), ("int", "id < 100")])
def test_keys_are_swapped_in_one_transaction_also_in_a_narrow_column(pair, kind, limit):
    one, other, spare = "abt" if kind == "text" else "129"
    first = f"INSERT INTO heads VALUES ('{one}', 'A'), ('{other}', 'B')"
    pair.connect({"heads": HEADS.replace("id text", f"id {kind}")}, first, checks={"heads": f"CHECK ({limit})"})
    renames = (one, spare), (other, one), (spare, other)
    run(pair, *(f"UPDATE heads SET id = '{new}' WHERE id = '{old}'" for old, new in renames))
    assert len(pair.transactions()) == 1
