"""A restored hub holds the rows on which its databases differ, and one answer settles them."""

import pytest

from crdtsync.hub.operations import Rejected, actions, undo_kept, views
from crdtsync.hub.operations.selection import Selection
from crdtsync.hub.operations.status import status
from crdtsync.hub.recovery import held_question, held_rows
from tests.hub.losses.site import execute, flow, rows
from tests.hub.losses.test_recovery import previews, rename, sell
from tests.lengths import first_rows

SCHEMA = """
CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT, quantity INTEGER);
CREATE TABLE parts (id TEXT PRIMARY KEY, item TEXT REFERENCES items (id) ON DELETE CASCADE ON UPDATE CASCADE);
"""
ENTITIES = '[entities.items]\nfields = { name = "lww", quantity = { merge = "sum", type = "integer" } }\n'
ENTITIES += "[entities.parts]\n"
FLOWS = "".join(flow(system, table=table) for system in ("erp", "branch") for table in ("items", "parts"))


class Pair:
    """Runs a hub between two databases, and has a backup of it from before the desk became a table."""

    def __init__(self, site, items="('1', 'Lamp', 100)"):
        self._site = site
        self.both = self.erp, self.branch = site.database("erp", SCHEMA), site.database("branch", SCHEMA)
        execute(self.erp, f"INSERT INTO items VALUES {items}, ('2', 'Desk', 100)")
        execute(self.erp, "INSERT INTO parts VALUES ('a', '1')")
        site.start(FLOWS, entities=ENTITIES)
        site.until(lambda: rows(self.branch, "parts") and not site.status(), 600)
        self._backup = site.cluster.backup("a")
        rename(self.erp, "Table", "2")
        site.wait(3)

    def restore_hub(self):
        self._site.cluster.restore("a", self._backup)
        self._site.start(FLOWS, entities=ENTITIES)

    def items(self, key="1"):
        return [next((row[1:] for row in rows(each) if row[0] == key), None) for each in self.both]

    def agree_on(self, *values, key="1"):
        self._site.until(lambda: self.items(key) == [values or None] * 2 and not self._site.status())


@pytest.fixture
def pair(site):
    return Pair(site)


@pytest.fixture
def held(site, pair):
    """The lamp is held, since both databases have changed it while the hub was down."""
    site.kill("a")
    rename(pair.erp, "Torch")
    sell(pair.erp, 1)
    sell(pair.branch, 3)
    pair.restore_hub()
    return site.question()


def answer(site, conflict, side):
    return actions.resolve(site.store, conflict["id"], side=side, by="test", reason="Checked.")


def test_a_held_row_is_not_healthy_even_before_its_question(site, pair, monkeypatch):
    site.kill("a")
    rename(pair.erp, "Torch")
    with monkeypatch.context() as patch:
        patch.setattr(held_question.HeldQuestion, "_ask", lambda self: iter(()))
        pair.restore_hub()
        site.until(lambda: held_rows.count(site.store))
        found = status(site.store)
        assert (found["healthy"], found["state"], found["open_conflicts"]) == (False, "degraded", 0)
    question, found = site.question(), status(site.store)
    assert (found["healthy"], found["problems"]) == (False, [])
    assert f"crdtsync hub conflicts show {question['id']}" in str(found["warnings"])
    answer(site, question, "erp")
    site.until(lambda: status(site.store)["healthy"])


def test_rows_on_which_the_databases_agree_need_no_answer(site, pair):
    site.kill("a")
    written = [len(each.journal) for each in pair.both]
    pair.restore_hub()
    pair.agree_on("Table", 100, key="2")
    assert site.record("2")["name"] == "Table"
    assert [len(each.journal) for each in pair.both] == written


@pytest.mark.parametrize(
    ("side", "name", "quantity"),
    first_rows([("merge", "Torch", 96), ("erp", "Torch", 99), ("branch", "Lamp", 97), ("hub", "Lamp", 100)]),
)
def test_an_answer_gives_what_it_has_shown_with_the_sales_since(site, pair, held, side, name, quantity):
    assert (held["kind"], held["held"]) == ("held", {"items": 1})
    assert previews(held)[side] == {("items:1", "name"): name, ("items:1", "quantity"): quantity}
    sell(pair.erp, 10)
    sell(pair.branch, 20)
    rename(pair.branch, "Bench", "2")
    site.until(lambda: previews(site.question())[side]["items:1", "quantity"] == quantity - 30)
    site.until(lambda: pair.items("2") == [("Bench", 100)] * 2)
    assert pair.items() == [("Torch", 89), ("Lamp", 77)]
    assert status(site.store)["state"] != "healthy"
    assert held["id"] in str(site.status())
    answer(site, held, side)
    pair.agree_on(name, quantity - 30)
    sell(pair.branch, 1)
    pair.agree_on(name, quantity - 31)


@pytest.mark.long
def test_only_an_answer_releases_a_row(site, pair, held):
    execute(pair.branch, "UPDATE items SET name = 'Torch', quantity = 99 WHERE id = '1'")
    site.start(FLOWS, entities=ENTITIES)
    site.wait(120)
    assert site.question()["id"] == held["id"]
    assert site.record("1") == {"name": "Lamp", "quantity": 100}


@pytest.mark.long
@pytest.mark.parametrize("name", ["Light", "Beacon"])
def test_the_last_edit_since_the_hold_outlasts_the_answer(site, pair, held, name):
    site.wait(2)
    rename(pair.branch, "Beacon")
    site.wait(2)
    if name == "Light":
        rename(pair.erp, "Light")
    site.until(lambda: previews(site.question())["hub"]["items:1", "name"] == name)
    answer(site, held, "hub")
    pair.agree_on(name, 100)


@pytest.mark.long
def test_an_edit_that_is_read_only_after_the_answer_outlasts_it(site, pair, held):
    site.time.may_step = lambda task: task.name != "stream/erp"
    site.wait(2)
    rename(pair.erp, "Light")
    site.wait(1)
    sell(pair.branch, 1)
    site.wait(1)
    answer(site, next(held_rows.conflicts(site.store)), "erp")
    site.wait(3)
    site.time.may_step = lambda task: True
    pair.agree_on("Light", 98)


@pytest.mark.long
def test_a_change_of_key_during_the_comparison_moves_no_other_row(site, pair):
    site.kill("a")
    sell(pair.erp, 1)
    site.time.may_step = lambda task: not task.name.startswith("verify/")
    pair.restore_hub()
    execute(pair.branch, "UPDATE items SET id = '3' WHERE id = '1'")
    site.wait(2)
    site.time.may_step = lambda task: True
    site.question()
    site.wait(5)
    assert pair.items("3") == [None, ("Lamp", 100)]
    site.answer("merge")
    pair.agree_on("Lamp", 99, key="3")
    pair.agree_on()


@pytest.mark.long
def test_equal_sales_are_not_taken_for_one(site, pair):
    site.kill("a")
    for database in pair.both:
        sell(database, 1)
    pair.restore_hub()
    site.answer("merge")
    pair.agree_on("Lamp", 98)


@pytest.mark.long
def test_one_question_covers_all_tables_and_a_row_can_be_answered_first(site, pair):
    site.kill("a")
    execute(pair.erp, "UPDATE items SET id = '3' WHERE id = '1'")
    rename(pair.branch, "Bench", "2")
    pair.restore_hub()
    assert site.question()["held"] == {"items": 3, "parts": 1}
    (desk,) = views.conflict_log(site.store, status="open", entity="items", key="2")
    with pytest.raises(Rejected, match="takes no value"):
        actions.resolve(site.store, desk["id"], value="Bench", by="test", reason="Checked.")
    assert answer(site, desk, "branch")["status"] == "resolved"
    site.until(lambda: site.question()["held"] == {"items": 2, "parts": 1})
    site.answer("erp")
    pair.agree_on()
    assert rows(pair.erp) == rows(pair.branch) == [("2", "Bench", 100), ("3", "Lamp", 100)]
    assert rows(pair.erp, "parts") == rows(pair.branch, "parts") == [("a", "3")]


@pytest.mark.long
@pytest.mark.parametrize("request_", ["answer", "forget"])
def test_the_question_lapses_with_its_last_row(site, pair, held, request_):
    if request_ == "answer":
        answer(site, next(held_rows.conflicts(site.store)), "erp")
        pair.agree_on("Torch", 99)
    else:
        actions.erase(site.store, "items", "1")
        pair.agree_on()
    assert views.conflict(site.store, held["id"])["status"] == "lapsed"


@pytest.mark.long
@pytest.mark.parametrize("side", ["branch", "hub"])
def test_a_one_way_copy_does_not_go_back_to_the_backup_unless_the_answer_does(site, side):
    erp, branch, copy = (site.database(name, SCHEMA) for name in ("erp", "branch", "copy"))
    flows = FLOWS + flow("copy", "out", "verify_every = 0")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 100), ('2', 'Desk', 100)")
    site.start(flows, entities=ENTITIES)
    backup = site.cluster.backup("a")
    execute(erp, "UPDATE items SET name = 'New'")
    site.wait(5)
    site.kill("a")
    sell(branch, 1)
    site.cluster.restore("a", backup)
    written = len(copy.journal)
    site.start(flows, entities=ENTITIES)
    site.wait(60)
    assert rows(copy) == [("1", "New", 100), ("2", "New", 100)]
    assert len(copy.journal) <= written + 1  # the adopted row, as it is
    site.answer(side)
    site.until(lambda: rows(copy) == rows(erp) == rows(branch) and not site.status())


@pytest.mark.long
def test_an_answer_saves_the_rows_that_it_overwrites(site, pair, held):
    answer(site, held, "hub")
    pair.agree_on("Lamp", 100)
    saved = [entry for _, _, entries in undo_kept.selected(site.store, Selection()) for entry in entries]
    assert len(saved) == 2


@pytest.mark.long
def test_an_answer_outlasts_a_kill_in_its_middle(site, monkeypatch):
    monkeypatch.setattr(held_question, "RECORDS_AT_ONCE", 2)
    pair = Pair(site, ", ".join(f"('{key}', 'Lamp', 100)" for key in (1, *range(3, 12))))
    site.kill("a")
    execute(pair.erp, "UPDATE items SET quantity = 90")
    pair.restore_hub()
    actions.resolve(site.store, site.question()["id"], side="merge", by="test", reason="Checked.", wait=0)
    site.time.may_step = lambda task: held_rows.count(site.store) > 6
    site.wait(5)
    assert 0 < held_rows.count(site.store) <= 6
    assert {row[2] for row in rows(pair.branch)} == {100}
    site.store.node.sync()
    site.kill("a")
    site.time.may_step = lambda task: True
    site.cluster.start("a")
    site.start(FLOWS, entities=ENTITIES)
    site.until(lambda: {row[2] for each in pair.both for row in rows(each)} == {90} and not site.status())


@pytest.mark.parametrize("side", ["merge", "branch"])
def test_an_answer_keeps_the_earlier_changes_of_a_source_whose_log_is_behind(site, side):
    erp, branch, till = (site.database(name) for name in ("erp", "branch", "till"))
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10), ('2', 'Desk', 10)")
    site.start(flow("erp", "in") + flow("branch") + flow("till"), nodes="ab")
    site.time.may_step = lambda task: task.name != "stream/erp"
    site.kill("a")
    rename(erp, "Torch")
    execute(erp, "DELETE FROM items WHERE id = '2'")
    execute(branch, "UPDATE items SET price = 20")
    for database in (branch, till):
        database.lose_log()
    assert site.question()["held"] == {"items": 2}
    site.time.may_step = lambda task: True
    site.wait(3)
    site.answer(side)
    site.until(lambda: rows(branch) == rows(till) == [("1", "Torch", 20)])
    assert site.conflicts() == site.letters() == []


@pytest.mark.parametrize("constraint", ["", "UNIQUE"])
def test_the_comparison_finds_the_rows_of_a_chain_of_forgotten_moves(site, constraint):
    schema = f"CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT {constraint}, price INTEGER)"
    erp, branch = site.database("erp", schema), site.database("branch", schema)
    flows = flow("erp", "in") + flow("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10), ('2', 'Desk', 10)")
    site.start(flows)
    site.time.may_step = lambda task: not task.name.startswith("out/")
    execute(erp, "UPDATE items SET id = '3' WHERE id = '2'")
    execute(erp, "UPDATE items SET id = '2' WHERE id = '1'")
    site.wait(1)
    backup = site.cluster.backup("a")
    site.time.may_step = lambda task: True
    site.wait(3)
    execute(erp, "INSERT INTO items VALUES ('4', 'Bench', 10)")  # its delivery shows the hub that it was restored
    site.wait(3)
    assert rows(branch) == rows(erp)
    site.kill("a")
    branch.lose_log()
    site.cluster.restore("a", backup)
    site.time.may_step = lambda task: not task.name.startswith("verify/")
    site.start(flows)
    execute(branch, "UPDATE items SET price = 20 WHERE id = '3'")
    site.wait(1)
    assert not site.letters()
    site.time.may_step = lambda task: True
    site.answer("branch")
    site.until(lambda: not site.status())
    assert rows(branch) == [("2", "Lamp", 10), ("3", "Desk", 20), ("4", "Bench", 10)]
    assert (site.record("3")["price"], site.letters()) == (20, [])


@pytest.mark.parametrize("is_in_the_way", [False, True])
def test_an_edited_row_that_has_yet_to_get_its_new_key_is_not_taken_for_a_new_one(site, is_in_the_way):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)" + ", ('2', 'Desk', 10)" * is_in_the_way)
    site.start(flow("erp", "in") + flow("branch"), nodes="ab")
    site.time.may_step = lambda task: not task.name.startswith("out/")
    execute(erp, "DELETE FROM items WHERE id = '2'")
    execute(erp, "UPDATE items SET id = '2' WHERE id = '1'")
    site.wait(1)
    site.kill("a")
    execute(branch, "UPDATE items SET price = 20 WHERE id = '1'")
    branch.lose_log()
    site.time.may_step = lambda task: True
    assert site.question()["held"] == {"items": 1}  # under its new key, to which its row is yet to move
    assert (site.record("1"), site.record("2")["name"]) == (None, "Lamp")
    site.answer("hub")
    site.until(lambda: rows(branch) == rows(erp))
    assert site.conflicts() == site.letters() == []


def test_an_edit_in_a_lost_log_does_not_bring_a_deleted_record_back(site):
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 10)")
    site.start(flow("erp", "in") + flow("branch"), nodes="ab")
    site.time.may_step = lambda task: not task.name.startswith("out/")
    execute(erp, "DELETE FROM items")
    site.wait(1)
    site.kill("a")
    execute(branch, "UPDATE items SET price = 20")
    branch.lose_log()
    site.time.may_step = lambda task: True
    assert site.question()["held"] == {"items": 1}
    assert site.record("1") is None
    site.answer("hub")
    site.until(lambda: not rows(branch))
