"""Rows enter and leave a branch, while its application goes on."""

import pytest

from crdtsync.hub.operations import actions
from tests.hub.helpers import until
from tests.hub.subsets.chain import ANN, BOB, edit, holds, id_of, names_in, new_customer, new_line, new_sale
from tests.hub.whole_databases.sites import has

ANNS_VALUES = "SELECT points, note FROM customer WHERE name = 'ann'"
long = pytest.mark.long


@long
def test_a_customer_moves_with_her_sales_and_offline_edits_and_comes_back(chain, kinds):
    office, leeds, york = chain.open(kinds, action="ON DELETE CASCADE")
    chain.stop()
    office.run(edit("ann", "branch_id = 2, points = points + 1"))
    leeds.run(edit("ann", "points = points + 10, note = 'late'"), *new_sale("a2", "ann"))
    leeds.run("DELETE FROM line WHERE name = 'a1y'")
    states, hers = chain.states_of(leeds), "a1 a1x a2 a2x a2y ann"
    chain.start()
    holds(leeds)
    holds(york, BOB, hers)
    york.run(edit("ann", "points = points + 100, branch_id = 1"))
    holds(leeds, hers)
    holds(york, BOB)
    leeds.run(edit("ann", "points = points + 1000"))
    for each in office, leeds:
        has(each, ANNS_VALUES, [(1211, "late")])
    assert chain.is_in_step()
    holds(office, BOB, hers)
    assert states == [hers.split(), [], hers.split()]


@long
@pytest.mark.parametrize("action", ["", "ON DELETE CASCADE"])
def test_edits_just_before_the_removal_count_and_leave_no_half_sale(chain, kinds, action, caplog):
    office, leeds, york = chain.open(kinds, action=action)
    late = edit("ann", "points = points + 5, note = 'last'"), new_line("a1z", "a1")
    states = chain.states_of(leeds, before_removal=lambda: leeds.run(*late))
    office.run(edit("ann", "branch_id = 2"))
    holds(york, ANN, BOB, "a1z")
    holds(leeds)
    chain.states_of(york, before_removal=lambda: york.run(edit("ann", "points = points + 7")))
    office.run(edit("ann", "branch_id = 1"))
    for each in office, leeds:
        has(each, ANNS_VALUES, [(112, "last")])
    assert chain.is_in_step()
    assert list(map(len, states)) == [4, 0, 5] and "dead letter" not in caplog.text


def test_a_row_that_is_entered_outside_the_subset_leaves_although_nothing_else_happens(chain):
    office, leeds, _ = chain.open()
    leeds.run(new_customer("cy", 2))
    until(lambda: "cy" in names_in(office) and "cy" not in names_in(leeds), 3)  # verification would find it later


@long
@pytest.mark.parametrize("is_seen", [False, True])
def test_a_row_that_loses_its_parent_elsewhere_does_not_return_to_the_branch_that_has_entered_it(chain, is_seen):
    office, leeds, york = chain.open()
    leeds.run(*new_sale("s", "ann"))
    holds(office, ANN, BOB, "s sx sy")
    move = f"UPDATE sale SET customer_id = {id_of('customer', 'bob')}, name = 'bobs' WHERE name = 's'"
    if is_seen:
        office.run(move)
        holds(york, BOB, "bobs sx sy")
        holds(leeds, ANN)
    chain.stop()
    office.run(move, "UPDATE sale SET customer_id = NULL WHERE name = 'bobs'")
    chain.start()
    holds(york, BOB)
    holds(leeds, ANN)
    assert chain.is_in_step() and names_in(leeds) == sorted(ANN.split())


@long
@pytest.mark.parametrize("branch", [1, 2])
def test_a_row_whose_parent_is_deleted_stays_only_if_that_has_not_moved_before(chain, branch):
    office, leeds, _ = chain.open(action="ON DELETE SET NULL")
    leeds.run(*new_sale("s", "ann"))
    holds(office, ANN, BOB, "s sx sy")
    chain.stop()
    office.run(edit("ann", f"branch_id = {branch}"), "UPDATE sale SET name = 'new' WHERE name = 's'")
    office.run("DELETE FROM customer WHERE name = 'ann'")
    chain.start()
    holds(leeds, "new sx sy" if branch == 1 else "")


@long
@pytest.mark.parametrize("branch", [1, 2])
def test_a_row_whose_parent_is_erased_stays_only_if_that_has_not_moved_before(chain, branch):
    office, leeds, _ = chain.open(action="ON DELETE SET NULL")
    leeds.run(*new_sale("s", "ann"))
    holds(office, ANN, BOB, "s sx sy")
    ((key,),) = office.rows("SELECT id FROM customer WHERE name = 'ann'")
    office.run(edit("ann", f"branch_id = {branch}"), "UPDATE sale SET name = 'new' WHERE name = 's'")
    actions.forget(chain.store, "customer", str(key), wait=0)
    holds(leeds, "new sx sy" if branch == 1 else "")


@long
def test_a_row_whose_removal_is_refused_still_leaves_after_a_restart_without_its_moved_parent(chain):
    office, leeds, _ = chain.open(action="ON DELETE SET NULL")
    leeds.run("CREATE TABLE voucher (sale_id int REFERENCES sale (id))")
    leeds.run("INSERT INTO sale (name, customer_id) SELECT 's', id FROM customer")
    leeds.run("INSERT INTO voucher SELECT id FROM sale WHERE name = 's'")
    holds(office, ANN, BOB, "s")
    chain.stop()
    office.run(edit("ann", "branch_id = 2"), "UPDATE sale SET name = 'new' WHERE name = 's'")
    office.run("DELETE FROM customer WHERE name = 'ann'")
    chain.start()
    until(lambda: len(chain.letters()) == 2, 60)
    chain.stop()
    leeds.run("DELETE FROM voucher")
    chain.start()
    holds(leeds)


@long
def test_a_row_brings_its_parent_without_the_other_children_for_as_long_as_it_needs_it(chain, kinds):
    office, leeds, york = chain.open(kinds)
    office.run(f"INSERT INTO visit (name, branch_id, customer_id) VALUES ('v', 1, {id_of('customer', 'bob')})")
    holds(leeds, ANN, "v bob")
    leeds.run(*new_sale("b2", "bob"), new_customer("cy", 2), *new_sale("w", "nobody"))
    holds(york, BOB, "b2 b2x b2y cy")
    holds(leeds, ANN, "v bob w wx wy")
    leeds.run("DELETE FROM visit")
    holds(leeds, ANN, "w wx wy")
    assert chain.is_in_step()
    holds(office, ANN, BOB, "b2 b2x b2y cy w wx wy")


@long
def test_a_one_way_branch_gets_and_loses_whole_sales(chain, kinds):
    office, leeds, york = chain.open(kinds, two_way=False)
    states = chain.states_of(leeds)
    office.run("UPDATE customer SET branch_id = 3 - branch_id")
    holds(leeds, BOB)
    holds(york, ANN)
    assert chain.is_in_step()
    assert states == [sorted(ANN.split()), sorted(BOB.split())]


@long
@pytest.mark.parametrize("action", ["", "ON DELETE SET NULL"])
def test_rows_that_refer_to_each_other_leave_together_and_keep_their_references(chain, kinds, action):
    column = f"ALTER TABLE customer ADD last_sale int REFERENCES sale (id) {action}"
    office, leeds, york = chain.open(kinds, column, edit("ann", f"last_sale = {id_of('sale', 'a1')}"))
    office.run(edit("ann", "branch_id = 2"))
    holds(leeds)
    assert chain.is_in_step()
    for each in office, york:
        has(each, "SELECT sale.name FROM customer JOIN sale ON last_sale = sale.id", [("a1",)])


@long
def test_a_cascade_within_a_table_deletes_nothing_elsewhere(chain, kinds):
    column = "ALTER TABLE line ADD part_of int REFERENCES line (id) ON DELETE CASCADE"
    parts = "UPDATE line SET part_of = 1 WHERE id = 2", "UPDATE line SET part_of = 4 WHERE id = 3"
    office, leeds, york = chain.open(kinds, column, *parts)
    office.run("UPDATE customer SET branch_id = 3 - branch_id")
    holds(leeds, BOB)
    holds(york, ANN)
    assert chain.is_in_step()
    holds(office, ANN, BOB)


@long
def test_a_removal_spares_the_rows_of_a_table_that_only_the_branch_has(chain):
    office, leeds, _ = chain.open()
    leeds.run("CREATE TABLE memo (id int PRIMARY KEY, customer_id int REFERENCES customer (id) ON DELETE CASCADE)")
    leeds.run(f"INSERT INTO memo VALUES (1, {id_of('customer', 'ann')})")
    office.run(edit("ann", "branch_id = 2"))
    until(lambda: "rows of memo" in "".join(chain.letters()), 60)
    assert leeds.run("SELECT id FROM memo") == [(1,)]
    leeds.run("DELETE FROM customer")
    assert chain.is_in_step()
    holds(office, ANN, BOB)


@long
def test_the_brake_ignores_removals_and_measures_deletions_by_the_rows_of_the_branch(chain):
    office, leeds, york = chain.open()
    count = "SELECT count(*) FROM customer"
    office.run("BEGIN", *(new_customer(f"c{n:04}", 1) for n in range(1200)), "COMMIT")
    has(leeds, count, [(1201,)])
    office.run("UPDATE customer SET branch_id = 3 WHERE name >= 'c0500'")
    has(leeds, count, [(501,)])
    leeds.run("DELETE FROM customer WHERE name >= 'c0390'")
    has(office, count, [(1092,)])
    assert chain.is_in_step()
    leeds.run("DELETE FROM customer WHERE name >= 'c0050'")
    chain.await_status(lambda found: found["open_conflicts"])
    assert office.run(count) == [(1092,)] and york.run(count) == [(1,)]


CARDS = (
    "CREATE TABLE card (name varchar(9) PRIMARY KEY, code int UNIQUE, branch_id int REFERENCES branch (id))",
    """CREATE TABLE stamp (card varchar(9) REFERENCES card (name) ON UPDATE CASCADE, day int, name varchar(9),
        PRIMARY KEY (card, day))""",
    """CREATE TABLE prize (name varchar(9) PRIMARY KEY, card varchar(9), day int,
        FOREIGN KEY (card, day) REFERENCES stamp (card, day) ON UPDATE CASCADE)""",
    "CREATE TABLE scan (name varchar(9), code int REFERENCES card (code))",
)


@long
def test_children_follow_any_kind_of_key_also_when_it_changes(chain):
    (office, leeds, york), tables = chain.open(["sqlite"] * 3, *CARDS), ["card", "stamp", "prize", "scan"]
    leeds.run("INSERT INTO card VALUES ('c', 7, 1)", "INSERT INTO stamp VALUES ('c', 1, 's')")
    leeds.run("INSERT INTO prize VALUES ('p', 'c', 1)", "INSERT INTO scan VALUES ('x', 7), ('x', 7)")
    holds(office, "c s p x x", tables=tables)
    for name, branch in ("d", 1), ("e", 2), ("c", 1):
        office.run(f"UPDATE card SET name = '{name}', branch_id = {branch}")
        for number, each in enumerate([leeds, york], 1):
            holds(each, f"{name} s p x x" * (number == branch), tables=tables)
    assert chain.is_in_step()
    holds(office, "c s p x x", tables=tables)


@long
@pytest.mark.parametrize("second", [1, 2])
def test_a_new_row_does_not_overwrite_one_with_its_key_that_the_branch_cannot_see(chain, second):
    office, leeds, _ = databases = chain.open(["sqlite"] * 3, *CARDS)
    leeds.run("INSERT INTO card VALUES ('c', 7, 3)")
    has(leeds, "SELECT * FROM card", [])
    chain.await_rest()
    databases[second].run(f"INSERT INTO card VALUES ('c', 8, {second})")
    until(lambda: chain.letters() or chain.questions())
    chain.await_rest()
    assert databases[second].run("SELECT code FROM card") == [(8,)]
    databases[second].run("UPDATE card SET name = 'd'")
    has(office, "SELECT * FROM card ORDER BY name", [("c", 7, 3), ("d", 8, second)])


@long
def test_a_removed_row_that_somebody_puts_back_does_not_double_its_counter(chain):
    office, leeds, _ = chain.prepare(["sqlite"] * 3, CARDS[0], "INSERT INTO card VALUES ('c', 7, 1)")
    chain.replace("[entities.card]\n", '[entities.card]\nfields.code = { merge = "sum", start = "shared" }\n')
    chain.replace("[entities.card]\n", '[entities.card]\nkey_clash = "merge"\n')
    chain.start()
    has(leeds, "SELECT code FROM card", [(7,)])
    chain.await_rest()
    office.run("UPDATE card SET branch_id = 3")
    has(leeds, "SELECT code FROM card", [])
    leeds.run("INSERT INTO card VALUES ('c', 7, 1)", "UPDATE card SET code = code + 1")
    has(office, "SELECT * FROM card", [("c", 8, 1)])
