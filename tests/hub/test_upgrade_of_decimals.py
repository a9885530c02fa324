"""A hub of 0.7.0 with a file by hand has merged different rows, and has read SQLite's decimals as floats."""

import json
from contextlib import ExitStack

import pytest

from tests.hub.test_upgrade_from_release import NEW, PATIENCE, Member, backfills_of, unpacked
from tests.hub.whole_databases.databases import SQLite
from tests.system.integration.waiting import until

FILE = """
entities.item = { resource = "items", fields = { name = "lww", price = "lww", balance = "sum" } }
systems.east = { type = "sqlite", path = "east.db" }
systems.west = { type = "sqlite", path = "west.db" }
flows = [{ system = ["east", "west"], entity = "item", direction = "both" }]
"""
TABLE = "CREATE TABLE items (id text PRIMARY KEY, name text, price decimal(10, 2), balance decimal(10, 2))"


@pytest.mark.long
@pytest.mark.timeout(600)
def test_it_goes_on_without_a_question_a_copy_or_an_edit_of_its_own(tmp_path, tmp_path_factory):
    both = east, west = SQLite(tmp_path / "east.db"), SQLite(tmp_path / "west.db")
    for each, name in zip(both, ("lamp", "desk"), strict=True):
        each.run(TABLE, f"INSERT INTO items VALUES ('a', '{name}', 0.1, 1.25)")
    (tmp_path / "hub.toml").write_text(FILE)
    member = Member(tmp_path, "a", tmp_path / "hub.toml")

    def both_have(*row):
        until(lambda: all(each.run("SELECT name, price, balance FROM items") == [row] for each in both), PATIENCE)

    with ExitStack() as stack:
        stack.callback(member.kill)
        member.start(unpacked("0.7.0", tmp_path_factory))
        both_have("lamp", 0.1, 1.25)
        until(lambda: all(row["phase"] == "following" for row in member.status()["flows"]), PATIENCE)
        backfills = backfills_of(member)
        member.stop()
        for price, balance in ((0.3, 1.75), (0.7, 2.25)):  # the second start finds what the first has stored
            west.run(f"UPDATE items SET price = {price}, balance = balance + 0.25")
            east.run(f"UPDATE items SET name = 'lamp {price}', balance = balance + 0.25")
            member.start(NEW)
            both_have(f"lamp {price}", price, balance)
            assert member.command(NEW, "verify").returncode == 0 and backfills_of(member) == backfills
            assert json.loads(member.run(NEW, "conflicts", "list", "-o", "json")) == []
            member.stop()
