"""What `hub init` asks a person to decide before a second site writes, and that its advice works."""

import re
import shlex

import pytest

from tests.cli.running import call
from tests.hub.whole_databases.databases import SQLite, init
from tests.hub.whole_databases.sites import TWO_WAY, has, numbered, site

__all__ = ["site"]

long = pytest.mark.long
ID = "id INTEGER PRIMARY KEY"
DOCUMENTS, NEXT, COUNTERS = "may be document numbers", "may hold next numbers", "may be counters"


def office(folder, *tables, rows=()):
    """Return what `hub init` says about an office with these tables."""
    SQLite(folder / "erp.db").run(*(f"CREATE TABLE {each}" for each in tables), *rows)
    done = init(folder, SQLite(folder / "erp.db"), options=[*TWO_WAY, "--force"])
    assert done.code == 0, done.err
    return done.err


def named(said, kind):
    found = re.search(rf"{kind}: (.*?)\.(\s|$)", said)
    return found[1].split(", ") if found else []


def test_numbers_that_the_application_gives_out_are_named(tmp_path):
    said = office(
        tmp_path,
        f"sales ({ID}, invoice_number text, customer_no int, reference text, tracking_number text)",
        f"llx_facture ({ID}, ref text, entity int, ref_client text, UNIQUE (ref, entity))",
        f"shop_purchaseordermodel ({ID}, number text, supplier_invoice_no text)",
        f"Receipts ({ID}, ReceiptNo int)",
        "tickets (till int, ticket_id int, PRIMARY KEY (till, ticket_id))",
        f"giftcards ({ID}, giftcard_number int)",
        f"parcels ({ID}, parcel_nr text UNIQUE)",
        f"people ({ID}, phone_number text UNIQUE, vat_no text UNIQUE, number int, casino text UNIQUE)",
        f"sale_lines ({ID}, sale_id int REFERENCES sales, line_no int, invoice_number text, serial_number text)",
        f"reminders ({ID}, receipt_no int)",
    )
    assert set(named(said, DOCUMENTS)) == {
        "sales.invoice_number",
        "llx_facture.ref",
        "shop_purchaseordermodel.number",
        "Receipts.ReceiptNo",
        "tickets.ticket_id",
        "giftcards.giftcard_number",
        "parcels.parcel_nr",
    }


def test_the_numbers_of_articles_and_other_master_data_are_named_in_their_own_tables(tmp_path):
    said = office(
        tmp_path,
        f"ledger_itemmodel ({ID}, item_number text, model_number text, manufacturer_part_number text)",
        f"products ({ID}, article_no text)",
        f"projects ({ID}, project_number text)",
        f"rooms ({ID}, room_number int)",
        f"orders ({ID})",
        f"order_items ({ID}, order_id int REFERENCES orders, item_number int)",
        f"items ({ID}, order_id int REFERENCES orders, item_no int)",
        f"stock ({ID}, item_number text UNIQUE)",
    )
    assert set(named(said, DOCUMENTS)) == {
        "ledger_itemmodel.item_number",
        "products.article_no",
        "projects.project_number",
    }


def test_next_numbers_are_found_in_columns_and_among_settings(tmp_path):
    said = office(
        tmp_path,
        f"tills ({ID}, next_invoice int)",
        f"district ({ID}, d_next_o_id int, d_ytd numeric)",
        f"company ({ID}, last_invoice_no text)",
        "sequences (name text PRIMARY KEY, value int)",
        "app_config (key text PRIMARY KEY, value text)",
        f"subscriptions ({ID}, next_invoice date, next_check int, next_step_id int, last_order_id int, last_name text)",
        f"assets ({ID}, current_value numeric, sequence int)",
        f"sequence_types ({ID}, name text)",
        f"desks ({ID}, till int REFERENCES tills)",
        rows=["INSERT INTO app_config VALUES ('last_used_invoice_number', '7'), ('phone_number', '1')"],
    )
    assert set(named(said, NEXT)) == {
        "tills (next_invoice)",
        "district (d_next_o_id)",
        "company (last_invoice_no)",
        "sequences (value)",
        "app_config (last_used_invoice_number)",
    }
    assert named(said, COUNTERS) == ["district.d_ytd"] and not named(said, DOCUMENTS)
    assert "remove the entity of app_config, company, sequences from" in said  # the others are needed


def test_levels_and_tallies_are_offered_as_counters_and_facts_are_not(tmp_path):
    said = office(
        tmp_path,
        f"customers ({ID}, visit_cnt int, credit_limit int, discount int, country_id int)",
        f"products ({ID}, quantity int, price int, reorder_quantity int, qty_per_pack int, stock_type int)",
        f"product_stock ({ID}, fk_product int, reel real)",
        f"gift_cards ({ID}, value numeric, deleted int)",
        "daily_sales (day text PRIMARY KEY, total numeric)",
        f"invoices ({ID}, total numeric, line_count int, amount_paid numeric, amount_receivable numeric)",
        f"InvoiceLine ({ID}, Quantity int)",
        f"orderitems ({ID}, qty int)",
        f"stock_moves ({ID}, quantity int, balance int)",
        f"extras ({ID}, invoice int REFERENCES invoices, quantity int)",
    )
    assert named(said, COUNTERS) == [
        "invoices.amount_paid",
        "invoices.amount_receivable",
        "product_stock.reel",
        "products.quantity",
        "customers.visit_cnt",
        "daily_sales.total",
        "gift_cards.value",
    ]


def test_nothing_is_asked_without_a_cause_or_for_a_copy(tmp_path):
    assert "Decide" not in office(tmp_path, f"notes ({ID}, body text)")
    assert "Decide" in office(tmp_path, f"sales ({ID}, number int, balance int, next_invoice int)")
    copy = init(tmp_path, SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "copy.db"), options=["--force"])
    assert copy.code == 0 and "Decide" not in copy.err


def test_a_large_schema_gets_a_short_note_whose_command_leads_to_all_counters(tmp_path):
    tables = [f"t{number}_invoice ({ID}, number text, balance int)" for number in range(30)]
    said = office(tmp_path, *tables, f"sales ({ID}, receipt_no text)")
    assert named(said, DOCUMENTS) == ["sales.receipt_no", "number in 30 tables"]
    for _ in range(2):
        said = call(*shlex.split(re.search(r"crdtsync (hub init .* --counters .*)", said)[1])).err
    assert COUNTERS not in said
    assert (tmp_path / "hub.toml").read_text().count('"sum"') == 30


def test_a_table_with_one_writer_is_not_named_again(tmp_path):
    source, file = SQLite(tmp_path / "erp.db"), tmp_path / "hub.toml"
    source.run(*(f"CREATE TABLE {name} ({ID}, number int, balance int)" for name in ("invoices", "receipts")))
    init(tmp_path, source, SQLite(tmp_path / "branch.db"))
    file.write_text(file.read_text().replace("[entities.invoices]", '[entities.invoices]\nwriter = "erp"'))
    said = call("hub", "init", str(file), "--two-way").err
    assert (named(said, DOCUMENTS), named(said, COUNTERS)) == (["receipts.number"], ["receipts.balance"])


def sell_during_an_outage(site, number, count_up):
    """Each site makes two sales.  The statements get the id of the site's till."""
    site.stop()
    for till, database in [(1, site.source), (2, site.target)] * 2:
        database.run(f"INSERT INTO sales (invoice_no) {number.format(till)}", count_up.format(till))
    site.start()
    for database in (site.source, site.target):
        has(database, "SELECT invoice_no FROM sales ORDER BY 1", [(1,), (2,), (5001,), (5002,)])
    site.becomes_healthy()


@long
def test_sites_with_a_row_each_give_out_different_numbers(site):
    tables = f"CREATE TABLE tills ({ID}, next_invoice int)", f"CREATE TABLE sales ({ID}, invoice_no int UNIQUE)"
    _, target = site.prepare(("sqlite", "sqlite"), TWO_WAY, *tables, "INSERT INTO tills VALUES (1, 1), (2, 5001)")
    site.start()
    has(target, "SELECT count(*) FROM tills", [(2,)])
    has(target, "SELECT count(*) FROM sales", [(0,)])
    sell_during_an_outage(
        site,
        "SELECT next_invoice FROM tills WHERE id = {}",
        "UPDATE tills SET next_invoice = next_invoice + 1 WHERE id = {}",
    )


@long
@pytest.mark.parametrize("kind", ["sqlite", "postgres", "mariadb"])
def test_sites_with_a_table_each_give_out_different_numbers(site, kind):
    source, target = site.prepare((kind, "sqlite"))
    source.run(f"CREATE TABLE sales ({numbered(source)}, invoice_no int UNIQUE)")
    settings = 'CREATE TABLE settings ("key" varchar(40) PRIMARY KEY, value int)'
    source.run(settings, "INSERT INTO settings VALUES ('next_invoice_number', 1)")
    said = init(site.file.parent, source, target, options=[*TWO_WAY, "--force"]).err
    assert named(said, NEXT) == ["settings (next_invoice_number)"] and "remove the entity of settings " in said

    site.edit(re.search(r"\[entities.settings\]\n(.+\n)*", site.file.read_text())[0], "")
    target.run(settings, "INSERT INTO settings VALUES ('next_invoice_number', 5001)")
    site.start()
    has(target, "SELECT count(*) FROM sales", [(0,)])
    sell_during_an_outage(site, "SELECT value FROM settings", "UPDATE settings SET value = value + 1")
