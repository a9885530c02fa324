"""Migrations, a changed condition, and what `hub check` and `hub plan` say."""

import pytest

from crdtsync.hub.stages.outbound.first_copy import FirstCopy
from tests.cli.running import call
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.subsets.chain import ANN, BOB, edit, holds, id_of, new_customer
from tests.hub.whole_databases.databases import status_of
from tests.hub.whole_databases.sites import has, numbered

long = pytest.mark.long


def output_of(command, chain):
    done = call("hub", command, str(chain.file))
    return done.code, " ".join((done.out + done.err).split())


def test_the_plan_shows_what_each_branch_gets(chain):
    chain.prepare()
    code, text = output_of("plan", chain)
    assert code == 0 and "These tables go whole: branch, product." in text
    assert "1 of 2 rows of customer: those with branch_id = 1, and those needed by visit." in text
    assert "2 of 4 rows of line: those that follow sale." in text


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("branch_id = 1", "branch = 1", "No table has the condition's columns: branch."),
        ("branch_id = 1", "branch_id == `1`", "Compare columns with constants"),
        ("[systems.office]\n", '[systems.office]\nsubset = "branch_id = 0"\n', "the only systems that have them"),
    ],
)
def test_check_and_plan_refuse_a_mistaken_subset(chain, old, new, words):
    chain.prepare()
    chain.replace(old, new)
    for code, text in output_of("check", chain), output_of("plan", chain):
        assert code != 0 and words in text


def test_a_two_way_where_keeps_its_meaning_and_check_says_what_that_is(chain):
    _, leeds, _ = chain.prepare()
    chain.replace('subset = "branch_id = 1"', "")
    chain.replace('system = "leeds"\n', 'system = "leeds"\nwhere = "branch_id != `2`"\n')
    code, text = output_of("check", chain)
    assert code == 0 and text.count("`where` filters only one way") == 1
    chain.start()
    holds(leeds, ANN, BOB)


@long
def test_the_condition_follows_a_renamed_column_and_applies_to_new_tables(chain, kinds):
    office, leeds, york = chain.open(kinds)
    states = chain.states_of(leeds)
    office.run("ALTER TABLE customer RENAME COLUMN branch_id TO site")
    has(leeds, "SELECT site FROM customer", [(1,)])
    reference = "sale_id int, FOREIGN KEY (sale_id) REFERENCES sale (id)"
    office.run(
        f"CREATE TABLE refund ({numbered(office)}, name varchar(9), {reference})",
        f"INSERT INTO refund (name, sale_id) VALUES ('ra', {id_of('sale', 'a1')}), ('rb', {id_of('sale', 'b1')})",
        "CREATE TABLE till (name varchar(9) PRIMARY KEY, site int)",
        "INSERT INTO till VALUES ('t1', 1), ('t2', 2)",
    )
    holds(leeds, "ra t1", tables=["refund", "till"])
    assert states == [sorted(ANN.split())]
    office.run(edit("ann", "site = 2"))
    holds(york, "ra rb t2", tables=["refund", "till"])
    holds(leeds)
    assert chain.is_in_step()


@long
def test_a_row_leaves_with_its_parent_during_the_first_copy_of_its_table(chain, monkeypatch):
    office, leeds, _ = chain.open()
    states = chain.states_of(leeds)
    with monkeypatch.context() as patch:
        patch.setattr(FirstCopy, "note", lambda *_: None)  # as while another branch's new table is unread
        office.run(
            f"CREATE TABLE refund ({numbered(office)}, name varchar(9), sale_id int REFERENCES sale (id))",
            f"INSERT INTO refund (name, sale_id) VALUES ('ra', {id_of('sale', 'a1')})",
        )
        holds(leeds, "ra", tables=["refund"])
        office.run(edit("ann", "branch_id = 2"))
        holds(leeds, tables=["customer", "refund"])
    assert chain.is_in_step() and states == [sorted(ANN.split()), []]


@long
@pytest.mark.parametrize("is_stopped", [False, True])
def test_edits_take_many_rows_out_unasked_while_the_first_copy_is_repeated(chain, monkeypatch, is_stopped):
    many, note = [f"v{number}" for number in range(20)], FirstCopy.note
    visits = (f"INSERT INTO visit (name, branch_id) VALUES ('{name}', 1)" for name in many)
    office, leeds, _ = chain.open(["sqlite"] * 3, *visits, also=many)
    with monkeypatch.context() as patch:
        patch.setattr(FirstCopy, "note", lambda copy, until: copy._route.flow.entity == "visit" or note(copy, until))
        chain.replace("branch_id = 1", "branch_id in (1, 3)")
        chain.start()
        clock.sleep(3)
        if is_stopped:
            chain.stop()
        office.run("UPDATE visit SET branch_id = 2")
        if is_stopped:
            chain.start()
        holds(leeds, ANN)
    assert chain.is_in_step() and not chain.questions()


@long
def test_it_asks_before_it_removes_many_rows_that_a_backfill_has_found_outside_the_subset(chain):
    office, leeds, _ = chain.open(two_way=False)
    many = [f"c{number}" for number in range(20)]
    chain.stop()
    leeds.run(*(f"INSERT INTO customer VALUES ({id}, '{name}', 3, 0, '')" for id, name in enumerate(many, 100)))
    chain.replace('direction = "out"', 'direction = "both"')
    chain.replace('direction = "in"', 'direction = "both"')
    chain.start()
    holds(office, ANN, BOB, *many)
    until(chain.questions, 60)
    holds(leeds, ANN, *many)


@long
def test_a_new_column_divides_its_table_only_once_it_is_filled(chain):
    tills = "CREATE TABLE till (name varchar(9) PRIMARY KEY, cash int)", "INSERT INTO till VALUES ('t1', 0), ('t2', 0)"
    office, leeds, _ = chain.open(
        ["sqlite"] * 3, *tills, "ALTER TABLE product ADD till varchar(9) REFERENCES till (name)"
    )
    office.run(
        "ALTER TABLE till ADD branch_id int REFERENCES branch (id)", "UPDATE till SET branch_id = 2 WHERE name = 't2'"
    )
    office.run("ALTER TABLE till ADD opened_by int REFERENCES customer (id)")
    office.run(f"UPDATE till SET opened_by = {id_of('customer', 'bob')} WHERE name = 't2'")
    holds(leeds, ANN, "bob")
    assert chain.is_in_step()
    holds(leeds, "t1 t2", tables=["till"])
    assert "branch_id of till does not count" in " ".join(status_of(chain.running)["notes"])
    office.run("UPDATE till SET branch_id = 1 WHERE name = 't1'")
    holds(leeds, "t1", tables=["till"])
    office.run("INSERT INTO product (name, stock) VALUES ('milk', 1)")  # it has no till, and still goes everywhere
    holds(leeds, ANN, "milk")
    assert chain.is_in_step()


@long
def test_a_dropped_column_neither_empties_a_branch_nor_sends_it_everything(chain):
    office, leeds, _ = chain.open()
    office.run("ALTER TABLE customer DROP COLUMN branch_id", edit("ann", "note = 'x'"))
    chain.await_status(lambda found: "customer has lost the column" in " ".join(found["warnings"]))
    clock.sleep(5)
    holds(leeds, ANN)
    chain.replace('subset = "branch_id', '# subset = "branch_id')
    chain.start()
    holds(leeds, ANN, BOB)


@long
def test_a_changed_condition_adds_rows_at_once_and_asks_before_it_removes_many(chain):
    office, leeds, _ = chain.open()
    many = [f"c{number}" for number in range(20)]
    leeds.run(edit("ann", "points = points + 1"), *(new_customer(name, 1) for name in many))
    chain.replace("branch_id = 1", "branch_id in (1, 2)")
    chain.start()
    holds(leeds, ANN, BOB, *many)
    chain.await_rest()
    chain.replace("branch_id in (1, 2)", "branch_id in (2)")
    chain.start()
    until(chain.questions, 60)
    clock.sleep(5)
    holds(leeds, ANN, BOB, *many)
    (question,) = chain.questions()
    chain.answer(question, side="hub")
    holds(leeds, BOB)
    assert chain.is_in_step()
    chain.replace('subset = "branch_id in (2)"', "")
    chain.start()
    for each in office, leeds:
        holds(each, ANN, BOB, *many)
        has(each, "SELECT points FROM customer WHERE name = 'ann'", [(101,)])


@long
def test_the_first_copy_counts_only_the_rows_of_the_subset(chain, caplog):
    caplog.set_level("INFO", "crdtsync.hub")
    chain.open()
    until(lambda: "all 8 rows written to leeds" in caplog.text)


@long
def test_a_database_with_all_rows_can_be_given_a_subset(chain):
    office, leeds, _ = chain.prepare()
    chain.replace('subset = "branch_id = 1"', '# subset = "branch_id = 1"')
    chain.start()
    holds(leeds, ANN, BOB)
    chain.await_rest()
    chain.stop()
    leeds.run(edit("bob", "points = points + 1"))
    chain.replace("# subset", "subset")
    states = chain.states_of(leeds)
    chain.start()
    holds(leeds, ANN)
    assert chain.is_in_step() and list(map(len, states)) == [8, 4]
    holds(office, ANN, BOB)
    has(office, "SELECT points FROM customer WHERE name = 'bob'", [(101,)])
