"""A backfill finds a row under the key of a deleted record."""

import pytest

from tests.hub.continuity.sites import TABLES, delete, update
from tests.hub.continuity.test_changes import copied
from tests.hub.file_edits import with_flow_keys
from tests.hub.idleness import settle

pytestmark = pytest.mark.long

BOTH_TABLES = ["customer", "colour"]
NEW_RED = "INSERT INTO colour VALUES ('red', 7)"


@pytest.mark.parametrize("kinds", ["sqlite sqlite", "mariadb postgres"])
def test_a_row_stays_that_has_taken_the_former_key_of_another_while_its_table_was_left_out(sites, kinds):
    both, office, branch = copied(sites, kinds, two_way=True, tables=BOTH_TABLES)
    office.run(update("colour", "red", name="pink"))
    both.settle(branch, tables=BOTH_TABLES)
    both.start(branch, tables=["customer"])
    both.rest()
    if "postgres" in kinds:  # as `hub remove` does, so that no log has the insert
        ((publication,),) = branch.run("SELECT pubname FROM pg_publication")
        branch.run(f"ALTER PUBLICATION {publication} DROP TABLE colour")
    branch.run(NEW_RED)
    both.start(branch, tables=BOTH_TABLES)
    both.have(both.all, colour=[("blue", 1), ("pink", 1), ("red", 7)])
    both.rest()


def test_a_row_stays_that_has_taken_the_key_of_a_record_which_its_table_never_got(sites):
    both, office, branch = copied(sites, two_way=True, tables=BOTH_TABLES)
    with both.undelivered():
        office.run("INSERT INTO colour VALUES ('green', 2)")
        settle(both.running)
        office.run(delete("colour", "green"))
    both.start(branch, tables=["customer"])
    both.rest()
    branch.run("INSERT INTO colour VALUES ('green', 7)")
    both.start(branch, tables=BOTH_TABLES)
    both.have(both.all, colour=[("blue", 1), ("green", 7), ("red", 1)])


def test_a_row_stays_that_has_taken_the_former_key_of_another_while_its_flow_was_changed(sites):
    both, office, branch = copied(sites, two_way=True, tables=["colour"])
    office.run(update("colour", "red", name="pink"))
    both.settle(branch, tables=["colour"])
    both.stop()
    branch.run(NEW_RED)
    merging = '[entities.colour]\nkey_clash = "merge"'  # since "conflict" spares logged inserts
    text = (both.folder / "hub.toml").read_text().replace("[entities.colour]", merging)
    both.run(with_flow_keys(text, 'map = { shade = "shade" }'))
    both.have(both.all, colour=[("blue", 1), ("pink", 1), ("red", 7)])


def test_the_first_backfill_of_a_table_does_not_bring_a_deleted_record_back(sites):
    three = sites("sqlite", "sqlite", "sqlite")
    office, branch, till = three
    till.run(f"CREATE TABLE colour ({TABLES['colour']})", "INSERT INTO colour VALUES ('red', 1), ('blue', 1)")
    three.start(branch, tables=["colour"])
    three.settle(branch, tables=["colour"])
    office.run(delete("colour", "red"))
    three.settle(branch, tables=["colour"])
    three.run(with_flow_keys(three.text(branch, till, tables=["colour"]), 'existing = "overwrite"', first=1))
    three.have(three.all, colour=[("blue", 1)])
