"""What `hub check` says about columns, views, hidden rows and managed services."""

import pytest

from crdtsync.hub import config
from crdtsync.hub.config.checks import new_connector
from tests.hub.connectors.postgres.test_ranges import plain_role
from tests.hub.connectors.test_postgres import hub_file


def findings(db, fields="", dsn=None, **flow):
    """(whether it is only a warning, message) of those about the flow."""
    text = hub_file(dsn or db.dsn, **flow).replace("[entities.product]", f"[entities.product]\nfields = {{{fields}}}")
    db.opened.append(new_connector(config.parse(text), "erp"))
    return [(problem.warning, problem.message) for problem in db.opened[-1].check() if problem.flow]


ALL = 'name = "lww", price = "lww", notes = "lww"'


@pytest.mark.long
@pytest.mark.parametrize(("direction", "is_warning"), [("both", False), ("out", False), ("in", True)])
def test_a_field_without_a_column_is_named(db, direction, is_warning):
    ((warning, message),) = findings(db, f'{ALL}, title = "lww"', direction=direction)
    assert warning == is_warning and "no column for the field 'title'" in message


@pytest.mark.long
def test_the_advice_for_a_field_without_a_column_works(db):
    fields = f'{ALL}, title = "lww"'
    assert findings(db, fields, flow='read_only = ["title"]') == findings(db, fields, flow='map = {a = "name"}') == []
    db.run(findings(db, fields)[0][1].rpartition("run: ")[2])
    assert findings(db, fields) == []
    db.run(findings(db, fields, resource="absent")[0][1].rpartition("run: ")[2])
    assert findings(db, fields, resource="absent") == []


def test_columns_that_a_flow_leaves_out_are_named(db):
    assert findings(db, 'price = { type = "decimal" }') == []
    ((warning, message),) = findings(db, 'price = { type = "decimal" }', flow="all_columns = false")
    assert warning and "columns of products: name, notes" in message
    assert findings(db) == findings(db, 'price = "lww"', direction="out") == []


def test_a_required_column_that_the_map_lacks_is_named(db):
    db.run("ALTER TABLE products ADD vat int NOT NULL, ADD id serial, ADD added date NOT NULL DEFAULT now()")
    ((_, message),) = findings(db, flow='map = { title = "name" }')
    assert "column 'vat'" in message and findings(db, flow='map = { title = "name" }\ncreates = false') == []


@pytest.mark.parametrize("kind", ["view", "materialized view"])
def test_a_view_is_called_a_view(db, kind):
    db.run(f"CREATE {kind} documents AS SELECT * FROM products")
    ((warning, message),) = findings(db, resource="documents")
    assert not warning and f"is a {kind}" in message and "CREATE" not in message


def test_hidden_rows_are_an_error_for_a_source_and_a_warning_for_a_target(db):
    dsn = plain_role(db)
    db.run("ALTER TABLE products ENABLE ROW LEVEL SECURITY; CREATE TABLE north () INHERITS (products)")
    for direction, is_warning in (("in", False), ("out", True)):
        policies, children = findings(db, dsn=dsn, direction=direction)
        assert policies[0] == children[0] == is_warning
        assert "Row-level security" in policies[1] and "inherit" in children[1]


def test_the_advice_for_amazon_rds_needs_no_superuser(db):
    dsn = plain_role(db)
    db.run("CREATE ROLE rds_superuser")
    try:
        advice = " ".join(problem.message for problem in db.connector(dsn).check())
    finally:
        db.run("DROP ROLE rds_superuser")
    assert "GRANT rds_replication TO" in advice and "max_slot_wal_keep_size = 10240" in advice
    assert "ALTER SYSTEM" not in advice and "ALTER ROLE" not in advice
