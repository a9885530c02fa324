"""`hub check` refuses a database whose foreign keys could keep a change of key out for good."""

import pytest

from crdtsync.hub.connectors.sql.connector import SqlConnector
from crdtsync.hub.operations.check import check

FILE = """
[systems.source]
type = "sqlite"
path = "main.db"
[systems.copy]
type = "sqlite"
path = "branch.db"
[entities.shelf]
[entities.box]
"""
FLOW = '[[flows]]\nsystem = "{0}"\nentity = "{1}"\nresource = "{1}"\ndirection = "{2}"\n'


@pytest.fixture
def errors(database, tmp_path):
    """`errors(reference, extra)` checks a copy whose boxes have this foreign key, and whose flow has these settings.

    `own` are further statements for the copy.
    """

    def find(reference, extra="", own=(), level="error"):
        tables = (
            "CREATE TABLE shelf (id text PRIMARY KEY, code text UNIQUE)",
            f"CREATE TABLE box (id text PRIMARY KEY, shelf {reference})",
        )
        for name in "main", "branch":
            database("sqlite", name).run(*tables)
        database("sqlite", "branch").run(*own)
        sides = ("source", "in"), ("copy", "out")
        flows = (FLOW.format(system, table, direction) for system, direction in sides for table in ("shelf", "box"))
        (tmp_path / "hub.toml").write_text(FILE + "".join(flows) + extra)
        return [row["message"] for row in check(tmp_path / "hub.toml") if row["level"] == level]

    return find


@pytest.mark.parametrize(("reference", "expected"), [("text REFERENCES shelf", ["Grant it."]), ("text", [])])
def test_foreign_keys_need_the_privilege_to_turn_them_off(errors, monkeypatch, reference, expected):
    monkeypatch.setattr(SqlConnector, "mirror_obstacle", lambda *_: "Grant it.")
    assert errors(reference) == expected


@pytest.mark.parametrize("extra", ["rate = 10", 'tier = "batch"'])
def test_related_tables_have_to_be_written_together(errors, extra):
    (message,) = errors("text REFERENCES shelf", extra)
    assert "no transaction could change a key of shelf together with the rows of box" in message


@pytest.mark.parametrize(("action", "extra"), [("ON UPDATE CASCADE", "rate = 10"), ("", "")])
def test_a_cascade_or_a_common_transaction_is_enough(errors, action, extra):
    assert errors(f"text REFERENCES shelf {action}", extra) == []


OBSTACLES = {
    "The table note has a foreign key to shelf": ["CREATE TABLE note (shelf text REFERENCES shelf)"],
    "may delete rows of report": [
        "CREATE TABLE report (id text PRIMARY KEY)",
        "CREATE TABLE page (report text REFERENCES report)",
        "CREATE TRIGGER expire AFTER UPDATE ON shelf BEGIN DELETE FROM report; END",
    ],
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
@pytest.mark.parametrize("reference", ["text REFERENCES shelf", "text"])
def test_whatever_else_keeps_foreign_keys_on_is_named_with_its_remedy(errors, obstacle, reference):
    warnings = [each for each in errors(reference, own=OBSTACLES[obstacle], level="warning") if obstacle in each]
    assert len(warnings) == (reference != "text")
    assert all("dead letter" in each and "Drop that foreign key" in each for each in warnings)


@pytest.mark.parametrize("column", ["id", "code"])
@pytest.mark.parametrize("obstacle", ["", "rate", "table"])
def test_a_cascade_from_a_unique_value_into_a_key_needs_foreign_keys_off(errors, column, obstacle):
    reference = f"text, FOREIGN KEY (id) REFERENCES shelf ({column}) ON UPDATE CASCADE"
    own = ["CREATE TABLE note (shelf text REFERENCES shelf)"] if obstacle == "table" else []
    found = errors(reference, "rate = 10" if obstacle == "rate" else "", own)
    assert len(found) == bool(column == "code" and obstacle)
    assert all("A change of shelf.code cascades into the key of box" in each for each in found)


@pytest.mark.parametrize("divided", ["shelf", "box"])
@pytest.mark.parametrize("action", ["CASCADE", "SET NULL"])
def test_no_cascade_may_connect_a_table_with_partitions_to_another(database, tmp_path, divided, action):
    """`hub forget` would miss a box that was saved with its shelf, in another partition."""
    database("sqlite", "branch").run(
        "CREATE TABLE shelf (id text PRIMARY KEY)",
        f"CREATE TABLE board (id text PRIMARY KEY, shelf text REFERENCES shelf ON DELETE {action})",
        "CREATE TABLE box (id text PRIMARY KEY, board text REFERENCES board ON DELETE CASCADE)",
    )
    text = FILE.replace(f"[entities.{divided}]", f"[entities.{divided}]\npartitions = 2")
    (tmp_path / "hub.toml").write_text(text + "".join(FLOW.format("copy", each, "out") for each in ("shelf", "box")))
    found = [row["message"] for row in check(tmp_path / "hub.toml") if row["system"] == "copy"]
    refusal = f"{divided} cannot have `partitions`: a deletion in shelf cascades to the table box."
    assert any(refusal in each for each in found) == (action == "CASCADE"), found
