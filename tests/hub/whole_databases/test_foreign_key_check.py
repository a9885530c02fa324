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
            "CREATE TABLE shelf (id text PRIMARY KEY)",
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
