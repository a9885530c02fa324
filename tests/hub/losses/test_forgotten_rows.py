"""The hub meets a row that it has inserted, but has lost its note of that, or the echo."""

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.stages.outbound.missing_rows import MissingRows
from tests.hub.losses.site import execute, flow, rows

NUMBERED = "CREATE TABLE items (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, price INTEGER, colour TEXT)"
NAMED = "CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT, price INTEGER, colour TEXT)"
FLOWS = flow("erp", extra="verify_every = 0") + flow("branch", extra="verify_every = 0")
LAMP = "INSERT INTO items VALUES (1, 'Lamp', 10, 'red')"
PLAIN = "[entities.items]\n"
COUNTED = PLAIN + 'fields = { name = "lww", price = "sum", colour = "lww" }\n'


@pytest.fixture
def pair(site):
    return site.database("erp", NUMBERED), site.database("branch", NUMBERED)


def forget(site, how, databases, work, entities=PLAIN):
    """Let a hub do some work, and then start one that knows nothing of it, while the logs still have it."""
    site.start(FLOWS, entities=entities, nodes="ab" if how == "takeover" else "a")
    if how == "takeover":
        site.kill("a")
        site.until(lambda: site.hubs["b"].roles)
    else:
        backup = site.cluster.backup("a")
    site.wait(5 if how == "restore" else 0)
    slots = [dict(each.lineage.slots) for each in databases]
    work()
    site.kill("b" if how == "takeover" else "a")
    for database, earlier in zip(databases, slots, strict=True):
        database.lineage.slots |= earlier
    if how == "takeover":
        site.cluster.start("a")
    else:
        site.cluster.restore("a", backup)


def start_with_late(site, database):
    """The other database is read first."""
    database.go_down()
    site.start(FLOWS)
    site.wait(4)
    database.come_up()


@pytest.mark.long
@pytest.mark.parametrize("late", ["erp", "branch"])
@pytest.mark.parametrize("how", ["unnoticed restore", "restore", "takeover"])
def test_the_echo_of_a_forgotten_insert_is_no_second_creation(site, pair, how, late):
    erp, branch = pair

    def copy():
        execute(erp, LAMP)
        execute(erp, "UPDATE items SET price = 11")
        site.until(lambda: rows(branch) == rows(erp))

    forget(site, how, pair, copy)
    execute(erp, "UPDATE items SET name = 'Light'")
    start_with_late(site, site.network[late])
    if how != "takeover":
        site.answer("erp")
    site.until(lambda: rows(erp) == rows(branch) == [(1, "Light", 11, "red")])
    assert not site.conflicts()


@pytest.mark.long
@pytest.mark.parametrize("late", ["erp", "branch"])
@pytest.mark.parametrize("price", [12, None])
def test_a_restored_hub_asks_about_a_new_row_that_differs_if_no_log_has_its_creation(site, price, late):
    erp, branch = site.database("erp", NAMED), site.database("branch", NAMED)

    def copy():
        execute(erp, LAMP)
        site.until(lambda: rows(branch))
        site.wait(3)

    forget(site, "restore", [], copy)
    execute(erp, f"UPDATE items SET price = {price or 'NULL'}")
    start_with_late(site, site.network[late])
    site.wait(20)
    assert site.question()["held"] == {"items": 1}
    assert (rows(erp), rows(branch)) == ([("1", "Lamp", price, "red")], [("1", "Lamp", 10, "red")])


@pytest.mark.long
@pytest.mark.parametrize("price", ["10", "NULL"])
def test_two_databases_that_show_a_restored_hub_an_old_value_do_not_outvote_an_edit(site, price):
    erp, branch, depot = (site.database(name, NAMED) for name in ("erp", "branch", "depot"))
    flows = FLOWS + flow("depot", extra="verify_every = 0")
    entities = '[entities.items]\nkey_clash = "merge"\n'  # or the question is about the whole row
    site.start(flows, entities=entities)
    backup = site.cluster.backup("a")
    site.wait(5)
    execute(erp, f"INSERT INTO items VALUES ('1', 'Lamp', {price}, 'red')")
    site.wait(5)
    site.kill("a")
    site.cluster.restore("a", backup)
    for database, change in ((depot, "price = 5"), (erp, "name = 'Light'"), (branch, "name = 'Light'")):
        execute(database, f"UPDATE items SET {change}")
        site.wait(1)
    depot.go_down()
    site.start(flows, entities=entities)
    site.wait(4)
    depot.come_up()
    site.wait(30)
    assert site.question()["held"] == {"items": 1}
    assert rows(depot)[0][2] == 5


@pytest.mark.long
@pytest.mark.parametrize("how", ["takeover", "restore"])
def test_the_deletion_of_a_forgotten_copy_counts_although_it_is_read_before_the_original(site, pair, how):
    erp, branch = pair

    def copy():
        execute(erp, LAMP)
        site.until(lambda: rows(branch))

    forget(site, how, pair, copy)
    execute(branch, "DELETE FROM items")
    start_with_late(site, erp)
    if how != "takeover":
        site.answer("branch")
    site.until(lambda: rows(erp) == rows(branch) == [])


@pytest.mark.long
def test_an_update_of_a_failed_node_that_has_met_a_deleted_row_does_not_bring_it_back(site, pair, monkeypatch):
    """That node runs release 0.4.0, whose update inserts a missing row."""
    erp, branch = pair
    monkeypatch.setattr(MissingRows, "guard", lambda self, items: None)

    def update():
        site.until(lambda: rows(branch))
        usual, erp.idle_seconds = erp.idle_seconds, 5  # so that the hub writes before it reads the deletion
        site.wait(1)
        execute(erp, "DELETE FROM items")
        execute(branch, "UPDATE items SET price = 11")
        assert site.time.run_until(lambda: any(each.by == "hub" and each.after for each in erp.journal), 10)
        erp.idle_seconds = usual

    execute(erp, LAMP)
    forget(site, "takeover", pair, update)
    assert [each.before for each in erp.journal if each.by == "hub"] == [None]
    site.start(FLOWS)
    site.until(lambda: rows(erp) == rows(branch) == [])


def edit_all_but_the_name_unseen(site, erp, branch, *, ids, loss, is_answered):
    """The branch gets a row that the ERP deletes meanwhile, and edits it in a part of its log that is lost."""

    def after_the_insert(call):
        if call.server is branch and call.commits and len(rows(branch)) == 2:
            site.network.after_call = lambda call: None
            execute(erp, "DELETE FROM items WHERE id = 1")
            execute(branch, "UPDATE items SET price = 11, colour = 'blue' WHERE name = 'Lamp'")
            getattr(branch, loss)()
            branch.go_down()
            if not is_answered:
                raise Unavailable("The connection was lost.")

    execute(erp, "INSERT INTO items VALUES (2, 'Desk', 90, 'oak')")
    site.start(FLOWS, entities=f'[entities.items]\nkey = "id"\nids = "{ids}"\n')
    site.network.after_call = after_the_insert
    execute(erp, LAMP)
    site.until(lambda: branch.missed and not site.record("1"))
    branch.come_up()
    assert site.time.run_until(lambda: branch.lineage.slots, 30)  # the next edit has to precede the verification
    execute(branch, "UPDATE items SET price = 12 WHERE name = 'Lamp'")
    site.wait(10)


@pytest.mark.long
@pytest.mark.parametrize(
    ("ids", "loss", "is_answered"),
    [
        ("local", "fail_over", True),
        ("local", "lose_log", False),
        ("shared", "lose_log", True),
        ("shared", "fail_over", True),
    ],
)
def test_a_copy_is_recognised_however_much_of_it_was_edited_in_a_gap(site, pair, ids, loss, is_answered):
    edit_all_but_the_name_unseen(site, *pair, ids=ids, loss=loss, is_answered=is_answered)
    if not is_answered:
        site.answer("hub")
        site.wait(10)
    assert [[row[1] for row in rows(each)] for each in pair] == [["Desk"], ["Desk"]]
    assert not site.status()


@pytest.mark.parametrize(("side", "kept"), [("branch", [(1, "Lamp", 12, "blue")]), ("erp", [])])
def test_a_person_decides_about_a_row_that_may_be_a_new_one(site, pair, side, kept):
    """The hub's insert may have failed, and the application may have used the key."""
    erp, branch = pair
    edit_all_but_the_name_unseen(site, erp, branch, ids="shared", loss="fail_over", is_answered=False)
    assert (len(rows(erp)), len(rows(branch))) == (1, 2)
    site.answer(side)
    site.until(lambda: rows(erp) == rows(branch) == [*kept, (2, "Desk", 90, "oak")] and not site.status())


@pytest.mark.long
def test_an_update_that_shows_a_restored_hub_the_original_first_does_not_undo_the_deletion_of_its_copy(site, pair):
    erp, branch = pair

    def copy():
        execute(erp, LAMP)
        site.until(lambda: rows(branch))
        site.wait(3)

    def refuse_listings(call):
        if call.server is erp and call.method in ("scan", "read_range"):
            raise Unavailable("The table is locked.")

    forget(site, "restore", [branch], copy)
    execute(branch, "DELETE FROM items")
    site.network.before_call = refuse_listings
    site.start(FLOWS)
    execute(erp, "UPDATE items SET price = 11")
    site.wait(1)
    site.network.before_call = lambda call: None
    site.answer("branch")
    site.until(lambda: rows(erp) == rows(branch) and not site.status())
    assert rows(erp) == []


def start_with_record_from_branch(site, erp, key, entities=PLAIN):
    """Keep the ERP down until the branch's row has become a record."""
    erp.go_down()
    site.start(FLOWS, entities=entities)
    site.until(lambda: site.record(key), 90)
    erp.come_up()
    site.wait(40)


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_logged", "entities"), [(True, PLAIN), (True, COUNTED), (False, PLAIN)], ids=["echoed", "counter", "found"]
)
def test_a_change_of_key_does_not_collide_with_the_forgotten_copy_of_its_row(site, pair, is_logged, entities):
    erp, branch = pair

    def copy():
        execute(erp, LAMP)
        execute(erp, "UPDATE items SET id = 2")
        site.until(lambda: rows(branch) == rows(erp))
        execute(branch, "UPDATE items SET price = price + 1")
        site.wait(3)

    forget(site, "restore", pair if is_logged else [erp], copy, entities)
    erp.go_down()
    site.start(FLOWS, entities=entities)
    erp.come_up()
    site.wait(40)
    assert rows(erp) == rows(branch) == [(2, "Lamp", 11, "red")]
    assert not site.status()


@pytest.mark.long
@pytest.mark.parametrize("cause", ["restore", "takeover"])
def test_a_change_to_the_key_of_a_row_that_an_application_has_inserted_is_refused(site, pair, cause):
    erp, branch = pair
    execute(erp, LAMP)
    forget(site, cause, pair, lambda: site.wait(3))
    execute(branch, "INSERT INTO items VALUES (2, 'Desk', 90, 'oak')")
    execute(erp, "UPDATE items SET id = 2")
    start_with_record_from_branch(site, erp, "2")
    assert rows(erp) == rows(branch) == [(1, "Lamp", 10, "red"), (2, "Desk", 90, "oak")]
    (letter,) = site.letters()
    assert "belongs to a record of another system" in letter["reason"]


def take_over_with_record_from_branch(site, erp, branch, key):
    """Let a node copy a row while its standby is down, and fail.  The standby returns while the ERP is down."""
    site.start(FLOWS, entities=COUNTED, nodes="ab")
    site.kill("b")
    site.wait(22)  # until creations no longer wait for the standby
    execute(erp, LAMP)
    if key != 1:
        execute(erp, f"UPDATE items SET id = {key}")
    site.until(lambda: rows(branch) == rows(erp))
    site.wait(0.5)
    site.kill("a")
    erp.go_down()
    site.cluster.start("b")
    site.start(FLOWS, entities=COUNTED, nodes="b")
    site.until(lambda: site.record(key), 90)


@pytest.mark.long
@pytest.mark.parametrize("first", ["erp", "node"])
@pytest.mark.parametrize("added", [0, 1])
@pytest.mark.parametrize("key", [1, 2], ids=["same key", "changed key"])
def test_a_row_counts_once_if_a_successor_reads_its_copy_first(site, pair, key, added, first):
    """The original comes with the ERP's log or with the failed node's state, whichever returns first."""
    erp, branch = pair
    take_over_with_record_from_branch(site, erp, branch, key)
    if added:
        execute(branch, f"UPDATE items SET price = price + {added}")
        site.wait(2)
    expected = [(key, "Lamp", 10 + added, "red")]
    returns = [erp.come_up, lambda: site.cluster.start("a")]
    for bring_back in returns if first == "erp" else reversed(returns):
        bring_back()
        site.wait(25)
        assert rows(branch) == expected
    site.until(lambda: rows(erp) == expected)
    assert not site.letters()
    assert not site.conflicts()


@pytest.mark.long
def test_a_row_counts_once_if_the_failed_node_is_evicted_before_the_original_is_read(site, pair):
    """The successor settles records again after the eviction, which must not drop the mark of the copy."""
    erp, branch = pair
    take_over_with_record_from_branch(site, erp, branch, 1)
    site.cluster.node("b").evict("a", force=True)
    site.wait(15)
    execute(branch, "UPDATE items SET price = price + 1")
    site.wait(2)
    erp.come_up()
    site.wait(40)
    assert rows(erp) == rows(branch) == [(1, "Lamp", 11, "red")]
