"""A site runs a migration before its office does."""

import pytest

from crdtsync.hub.schema.tables.exact import ExactCopies
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import SQLite, has

pytestmark = pytest.mark.long


def knows_index(look):
    return any(each.id.name == "by_quantity" for model in look.models.used.values() for each in model.schema_objects())


@pytest.mark.parametrize("alters_table", [False, True])  # a look reads a table again after it has altered it
@pytest.mark.parametrize(
    ("rename", "table", "column"), [("name TO title", "stock", "title"), ("TO goods", "goods", "name")]
)
def test_a_rename_in_the_middle_of_a_look_brings_no_empty_namesake(
    office, monkeypatch, rename, table, column, alters_table
):
    office.run_site(office.invite())
    till, copy = SQLite(office.folder / "leeds.db"), ExactCopies.copy
    has(till, "SELECT name FROM stock", [("Tea",)])
    due = [f"ALTER TABLE stock RENAME {rename}"]

    def copy_after_rename(self, look):
        if due and look.likenesses and (knows_index(look) or not alters_table):
            with look.copies.worker.context.tracker("leeds").without_looks():
                till.run(due[0])
                look.catalogue.forget()
                copy(self, look)
            due.clear()
        else:
            copy(self, look)

    monkeypatch.setattr(ExactCopies, "copy", copy_after_rename)
    office.database.run("CREATE INDEX by_quantity ON stock (quantity)")
    until(lambda: not due, 60)
    assert till.rows("SELECT name FROM stock") is None
    till.run(f"UPDATE {table} SET {column} = 'Chai'")
    has(office.database, "SELECT name FROM stock", [("Chai",)])
    office.database.run("UPDATE stock SET name = 'Mate'")
    has(till, f"SELECT * FROM {table}", [(1, "Mate", 100)])
    assert till.rows("SELECT name FROM stock") is None
