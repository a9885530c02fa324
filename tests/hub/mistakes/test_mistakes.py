"""Each mistake is made, noticed and corrected.  Afterwards both databases hold every row that the application wrote."""

import json
import subprocess
import time
from datetime import UTC, datetime
from functools import partial

import pytest

from tests.hub.mistakes.application import CUSTOMER_COLUMNS
from tests.hub.mistakes.contents import everything_in
from tests.hub.mistakes.site import ADDITIONS

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]

RELOAD_BATCHES = 3
RELOAD_PAUSE = 5  # s, which is longer than the hub waits for a truncated table to be quiet


def keep_the_records(conflict):
    assert conflict["kind"] in ("deletions", "restore"), conflict
    return "hub"


def output_of(*command, given=None):
    return subprocess.run(command, input=given, check=True, capture_output=True).stdout


def mariadb_client(site, program, *arguments, given=None):
    address = ("--no-defaults", "--host=127.0.0.1", f"--port={site.mariadb.port}", "--user=root")
    return output_of(program, *address, *arguments, given=given)


def load_into_postgres(site, database, script):
    output_of(site.postgres.bin / "psql", "-qX", "-v", "ON_ERROR_STOP=1", database.url, given=script)


def next_second():
    """MariaDB dates its changes in whole seconds."""
    time.sleep(1.05 - time.time() % 1)
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def undo(site, *selection):
    done = site.hub.command("undo", *selection, "--yes", "--reason", "A slip", "--wait", 120)
    assert done.code == 0, done


# -- addresses


def test_the_addresses_are_swapped(site):
    text = site.hub.file.read_text().replace("[systems.erp]", "[systems.other]")
    text = text.replace("[systems.shop]", "[systems.erp]").replace("[systems.other]", "[systems.shop]")
    with site.wrong_file(text):
        site.await_questions("identity", number=2)
        site.stays_unhealthy()
    site.settle()


def run_with_address_of(site, right, wrong):
    before = everything_in(wrong)
    with site.wrong_file(site.hub.file.read_text().replace(f'"{right.url}"', f'"{wrong.url}"')):
        site.await_questions("identity")
        site.stays_unhealthy()
    site.settle()
    assert everything_in(wrong) == before


def test_an_address_names_the_staging_copy_of_postgres(site):
    staging = site.new_postgres("staging")
    load_into_postgres(site, staging, output_of(site.postgres.bin / "pg_dump", site.erp.url))
    staging.run("UPDATE customer SET phone = 'masked'", "DELETE FROM invoice WHERE invoice_id % 20 = 0")
    run_with_address_of(site, site.erp, staging)


def test_an_address_names_the_staging_copy_of_mariadb(site):
    staging = site.new_mariadb("staging")
    dump = mariadb_client(site, "mariadb-dump", "--single-transaction", "shop")
    mariadb_client(site, "mariadb", "staging", given=dump)
    staging.run("UPDATE customer SET phone = 'masked'", "DELETE FROM invoice WHERE invoice_id % 20 = 0")
    run_with_address_of(site, site.shop, staging)


def test_an_address_names_another_live_database(site):
    other = site.new_postgres("other_company")
    other.run(site.chinook, ADDITIONS, "UPDATE customer SET email = 'other-' || email", "UPDATE visit SET pages = 7")
    run_with_address_of(site, site.erp, other)


# -- flows


def confirm_deletions(system, entity, conflict):
    """A visit that was deleted while its table was not read can equal a new one in all but its key."""
    is_of_flow = (conflict["kind"], conflict["flow"]) == ("deletions", f"{system}.{entity}.{entity}")
    return system if is_of_flow and "may be that row under another key" in conflict["why"] else None


def run_with_flow(site, system, entity, setting, *, asks, wrong_table=None):
    """One entity gets a flow of its own, with a wrong setting."""
    flow = f'system = "{system}"\nentity = "{entity}"\ndirection = "both"\nall_columns = true\nlatency_max = 0'
    with site.wrong_file(f"{site.hub.file.read_text()}\n[[flows]]\n{flow}\n{setting}\n"):
        site.await_questions(asks)
        site.stays_unhealthy()
        site.has_first_rows(entity, "erp", "shop")
    if wrong_table:
        site.hub.remove_leftovers(wrong_table)
    site.settle(partial(confirm_deletions, system, entity) if asks == "changed" else None)


@pytest.mark.parametrize(
    ("system", "entity", "typo"),
    [("erp", "invoice", "biling_address != null"), ("shop", "visit", "channel != 'test' && channel == 'wbe'")],
    ids=["name", "value"],
)
def test_a_typo_in_a_where(site, system, entity, typo):
    run_with_flow(site, system, entity, f'where = "{typo}"', asks="deletions")


def test_a_wrong_key(site):
    run_with_flow(site, "erp", "visit", 'key = "pages"', asks="changed")


@pytest.mark.parametrize(("system", "entity"), [("erp", "customer"), ("shop", "visit")])
def test_a_wrong_resource(site, system, entity):
    database, archive = site.databases[system], f"{entity}_archive"
    like = f"(LIKE {entity} INCLUDING ALL)" if system == "erp" else f"LIKE {entity}"
    column = "city" if entity == "customer" else "channel"
    database.run(f"CREATE TABLE {archive} {like}", f"INSERT INTO {archive} SELECT * FROM {entity} LIMIT 40")
    database.run(f"UPDATE {archive} SET {column} = 'archived'")
    before = everything_in(database)[archive]
    run_with_flow(site, system, entity, f'resource = "{archive}"', asks="changed", wrong_table=archive)
    assert everything_in(database)[archive] == before


# -- the hub's own state


def choose_the_editor(conflict):
    """PostgreSQL's log is gone, so the hub cannot tell whether it has replaced an edit of the shop or never got it."""
    is_of_shop = conflict["field"] == CUSTOMER_COLUMNS["shop"] or conflict["key"].startswith("shop-")
    assert conflict.get("incident") and is_of_shop and conflict["field"] not in ("", CUSTOMER_COLUMNS["erp"]), conflict
    return "shop"


def test_the_directory_of_the_hub_is_restored(site):
    site.hub.back_up()
    site.work(60)
    with site.application.paused():
        site.settle()
        for name in site.databases:
            site.application.add_invoice(name)
        site.settle()
        site.hub.restore()
        for name in site.databases:
            site.application.delete_newest_invoice(name)
    site.work(10)
    site.hub.start()
    site.work(20)
    site.settle(choose_the_editor)


# -- tables


def test_a_truncated_table_is_loaded_slowly(site):
    with site.application.only_adding():
        with site.application.paused():
            site.settle()
            rows = [row for (row,) in site.erp.run("SELECT invoice_line::text FROM invoice_line")]
            site.erp.run("TRUNCATE invoice_line")
        site.await_questions("deletions")
        for batch in range(RELOAD_BATCHES):
            site.stays_unhealthy(RELOAD_PAUSE)
            site.has_first_rows("invoice_line", "shop")
            values = ", ".join(rows[batch::RELOAD_BATCHES])
            site.erp.run(f"INSERT INTO invoice_line VALUES {values}")
        site.settle()


def test_an_older_dump_lacks_the_newer_rows(site):
    """It also sets the table's counter back, so new rows get the ids of lost ones.

    If such a row counts as a lost record that differs, the question is of the kind `restore`.
    """
    with site.application.only_adding():
        site.settle()
        dump = mariadb_client(site, "mariadb-dump", "--single-transaction", "shop", "invoice_line")
        site.work(40)
        with site.application.paused():
            site.settle()
            mariadb_client(site, "mariadb", "shop", given=dump)
        site.await_questions("deletions", "restore")
        site.stays_unhealthy()
        site.settle(keep_the_records)


def test_an_older_dump_has_older_values(site):
    """TRUNCATE commits before the load."""
    dump = output_of(site.postgres.bin / "pg_dump", "--data-only", "--table=visit", site.erp.url)
    site.work(60)
    with site.application.only_adding():
        with site.application.paused():
            site.settle()
            load_into_postgres(site, site.erp, b"TRUNCATE visit;\n" + dump)
        site.await_questions("restore")
        site.stays_unhealthy()
        site.settle(keep_the_records)


def delete_without_where(site, name, table):
    """Returns what selects the deletions that have passed before the brake."""
    with site.application.paused():
        site.settle()
        since = next_second()
        site.databases[name].run(f"DELETE FROM {table}")
        return "--system", name, "--entity", table, "--since", since, "--until", next_second()


def test_a_delete_without_where(site):
    with site.application.only_adding():
        selection = delete_without_where(site, "shop", "invoice_line")
        (conflict,) = site.await_questions("deletions")
        site.stays_unhealthy()
        site.hub.resolve(conflict, "hub")
        undo(site, *selection)
        site.settle(keep_the_records)


def test_reconcile_fixes_while_deletions_wait(site):
    with site.application.only_adding():
        selection = delete_without_where(site, "erp", "visit")
        site.await_questions("deletions")
        site.stays_unhealthy()
        left = set(site.shop.run("SELECT token FROM visit"))
        done = site.hub.command("reconcile", site.hub.file, "--entity", "visit", "--fix", "--max-deletes", 5000)
        assert done.code == 1, done
        site.stays_unhealthy()
        assert len(left) > 100 and left <= set(site.shop.run("SELECT token FROM visit"))
        (conflict,) = site.await_questions("deletions")
        site.hub.resolve(conflict, "hub")
        undo(site, *selection)
        site.settle(keep_the_records)


# -- an undo


def test_an_undo_would_cascade(site):
    """The customer has got invoices in both databases, and a note in a table that the hub does not know."""
    with site.application.paused():
        email = site.application.add_customer("shop")
        site.settle()
        for name in ("erp", "erp", "shop"):
            site.application.add_invoice(name, email)
        site.erp.run(f"INSERT INTO note SELECT customer_id, 'Has called' FROM customer WHERE email = '{email}'")
        site.notes += 1
        site.settle()
        ((number,),) = site.shop.run(f"SELECT customer_id FROM customer WHERE email = '{email}'")
        history = json.loads(site.hub.command("history", f"customer:shop-{number}").out)
        (creation,) = [each["id"] for each in history if each["kind"] == "create"]
        undo(site, creation)
    conflicts = site.await_questions("removals", number=2)
    assert {each["table"] for conflict in conflicts for each in conflict["effects"]} >= {"invoice", "note"}
    site.stays_unhealthy()
    site.settle(lambda conflict: conflict["flow"].partition(".")[0])
