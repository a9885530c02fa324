"""One change of the file at a time, with the writes that make it hard."""

import re
from unittest import mock

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub.config.editor import FileEditor
from crdtsync.hub.connectors.sqlite.change_table import ChangeTable
from crdtsync.hub.operations.comparison import Comparison
from crdtsync.hub.operations.verify import verify_own
from crdtsync.hub.stages.inbound.backfills import Backfills
from crdtsync.hub.stages.inbound.streams import PageReader
from crdtsync.hub.stages.outbound.one_way import OneWay
from crdtsync.hub.stages.outbound.two_way import TwoWay
from crdtsync.hub.store import state
from crdtsync.hub.store.inventory import decisions
from tests.hub.clock import clock
from tests.hub.continuity.sites import TABLES, contents, customer, delete, ids, invoice, update, visit, wait_for
from tests.hub.file_edits import with_flow_keys
from tests.hub.helpers import rows
from tests.hub.idleness import settle
from tests.hub.whole_databases.databases import status_of

pytestmark = pytest.mark.long

ADA, BO, CY = ("Ada", "Oslo"), ("Bo", "Oslo"), ("Cy", "Oslo")
ONLY_CUSTOMERS = ["customer"]


def copied(sites, kinds="sqlite sqlite", *, two_way=False, tables=TABLES):
    """Two databases after the first copy."""
    both = sites(*kinds.split())
    both.start(both.all[1], two_way=two_way, tables=tables)
    both.settle(both.all[1], tables=tables)
    return both, *both


@pytest.mark.parametrize("kinds", ["sqlite sqlite", "postgres postgres"])
def test_a_copy_becomes_two_way_while_changes_are_due_and_both_sides_insert(sites, kinds):
    both, office, branch = copied(sites, kinds=kinds)
    with both.undelivered():
        office.run(update("customer", "Ada", city="Rome"), delete("invoice", "second"), delete("visit", "once"))
        office.run(customer("Di", "Bern"), visit("twice", "Bo"))
    office.run(customer("Ed", "Riga"), invoice("third", "Di"))
    branch.run(customer("Flo", "Graz"), update("customer", "Cy", city="Nowhere"))
    before = [ids(each) for each in both]
    assert before[0]["Di"] == before[1]["Flo"]

    both.start(branch)
    both.have(
        both.all,
        customer=[("Ada", "Rome"), BO, CY, ("Di", "Bern"), ("Ed", "Riga"), ("Flo", "Graz")],
        invoice=[("first", 0, "Ada"), ("third", 0, "Di")],
        visit=[("twice", "Bo")] * 3,
    )
    both.rest()
    assert all(old.items() <= ids(each).items() for old, each in zip(before, both, strict=True))
    assert "Nowhere" in both.saved_rows()

    branch.run(update("customer", "Di", city="Linz"), delete("invoice", "first"), delete("visit", "twice"))
    wait_for(lambda: office.run("SELECT city FROM customer WHERE name = 'Di'") == [("Linz",)])
    both.have(both.all, invoice=[("third", 0, "Di")], visit=[])


@pytest.mark.parametrize("kinds", ["postgres postgres", "postgres sqlite"])
def test_rows_of_the_copy_stay_when_the_source_has_deleted_other_rows_with_their_ids(sites, kinds):
    both, office, branch = copied(sites, kinds=kinds, tables=ONLY_CUSTOMERS)
    with both.undelivered():
        office.run(customer("Di", "Bern"), delete("customer", "Cy"))
    office.run(delete("customer", "Di"), customer("Ed", "Riga"), delete("customer", "Ed"))
    branch.run(customer("Flo", "Graz"), customer("Gus", "Linz"))
    both.start(branch, tables=ONLY_CUSTOMERS)
    both.have(both.all, customer=[ADA, BO, ("Flo", "Graz"), ("Gus", "Linz")])


def test_the_old_log_of_a_copy_counts_only_from_a_second_in_which_the_hub_has_not_written(sites):
    """In MySQL's log, the hub's last write would otherwise pass for an edit, and undo the source's next one."""
    both, _, branch = copied(sites, two_way=True, tables=ONLY_CUSTOMERS)
    two_way = (both.folder / "hub.toml").read_text()
    both.start(branch, two_way=False, tables=ONLY_CUSTOMERS)
    both.settle(branch, tables=ONLY_CUSTOMERS)
    clock.sleep(1.1 - clock.time() % 1)
    last_second = int(clock.time())
    store = both.run(two_way).pipeline.state
    (holder,) = (each for each in decisions.load(store, "customer").holders.values() if each.system == "branch")
    assert int(holder.resumed_at) > last_second


def test_the_old_log_does_not_count_for_a_table_that_was_added_while_its_database_was_a_copy(sites):
    """MySQL's log has every table, also one that the hub has never read."""
    both, office, branch = copied(sites, kinds="sqlite mariadb", two_way=True, tables=["colour"])
    tables = ["colour", "customer"]
    both.start(branch, two_way=False, tables=tables)
    both.settle(branch, tables=tables)
    both.stop()
    office.run("UPDATE customer SET city = NULL WHERE name = 'Ada'")
    branch.run(update("customer", "Bo", city="Nowhere"))
    both.start(branch, tables=tables)
    both.rest()
    both.have(both.all, customer=[("Ada", None), BO, CY])


def test_a_row_whose_key_changes_during_a_verification_does_not_count_as_missing(sites):
    both, office, branch = copied(sites, two_way=True, tables=["colour"])
    list_absent, found = Comparison.absent, []

    def after_a_change_of_key(comparison, **options):
        if comparison.side.flow.system == "branch" and not found:
            branch.run("UPDATE colour SET name = 'amber' WHERE name = 'red'")
            while not office.run("SELECT 1 FROM colour WHERE name = 'amber'"):
                yield []
            found.append([each.key for some in list_absent(comparison, **options) for each in some])
        yield from list_absent(comparison, **options)

    with mock.patch.object(Comparison, "absent", after_a_change_of_key):
        verify_own(both.running.pipeline.state, "branch", wait=0)
        wait_for(lambda: found)
    assert found == [[]]


def test_a_question_about_missing_rows_lapses_when_their_database_becomes_a_copy(sites):
    both, _, branch = copied(sites, two_way=True, tables=["colour"])
    both.stop()
    branch.run("DROP TABLE colour", "CREATE TABLE colour (name varchar(40) PRIMARY KEY, shade integer)")
    both.start(branch, tables=["colour"])
    wait_for(lambda: rows(both.running, state.OPEN_CONFLICTS))
    both.start(branch, two_way=False, tables=["colour"])
    both.settle(branch, tables=["colour"])


def test_a_copy_that_returns_loses_the_rows_without_a_key_that_were_deleted_under_local_ids(sites):
    three = sites("sqlite", "sqlite", "sqlite")
    office, branch, till = three
    three.start(branch, two_way=False)
    three.settle(branch)
    three.start(till)
    three.settle(till)
    office.run(delete("visit", "twice"))
    three.settle(till)
    three.start(branch, till, two_way=False)
    three.have(three.all, visit=[("once", "Bo")])


def test_a_table_without_a_key_returns_unasked_when_its_parent_gets_local_ids(sites):
    both, office, branch = copied(sites)
    both.start(branch, two_way=False, tables=ONLY_CUSTOMERS)
    both.settle(branch, tables=ONLY_CUSTOMERS)
    office.run(delete("visit", "once"), visit("later", "Cy"))
    both.start(branch)
    both.rest()
    assert not rows(both.running, state.OPEN_CONFLICTS)
    both.settle(branch)


def test_a_due_change_reaches_a_former_copy_whose_value_looks_like_a_form_of_the_new_one(sites):
    both, office, branch = copied(sites, tables=ONLY_CUSTOMERS)
    with both.undelivered():
        office.run(update("customer", "Ada", city="Oslo "))
    both.start(branch, tables=ONLY_CUSTOMERS)
    both.have(both.all, customer=[("Ada", "Oslo "), BO, CY])


def test_edits_count_while_a_map_comes_or_goes_that_only_quotes_their_column(sites):
    both = sites("sqlite", "sqlite")
    office, branch = both
    office.run('ALTER TABLE customer ADD "credit limit" DECIMAL(6, 2)')
    both.start(branch, tables=ONLY_CUSTOMERS)
    both.settle(branch, tables=ONLY_CUSTOMERS)
    plain = (both.folder / "hub.toml").read_text()
    columns = """map = { name = "name", city = '"city"', "credit limit" = '"credit limit"' }"""
    quoted = with_flow_keys(plain, columns)
    for text, first, second in ((quoted, "Rome", "Bern"), (plain, "Riga", "Graz")):
        both.stop()
        office.run(update("customer", "Ada", city=first))
        branch.run(update("customer", "Bo", city=second))
        both.run(text)
        both.have(both.all, customer=[("Ada", first), ("Bo", second), CY])


def test_the_state_of_a_release_without_decisions_is_enough(sites):
    both, office, branch = copied(sites, tables=ONLY_CUSTOMERS)
    both.stop()
    store = both.running.pipeline.state
    store.rows.delete_all(list(store.bucket.keys(decisions.DECISIONS)))
    branch.run(update("customer", "Bo", name="Somebody", city="else"))
    both.start(branch, tables=ONLY_CUSTOMERS)
    office.run(customer("Di"))
    both.have(both.all, customer=[ADA, BO, CY, ("Di", "Oslo")])
    assert ids(office) == ids(branch)


def test_with_shared_keys_a_person_decides_about_a_row_that_the_copy_has_made(sites):
    both, office, branch = copied(sites, tables=ONLY_CUSTOMERS)
    with both.undelivered():
        office.run(customer("Di", "Bern"), delete("customer", "Cy"))
    branch.run(customer("Flo", "Graz"))
    both.run(re.sub(r'direction = "(in|out)"', 'direction = "both"', (both.folder / "hub.toml").read_text()))
    both.have([branch], customer=[ADA, BO, ("Flo", "Graz")])
    both.have([office], customer=[ADA, BO, ("Di", "Bern")])
    assert [(each["kind"], each["key"]) for each in rows(both.running, state.OPEN_CONFLICTS)] == [("creation", "4")]


def test_an_update_that_overtakes_the_backfill_edits_only_its_own_column(sites):
    both, office, branch = copied(sites, tables=ONLY_CUSTOMERS)
    with both.undelivered():
        office.run(update("customer", "Ada", city="Rome"))
    office.run(update("customer", "Bo", city="Bern"))
    text = both.text(branch, tables=ONLY_CUSTOMERS)
    clock.stall("scan/branch")
    both.run(text)
    settle(both.running)
    branch.run(update("customer", "Ada", name="Ada L"), update("customer", "Bo", name="Bob"), delete("customer", "Cy"))
    settle(both.running)
    clock.stall()
    both.have(both.all, customer=[("Ada L", "Rome"), ("Bob", "Bern")])


def test_an_update_that_overtakes_the_backfill_tells_the_null_of_json_from_that_of_sql(sites):
    both = sites("sqlite", "sqlite")
    office, branch = both
    office.run("ALTER TABLE customer ADD extra JSON", update("customer", "Bo", extra="null"))
    both.start(branch, two_way=False, tables=ONLY_CUSTOMERS)
    both.settle(branch, tables=ONLY_CUSTOMERS)
    text = both.text(branch, tables=ONLY_CUSTOMERS)
    clock.stall("scan/branch")
    both.run(text)
    settle(both.running)
    branch.run(update("customer", "Ada", extra="null"), "UPDATE customer SET extra = NULL WHERE name = 'Bo'")
    settle(both.running)
    clock.stall()
    query, expected = "SELECT extra FROM customer ORDER BY name", [("null",), (None,), (None,)]
    wait_for(lambda: office.run(query) == expected)
    assert (office.run(query), branch.run(query)) == (expected, expected)


def test_what_a_copy_has_done_does_not_count_when_it_is_read_again(sites):
    both, office, branch = copied(sites, kinds="mariadb postgres", two_way=True)
    branch.run(customer("Di"), update("customer", "Ada", city="Rome"))
    both.have(both.all, customer=[("Ada", "Rome"), BO, CY, ("Di", "Oslo")])
    both.start(branch, two_way=False)
    office.run(customer("Ed"), update("customer", "Bo", city="Bern"), delete("invoice", "second"))
    both.settle(branch)
    branch.run(delete("customer", "Cy"), update("customer", "Ada", city="Nowhere"))
    with both.undelivered():
        office.run(update("customer", "Bo", city="Riga"))

    both.start(branch)
    expected = [("Ada", "Rome"), ("Bo", "Riga"), CY, ("Di", "Oslo"), ("Ed", "Oslo")]
    both.have(both.all, customer=expected, invoice=[("first", 0, "Ada")])
    both.rest()
    both.have(both.all, customer=expected)
    assert ids(office)["Cy"] == ids(branch)["Cy"]


def test_a_table_returns_after_writes_on_both_sides(sites):
    both, office, branch = copied(sites, kinds="postgres sqlite", two_way=True)
    both.start(branch, tables=ONLY_CUSTOMERS)
    office.run(invoice("third", "Bo"), update("invoice", "second", total=2), delete("colour", "red"))
    branch.run(invoice("fourth", "Cy"), delete("invoice", "second"), update("invoice", "first", total=1))
    both.rest()
    settle(both.running)

    text = both.text(branch)
    assert not both.plan(text)["questions"]
    both.run(text)
    both.have(both.all, invoice=[("first", 1, "Ada"), ("third", 0, "Bo"), ("fourth", 0, "Cy")], colour=[("blue", 1)])
    both.rest()


@pytest.mark.parametrize("reports_gap", [True, False], ids=["the log reports the gap", "the log is silent"])
def test_a_person_decides_about_a_value_that_both_sides_have_edited_while_it_was_left_out(
    sites, monkeypatch, reports_gap
):
    """SQLite's connector notices that a table has returned.  Those of PostgreSQL and MySQL leave that to the hub."""
    if not reports_gap:
        monkeypatch.setattr(ChangeTable, "add_gap", lambda *_: None)
    both, office, branch = copied(sites, two_way=True, tables=["customer", "colour"])
    both.start(branch, tables=["colour"])
    office.run(update("customer", "Ada", city="Rome"))
    branch.run(update("customer", "Ada", city="Bern"))
    settle(both.running)
    both.start(branch, tables=["customer", "colour"])
    wait_for(lambda: rows(both.running, state.OPEN_CONFLICTS))
    (conflict,) = rows(both.running, state.OPEN_CONFLICTS)
    assert {side["value"] for side in conflict["sides"]} == {"Rome", "Bern"}


def test_the_rows_that_a_trigger_has_made_on_both_sides_are_not_doubled_when_their_table_returns(sites):
    both = sites("sqlite", "sqlite")
    office, branch = both
    office.run(
        "CREATE TABLE audit (id INTEGER PRIMARY KEY, name text, created_at timestamp DEFAULT CURRENT_TIMESTAMP)",
        "CREATE TRIGGER noted AFTER INSERT ON customer BEGIN INSERT INTO audit (name) VALUES (NEW.name); END",
    )

    def insert(*names):
        for database, name in zip(both, names, strict=True):
            database.run(customer(name))
        wait_for(lambda: all(ids(each).keys() >= set(names) for each in both))
        both.rest()

    def audits():
        return [sorted(name for (name,) in each.run("SELECT name FROM audit")) for each in both]

    both.start(branch, tables=["customer", "audit"])
    both.settle(branch, tables=ONLY_CUSTOMERS)
    insert("Di", "Ed")
    both.start(branch, tables=ONLY_CUSTOMERS)
    insert("Flo", "Gus")
    both.stop()
    branch.run(customer("Hal"))
    both.start(branch, tables=["customer", "audit"])
    insert("Ida", "Jo")
    assert audits() == [["Di", "Ed", "Flo", "Gus", "Hal", "Ida", "Jo"]] * 2


def test_a_column_returns_after_writes_on_both_sides(sites):
    both, office, branch = copied(sites, two_way=True, tables=ONLY_CUSTOMERS)
    text = (both.folder / "hub.toml").read_text()
    both.run(with_flow_keys(text, 'map = { name = "name" }'))
    office.run(update("customer", "Ada", city="Rome"), customer("Di", "Riga"))
    branch.run(update("customer", "Bo", city="Bern"), customer("Ed", "Graz"))
    wait_for(lambda: len(ids(office)) == len(ids(branch)) == 5)
    both.run(text)
    both.have(both.all, customer=[("Ada", "Rome"), ("Bo", "Bern"), CY, ("Di", "Riga"), ("Ed", "Graz")])


def leave_out_of_customers(both, *, in_source):
    """Run the hub with only the customers' names.  Returns the former file."""
    text = (both.folder / "hub.toml").read_text()
    both.run(with_flow_keys(text, 'map = { name = "name" }', first=0 if in_source else 1))
    both.rest()
    return text


@pytest.mark.parametrize(
    ("kinds", "in_source"),
    [("sqlite sqlite", True), ("sqlite sqlite", False), ("postgres mariadb", True), ("mariadb postgres", False)],
)
def test_the_default_that_the_hubs_insert_has_caused_loses_when_its_column_returns(sites, kinds, in_source):
    both = sites(*kinds.split())
    office, branch = both
    two = "0x2" if kinds.startswith("sqlite") else "(1 + 1)"  # which the hub cannot evaluate
    columns = ("tier varchar(9) DEFAULT 'plain'", "points integer NOT NULL DEFAULT 5", f"score integer DEFAULT {two}")
    office.run(*(f"ALTER TABLE customer ADD {column}" for column in columns))
    both.start(branch, tables=ONLY_CUSTOMERS)
    both.settle(branch, tables=ONLY_CUSTOMERS)
    text = leave_out_of_customers(both, in_source=in_source)
    insert = "INSERT INTO customer (name, tier, points, score) VALUES "
    branch.run(insert + "('Di', 'gold', 7, 8), ('Ed', NULL, 5, NULL), ('Flo', 'plain', 5, 2)")
    office.run(insert + "('Gus', 'gold', 7, 8), ('Hal', NULL, 5, NULL)")
    wait_for(lambda: len(ids(office)) == len(ids(branch)) == 8)
    office.run(update("customer", "Flo", tier="tin"))
    both.rest()

    both.run(text)
    expected = [("Di", "gold", 7, 8), ("Ed", None, 5, None), ("Flo", "tin", 5, 2)]
    expected += [("Gus", "gold", 7, 8), ("Hal", None, 5, None)]
    query = "SELECT name, tier, points, score FROM customer WHERE city IS NULL ORDER BY name"
    wait_for(lambda: office.run(query) == branch.run(query) == expected)
    assert (office.run(query), branch.run(query)) == (expected, expected)
    both.rest()


@pytest.mark.parametrize("in_source", [True, False])
def test_a_write_whose_echo_was_read_without_its_column_is_no_edit_when_the_column_returns(sites, in_source):
    both, office, branch = copied(sites, two_way=True, tables=ONLY_CUSTOMERS)
    apply = PageReader._apply

    def refuse_echoes(reader, method, page, position):
        if any(event.own for event in page.events):
            raise ConnectionError("The echo has to wait for the next file.")
        return apply(reader, method, page, position)

    with mock.patch.object(PageReader, "_apply", refuse_echoes):
        office.run("UPDATE customer SET city = 'Rome'")
        both.have([branch], customer=[("Ada", "Rome"), ("Bo", "Rome"), ("Cy", "Rome")])
        both.stop()
    text = leave_out_of_customers(both, in_source=in_source)
    office.run(update("customer", "Ada", city="Riga"))
    branch.run(update("customer", "Bo", city="Bern"))
    settle(both.running)

    both.run(text)
    both.have(both.all, customer=[("Ada", "Riga"), ("Bo", "Bern"), ("Cy", "Rome")])
    both.rest()


def test_the_default_of_a_new_column_still_fills_a_row_that_the_copy_has_inserted(sites):
    both, office, branch = copied(sites, two_way=True, tables=ONLY_CUSTOMERS)
    text = leave_out_of_customers(both, in_source=True)
    branch.run(customer("Di"))
    wait_for(lambda: "Di" in ids(office))
    office.run("ALTER TABLE customer ADD tier varchar(9) DEFAULT 'plain'")
    branch.run("ALTER TABLE customer ADD tier varchar(9)")
    both.run(text)
    wait_for(lambda: all(each.run("SELECT DISTINCT tier FROM customer") == [("plain",)] for each in both))


def test_a_column_that_is_left_out_on_purpose_is_no_warning(sites):
    both, office, branch = copied(sites, two_way=True, tables=ONLY_CUSTOMERS)
    both.run(with_flow_keys((both.folder / "hub.toml").read_text(), 'map = { name = "name" }'))
    office.run(customer("Di"))
    wait_for(lambda: "Di" in ids(branch))
    clock.sleep(5)
    assert not status_of(both.running)["warnings"]


def test_an_empty_key_stays_valid_when_the_source_leaves_a_column_out(sites):
    both, office, _ = copied(sites, tables=["colour"])
    both.run(with_flow_keys((both.folder / "hub.toml").read_text(), 'map = { shade = "shade" }'))
    office.run("INSERT INTO colour VALUES ('', 2)")
    both.have(both.all, colour=[("", 2), ("blue", 1), ("red", 1)])


def test_a_trigger_raises_no_question_when_the_only_other_writer_has_left(sites):
    three = sites("sqlite", "sqlite", "sqlite")
    office, branch, till = three
    office.run("CREATE TRIGGER stamp AFTER INSERT ON colour BEGIN UPDATE colour SET shade = shade + 1; END")
    three.start(branch, till, tables=["colour"])
    three.settle(branch, till, tables=["colour"])
    branch.run("INSERT INTO colour VALUES ('green', 1)")
    three.have(three.all, colour=[("red", 2), ("blue", 2), ("green", 2)])
    editor = FileEditor(three.folder / "hub.toml")
    editor.remove_system("branch")
    editor.toml.set(("flows", 1, "direction"), "out")
    three.run(str(editor.toml))
    clock.sleep(10)
    assert not [each for each in status_of(three.running)["warnings"] if "dropped or disabled" in each]


def test_a_database_with_local_ids_leaves_those_of_postgres_equal(sites):
    three = sites("postgres", "postgres", "sqlite")
    office, branch, till = three
    three.start(branch)
    three.settle(branch)
    branch.run(customer("Di"), invoice("third", "Di"), visit("new", "Di"))
    three.settle(branch)
    three.stop()
    office.run(customer("Ed"))
    branch.run(customer("Flo"), delete("visit", "once"))

    by_hand, keys = re.subn(r'(?m)^ids = "ranges".*\n', "", three.text(branch, till))
    assert keys == 2
    three.run(by_hand)
    three.settle(branch, till)
    for place, database in enumerate(three):
        database.run(customer(f"Own {place}"), invoice(f"own {place}", f"Own {place}"))
    wait_for(lambda: all(len(ids(each, "invoice")) == 6 for each in three))
    three.settle(branch, till)
    assert (ids(office), ids(office, "invoice")) == (ids(branch), ids(branch, "invoice"))
    assert len(ids(office)) == 9 and ids(office)["Own 0"] < 100 < ids(office)["Own 1"]

    three.start(branch)
    office.run(customer("Last 0"))
    branch.run(customer("Last 1"))
    wait_for(lambda: len(ids(office)) == len(ids(branch)) == 11)
    assert ids(office) == ids(branch)


def test_a_table_cannot_stay_without_the_one_whose_local_ids_it_holds(sites):
    both, _, branch = copied(sites, two_way=True, tables=["customer", "invoice"])
    text = both.text(branch, tables=["invoice"])
    message = r"hub\.toml:\d+: invoice\.customer_id holds local ids of customer.* write customer_id = false"
    for attempt in (both.plan, both.run):
        with pytest.raises(ConfigError, match=message):
            attempt(text)
    both.run(text + "foreign_keys = { customer_id = false }\n")


def test_a_replace_in_a_former_copy_counts_before_the_backfill_has_reached_its_row(sites):
    both, office, branch = copied(sites, tables=["colour"])
    clock.stall("scan/branch")
    both.run(both.text(branch, tables=["colour"]))
    settle(both.running)
    branch.run("REPLACE INTO colour VALUES ('red', NULL)")
    settle(both.running)
    clock.stall()
    settle(both.running)
    for site in (office, branch):
        assert site.run("SELECT shade FROM colour WHERE name = 'red'") == [(None,)]
    assert not both.trouble()


def painted(sites, *, two_way):
    """Like `copied`, with a table that refers to the colours by their names."""
    both = sites("sqlite", "sqlite")
    office, branch = both
    office.run(
        "CREATE TABLE wall (name text PRIMARY KEY, colour text NOT NULL REFERENCES colour ON UPDATE CASCADE)",
        "CREATE UNIQUE INDEX shades ON colour (shade) WHERE shade > 1",
        "UPDATE colour SET shade = 2 WHERE name = 'red'",
        "INSERT INTO wall VALUES ('north', 'red')",
    )
    both.start(branch, two_way=two_way, tables=["colour", "wall"])
    both.settle(branch, tables=["colour"])
    return both, office, branch


RED_TO_PINK = (update("colour", "red", name="pink"), "UPDATE wall SET colour = 'pink'")


@pytest.mark.parametrize(
    ("was_two_way", "is_sent", "has_map"),
    [(True, False, False), (True, True, False), (True, False, True), (False, False, False), (False, True, False)],
)
def test_a_change_of_a_key_that_is_due_outlasts_a_change_of_direction(sites, was_two_way, is_sent, has_map):
    both, office, branch = painted(sites, two_way=was_two_way)
    if is_sent:
        lost = ConnectionError("The answer and the echo are lost.")
        with mock.patch.object(TwoWay if was_two_way else OneWay, "confirm", side_effect=lost) as confirm:
            clock.stall("stream/branch")
            office.run(*RED_TO_PINK)
            wait_for(lambda: contents(branch, "colour") == [("blue", 1), ("pink", 2)])  # the hub keeps trying
            both.stop()
            clock.stall()
        assert confirm.called
    else:
        with both.undelivered():
            office.run(*RED_TO_PINK)

    for shade, two_way in ((3, not was_two_way), (4, was_two_way)):
        text = both.text(branch, two_way=two_way, tables=["colour", "wall"])
        if has_map and not two_way:
            text += '[[flows]]\nsystem = "branch"\nentity = "colour"\ndirection = "out"\nmap = { shade = "shade" }\n'
        both.run(text)
        both.rest()
        (branch if two_way else office).run(update("colour", "pink", shade=shade))
        both.have(both.all, colour=[("pink", shade), ("blue", 1)])
        assert office.run("SELECT * FROM wall") == branch.run("SELECT * FROM wall") == [("north", "pink")]
    both.rest()


@pytest.mark.parametrize(
    "changes",
    [
        RED_TO_PINK,
        (delete("colour", "blue"), update("colour", "red", name="blue"), "UPDATE wall SET colour = 'blue'"),
        (*RED_TO_PINK, update("colour", "blue", name="red"), "INSERT INTO colour VALUES ('blue', 5)"),
    ],
    ids=["to a free key", "to that of a deleted row", "in a shift"],
)
def test_a_key_changes_before_the_backfill_has_reached_its_row_in_a_former_copy(sites, changes):
    both, office, branch = painted(sites, two_way=False)
    both.stop()
    office.run(*changes)
    colours, walls = office.run("SELECT * FROM colour"), office.run("SELECT * FROM wall")
    clock.stall("scan/branch")
    both.start(branch, tables=["colour", "wall"])
    settle(both.running)
    clock.stall()
    both.have(both.all, colour=colours)
    both.rest()
    assert office.run("SELECT * FROM wall") == branch.run("SELECT * FROM wall") == walls


def test_an_update_that_overtakes_the_backfill_undoes_no_change_from_before_a_change_of_key(sites):
    both = sites("sqlite", "sqlite")
    office, branch = both
    office.run("ALTER TABLE colour ADD price integer", "ALTER TABLE colour ADD stock integer")
    both.start(branch, two_way=False, tables=["colour"])
    both.settle(branch, tables=["colour"])
    with both.undelivered():
        office.run(update("colour", "red", shade=2), update("colour", "red", name="pink"))
        office.run(update("colour", "pink", price=5), update("colour", "pink", name="rose"))
    text = both.text(branch, tables=["colour"])
    clock.stall("scan/branch")
    both.run(text)
    settle(both.running)
    branch.run(update("colour", "red", stock=7))
    settle(both.running)
    clock.stall()
    both.rest()
    for site in both:
        assert site.run("SELECT * FROM colour ORDER BY name") == [("blue", 1, None, None), ("rose", 2, 5, 7)]


def test_the_cascade_of_the_hubs_move_undoes_no_change_of_a_row_that_the_backfill_has_not_reached(sites):
    both, office, branch = painted(sites, two_way=False)
    with both.undelivered():
        office.run(update("wall", "north", colour="blue"), update("colour", "red", name="pink"))
    scan = Backfills._scan

    def after_the_move(backfills, worker, route, *others):
        if (route.flow.system, route.flow.entity) == ("branch", "wall"):
            while branch.run("SELECT colour FROM wall") != [("pink",)]:
                yield 0.5
        yield from scan(backfills, worker, route, *others)

    with mock.patch.object(Backfills, "_scan", after_the_move):
        both.start(branch, tables=["colour", "wall"])
        both.have(both.all, colour=[("pink", 2), ("blue", 1)])
        both.rest()
    assert office.run("SELECT * FROM wall") == branch.run("SELECT * FROM wall") == [("north", "blue")]
