"""A change of key that touches a held row waits for the answer, and is then carried out in place."""

import pytest

from crdtsync import errors
from crdtsync.hub.operations import actions
from crdtsync.hub.recovery import held_rows
from crdtsync.hub.stages.edits.key_changes import KeyChanges
from tests.hub.losses.site import execute, flow, rows
from tests.lengths import first_few

SCHEMA = """
CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT, note TEXT);
CREATE TABLE parts (id TEXT PRIMARY KEY, item TEXT REFERENCES items ON DELETE CASCADE ON UPDATE CASCADE, note TEXT);
"""
ENTITIES = '[entities.items]\nfields = { name = "lww" }\n[entities.parts]\nfields = { item = "lww" }\n'


class Held:
    """A hub has lost its last state and holds the desk.  Only the branch has notes, which the hub does not sync."""

    def __init__(self, site, kind):
        self._site, self.erp, self.branch = site, site.database("erp", SCHEMA), site.database("branch", SCHEMA)
        directions = {"erp": "in" if kind == "source" else "both", "branch": "both"}
        columns = {"items": 'map = { name = "name" }', "parts": 'map = { item = "item" }'}
        self._flows = "".join(flow(*each, columns[table], table) for each in directions.items() for table in columns)
        self._written = 1 if kind == "source" else 2  # the number of columns that the ERP has to agree on
        self._nodes = "a" if kind == "restore" else "ab"
        execute(self.erp, "INSERT INTO items (id, name) VALUES ('1', 'Lamp'), ('2', 'Desk'), ('3', 'Bench')")
        execute(self.erp, "INSERT INTO parts (id, item) VALUES ('a', '1')")
        site.start(self._flows, entities=ENTITIES, nodes=self._nodes)
        execute(self.branch, "UPDATE items SET note = name")
        execute(self.branch, "UPDATE parts SET note = 'Bulb'")
        site.wait(1)
        backup = site.cluster.backup("a")
        execute(self.erp, "INSERT INTO parts (id, item) VALUES ('b', '3')")  # its delivery shows the hub a restore
        site.wait(3)
        site.kill("a")
        execute(self.branch, "UPDATE items SET name = 'Table' WHERE id = '2'")
        if kind == "restore":
            site.cluster.restore("a", backup)
            site.start(self._flows, entities=ENTITIES)
        else:
            self.branch.lose_log()
        assert site.question()["held"] == {"items": 1}
        site.wait(2)

    def run(self, *statements):
        """Nothing of that reaches the branch's items before the answer."""
        before = rows(self.branch)
        for statement in statements:
            execute(self.erp, statement)
        self._site.wait(40)
        assert rows(self.branch) == before

    def ends_with(self, items, parts):
        self._site.until(lambda: rows(self.branch) == items and not self._complaints(), 60)
        self._site.wait(10)
        assert rows(self.branch) == items
        assert [row[: self._written] for row in rows(self.erp)] == [row[: self._written] for row in items]
        assert rows(self.branch, "parts") == [("a", parts[0], "Bulb"), ("b", parts[1], None)]
        assert self._site.letters() == []

    def _complaints(self):
        return [each for each in self._site.status() if "has been silent" not in each]

    def restart(self):
        self._site.start(self._flows, entities=ENTITIES, nodes=self._nodes[-1])


@pytest.fixture(params=first_few(["restore", "takeover", "source"]))
def held(request, site):
    return Held(site, request.param)


def move(key, to):
    return f"UPDATE items SET id = '{to}' WHERE id = '{key}'"


DELETE_DESK = "DELETE FROM items WHERE id = '2'"


@pytest.mark.parametrize("is_single", first_few([False, True]))
def test_a_row_that_takes_a_held_key_keeps_its_own_columns_and_its_children(site, held, is_single):
    held.run(DELETE_DESK, move(1, 2))
    conflict = next(held_rows.conflicts(site.store)) if is_single else site.question()
    actions.resolve(site.store, conflict["id"], side="merge", by="test", reason="Checked.")
    held.ends_with([("2", "Lamp", "Lamp"), ("3", "Bench", "Bench")], "23")


def test_a_held_row_gets_its_new_key_after_the_answer(site, held):
    held.run(move(2, 4))
    site.answer("branch")
    held.ends_with([("1", "Lamp", "Lamp"), ("3", "Bench", "Bench"), ("4", "Table", "Desk")], "13")


@pytest.mark.long
def test_the_rows_behind_it_wait_too(site, held):
    held.run(move(2, 4), move(1, 2), move(3, 1), "INSERT INTO items (id, name) VALUES ('3', 'Shelf')")
    site.answer("branch")
    items = [("1", "Bench", "Bench"), ("2", "Lamp", "Lamp"), ("3", "Shelf", None), ("4", "Table", "Desk")]
    held.ends_with(items, "21")


@pytest.mark.long
def test_a_swap_with_a_held_row_outlasts_a_restart(site, held):
    held.run(move(2, 4), move(1, 2), move(4, 1))
    held.restart()
    site.answer("branch")
    held.ends_with([("1", "Table", "Desk"), ("2", "Lamp", "Lamp"), ("3", "Bench", "Bench")], "23")


@pytest.mark.long
def test_a_row_that_moves_on_to_a_free_key_needs_no_answer(site, held):
    held.run(DELETE_DESK, move(1, 2))
    execute(held.erp, move(2, 4))
    site.until(lambda: ("4", "Lamp", "Lamp") in rows(held.branch))
    site.answer("merge")
    held.ends_with([("3", "Bench", "Bench"), ("4", "Lamp", "Lamp")], "43")


def start_with_deferred_keys(site, items):
    schema = "CREATE TABLE items (id TEXT NOT NULL, name TEXT, note TEXT); CREATE UNIQUE INDEX ids ON items (id)"
    erp, branch = site.database("erp", schema), site.database("branch", schema)
    erp.deferred_keys = {"items"}
    execute(erp, f"INSERT INTO items (id, name) VALUES {items}")
    columns = 'map = { name = "name" }'
    site.start(flow("erp", "in", columns) + flow("branch", "both", columns), nodes="ab")
    execute(branch, "UPDATE items SET note = name")
    return erp, branch


def hold_lamp(site, branch):
    site.kill("a")
    execute(branch, "UPDATE items SET name = 'Torch' WHERE name = 'Lamp'")
    branch.lose_log()
    assert site.question()["held"] == {"items": 1}


def test_a_parked_record_that_waits_for_a_held_key_keeps_its_edits(site):
    erp, branch = start_with_deferred_keys(site, "('1', 'Lamp'), ('2', 'Desk'), ('3', 'Bench')")
    hold_lamp(site, branch)
    with erp.transaction() as transaction:
        transaction.update("items", {"name": "Bench"}, {"id": "2"})
        transaction.update("items", {"name": "Desk"}, {"id": "1", "name": "Table"})
        transaction.update("items", {"name": "Lamp"}, {"id": "4"})
    site.wait(3)
    site.answer("branch")
    site.until(lambda: rows(branch) == [("1", "Table", "Desk"), ("2", "Bench", "Bench"), ("4", "Torch", "Lamp")])


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("is_held", [False, True])
def test_a_row_that_has_shared_a_key_for_a_moment_gets_a_record_of_its_own(site, monkeypatch, is_held, fails):
    """The page `fails` between the commit of its earlier events and that of the change of key."""
    erp, branch = start_with_deferred_keys(site, "('1', 'Lamp')")
    if is_held:
        hold_lamp(site, branch)
    failures, note = [errors.DiskFull("The disk is full.")] * fails, KeyChanges._note_new_location

    def fail_once(*arguments):
        if failures:
            raise failures.pop()
        return note(*arguments)

    monkeypatch.setattr(KeyChanges, "_note_new_location", fail_once)
    with erp.transaction() as transaction:
        transaction.insert("items", {"id": "1", "name": "Desk"})
        transaction.update("items", {"name": "Lamp"}, {"id": "2"})
    site.wait(3)
    if is_held:
        site.answer("branch")
    site.until(lambda: rows(branch) == [("1", "Desk", None), ("2", "Torch" if is_held else "Lamp", "Lamp")])
    assert site.conflicts() == site.letters() == failures == []


CHAIN, SWAP = (move(2, 3), move(1, 2)), (move(1, 9), move(2, 1), move(9, 2))
FLOWS = "".join(flow(*each, 'map = { name = "name", price = "price" }') for each in [("erp", "in"), ("branch", "both")])


def start_with_notes(site, nodes, constraint, second):
    schema = f"""
    CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT {constraint}, price INTEGER, note TEXT);
    CREATE TABLE parts (name TEXT, item TEXT REFERENCES items ON DELETE CASCADE ON UPDATE CASCADE);
    """
    erp, branch = site.database("erp", schema), site.database("branch", schema)
    execute(erp, f"INSERT INTO items (id, name, price) VALUES ('1', 'Lamp', 10), ('2', '{second}', 10)")
    site.start(FLOWS, nodes=nodes)
    execute(branch, "UPDATE items SET note = iif(id = '1', 'Lamp', 'Desk')")
    execute(branch, "INSERT INTO parts SELECT note, id FROM items")
    site.wait(1)
    return erp, branch


def lose_state(site, unlogged, moves=CHAIN, constraint="", *, kind="takeover", is_delivered=False, second="Desk"):
    """Return the two databases.  The hub knows the ERP's `moves`, and the branch has lost the log of `unlogged`."""
    erp, branch = start_with_notes(site, "ab" if kind == "takeover" else "a", constraint, second)
    site.time.may_step = lambda task: not task.name.startswith("out/")
    for statement in moves:
        execute(erp, statement)
    site.wait(1)
    if kind == "restore":
        backup = site.cluster.backup("a")
        site.time.may_step = lambda task: is_delivered or not task.name.startswith("out/")
        for amount in 1, -1:  # the ERP's log shows the hub a restore once it has read these
            execute(erp, f"UPDATE items SET price = price + {amount}")
            site.wait(10)
    site.kill("a")
    for statement in unlogged:
        execute(branch, statement)
    branch.lose_log()
    site.time.may_step = lambda task: True
    if kind == "restore":
        site.cluster.restore("a", backup)
        site.start(FLOWS)
    return erp, branch


def ends_with(site, branch, items):
    """Each row that has a note has kept its part."""
    site.until(lambda: rows(branch) == items)
    site.wait(10)
    assert rows(branch) == items
    assert rows(branch, "parts") == sorted((note, key) for key, *_, note in items if note)
    assert site.conflicts() == site.letters() == []


@pytest.mark.parametrize("key", "12")
@pytest.mark.parametrize("statement", ["UPDATE items SET price = 20", "DELETE FROM items"])
def test_a_dropped_move_leaves_each_key_with_one_record(site, statement, key):
    """A record is expected under its new key again, so the moves before and behind its own have to go too."""
    taken = "INSERT INTO items (id, name) VALUES ('3', 'Rug')"  # so the moves may have been made
    erp, branch = lose_state(site, [taken, f"{statement} WHERE id = '{key}'"])
    site.answer("hub")
    site.until(lambda: [row[:3] for row in rows(branch)] == [row[:3] for row in rows(erp)])
    assert site.conflicts() == site.letters() == []


@pytest.mark.parametrize("kind", first_few(["takeover", "restore"]))
@pytest.mark.parametrize("side", first_few(["branch", "hub", "erp", "merge"]))
@pytest.mark.parametrize("keys", ["1", "2", "12"])
def test_edited_rows_are_moved_if_the_free_key_shows_that_no_move_was_made(site, keys, side, kind):
    _, branch = lose_state(site, [f"UPDATE items SET price = 20 WHERE instr('{keys}', id)"], kind=kind)
    assert site.question()["held"] == {"items": len(keys)}
    site.answer(side)
    lamp, desk = (20 if key in keys and side in ("branch", "merge") else 10 for key in "12")
    ends_with(site, branch, [("2", "Lamp", lamp, "Lamp"), ("3", "Desk", desk, "Desk")])


def test_an_edited_row_is_swapped_with_one_that_is_unchanged(site):
    _, branch = lose_state(site, ["UPDATE items SET price = 20 WHERE id = '1'"], SWAP)
    site.answer("branch")
    ends_with(site, branch, [("1", "Desk", 10, "Desk"), ("2", "Lamp", 20, "Lamp")])


def test_an_edited_row_replaces_the_unchanged_row_of_a_deleted_record(site):
    _, branch = lose_state(site, ["UPDATE items SET price = 20 WHERE id = '1'"], (DELETE_DESK, move(1, 2)))
    site.answer("merge")
    ends_with(site, branch, [("2", "Lamp", 20, "Lamp")])


def test_edited_rows_that_have_kept_their_unique_texts_are_swapped(site):
    _, branch = lose_state(site, ["UPDATE items SET price = 20"], SWAP, "UNIQUE")
    site.answer("hub")
    ends_with(site, branch, [("1", "Desk", 10, "Desk"), ("2", "Lamp", 10, "Lamp")])


@pytest.mark.parametrize("side", ["branch", "hub"])
@pytest.mark.parametrize("key", "12")
def test_a_deleted_row_takes_no_other_move_along(site, key, side):
    _, branch = lose_state(site, [f"DELETE FROM items WHERE id = '{key}'"])
    site.answer(side)
    lamp, desk = ("2", "Lamp", 10, "Lamp"), ("3", "Desk", 10, "Desk")
    deleted, kept = (lamp, desk) if key == "1" else (desk, lamp)
    ends_with(site, branch, sorted([kept, (*deleted[:3], None)]) if side == "hub" else [kept])


SHELF = "INSERT INTO items (id, name, price) VALUES ('1', 'Shelf', 10)"


@pytest.mark.parametrize(
    ("moves", "items"),
    [
        (SWAP, [("1", "Desk", 10, "Desk"), ("2", "Lamp", 10, "Lamp")]),
        ((*CHAIN, SHELF), [("1", "Shelf", 10, None), ("2", "Lamp", 10, "Lamp"), ("3", "Desk", 10, "Desk")]),
        ((DELETE_DESK, move(1, 2), SHELF), [("1", "Shelf", 10, None), ("2", "Lamp", 10, "Lamp")]),
    ],
)
def test_moves_that_a_restored_hub_has_forgotten_are_not_made_again(site, moves, items):
    _, branch = lose_state(site, ["UPDATE items SET price = 20"], moves, kind="restore", is_delivered=True)
    site.answer("hub")
    ends_with(site, branch, items)


def test_a_row_that_has_replaced_an_equal_one_is_not_removed_in_its_place(site):
    _, branch = lose_state(site, [], (DELETE_DESK, move(1, 2), SHELF), kind="restore", is_delivered=True, second="Lamp")
    site.wait(20)
    assert rows(branch) == [("1", "Shelf", 10, None), ("2", "Lamp", 10, "Lamp")]


def test_a_forgotten_move_is_not_made_again_although_the_free_key_is_empty_again(site):
    _, branch = lose_state(site, ["DELETE FROM items WHERE id = '3'"], kind="restore", is_delivered=True)
    site.answer("hub")
    ends_with(site, branch, [("2", "Lamp", 10, "Lamp"), ("3", "Desk", 10, None)])
