"""Rows stay with their own parents while the hub changes the keys of those."""

import pytest

from tests.hub.losses.site import rows

SALES = {"sales": "id text PRIMARY KEY, name text"}
ROWS = "INSERT INTO sales VALUES ('A', 'first'); INSERT INTO lines VALUES ('A', '1', 'x'), ('A', '2', 'y')"
RENAME = "UPDATE sales SET id = 'Z' WHERE id = 'A'"


def tables(key):
    return SALES | {"lines": f"sale text REFERENCES sales ON UPDATE CASCADE, id text, name text, PRIMARY KEY ({key})"}


@pytest.mark.parametrize("key", [["sale", "id"], ["id", "sale"]], ids="-".join)
def test_a_deletion_and_an_edit_reach_rows_that_their_parent_has_carried_to_other_keys(pair, key):
    pair.connect(tables(", ".join(key)), ROWS, two_way=False, key_columns={"lines": key})
    pair.run(f"DELETE FROM lines WHERE id = '1'; UPDATE lines SET name = 'edited'; {RENAME}")
    pair.agree()
    assert rows(pair.copy, "lines") == [("Z", "2", "edited")]
    assert all(change.before for change in pair.copy.journal)  # no row was inserted again


def test_a_refused_move_is_a_dead_letter_and_its_row_gets_no_child_of_the_keys_next_owner(pair):
    pair.allows_mirror = False
    pair.connect(tables("id"), ROWS, two_way=False, checks={"sales": "CHECK (id != 'Z')"})
    pair.run(RENAME)
    pair.until(lambda: "sales:Z" in pair.refused())
    pair.run("INSERT INTO sales VALUES ('A', 'second'); INSERT INTO lines VALUES ('A', '3', 'new')")
    pair.until(lambda: "lines:3" in pair.refused())
    assert not pair.transactions()
    pair.run("UPDATE sales SET id = 'Y' WHERE id = 'Z'")
    pair.agree()


TENANTS = {
    "tenants": "id text PRIMARY KEY",
    "sales": "tenant text REFERENCES tenants ON UPDATE CASCADE, id text, PRIMARY KEY (tenant, id)",
    "lines": "tenant text, id text, sale text, PRIMARY KEY (tenant, id), "
    "FOREIGN KEY (tenant, sale) REFERENCES sales ON UPDATE CASCADE",
}


@pytest.fixture
def tenants(pair):
    """The key of a line has only a part of its sale's key."""
    first_rows = (
        "INSERT INTO tenants VALUES ('A'), ('B'), ('C'); INSERT INTO sales VALUES ('A', 'x'), ('B', 'y');"
        "INSERT INTO lines VALUES ('A', '1', 'x'), ('B', '1', 'y')"
    )
    pair.allows_mirror = False
    keys = {name: ["tenant", "id"] for name in ("sales", "lines")}
    pair.connect(TENANTS, first_rows, two_way=False, key_columns=keys, extra="verify = false")
    return pair


def test_a_move_that_would_carry_rows_out_of_sight_waits_until_foreign_keys_can_be_turned_off(tenants):
    tenants.run(
        "DELETE FROM lines WHERE tenant = 'B'; UPDATE sales SET tenant = 'C' WHERE tenant = 'B';"
        "UPDATE sales SET tenant = 'B' WHERE tenant = 'A'"
    )
    tenants.until(lambda: any("would also change keys of lines" in each["reason"] for each in tenants.letters()))
    assert not tenants.cascades()
    tenants.copy.allows_mirror = True
    tenants.wait(60)
    tenants.agree()


@pytest.mark.parametrize("table", ["tenants SET id = 'Z' WHERE id = 'A'", "sales SET id = 'z' WHERE id = 'x'"])
def test_other_moves_of_such_tables_arrive(tenants, table):
    tenants.run(f"UPDATE {table}")
    tenants.agree()
