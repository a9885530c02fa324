"""Release 0.4.0 writes Delta tables.  This version then goes on with its file, its state and those tables."""

import subprocess
from contextlib import ExitStack
from decimal import Decimal

import pytest

from tests.hub.test_upgrade_from_release import NEW, PATIENCE, Member, invocation, unpacked
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

COLUMNS = ("id", "name", "credit", "born")


@pytest.mark.parametrize("mode", ["current", "history"])
def test_the_tables_of_release_0_4_are_kept_and_continued(shop, lake, tmp_path, tmp_path_factory, mode):
    release, file = unpacked("0.4.0", tmp_path_factory), tmp_path / "hub.toml"
    shop.run("ALTER TABLE customer ADD born DATE", "UPDATE customer SET born = '1815-12-10' WHERE id = 1")
    init = invocation(release, "hub", "init", file, "--from", shop.url, "--to", lake.url)
    subprocess.run(**init, check=True, capture_output=True)
    text, usual = file.read_text(), '\nmode = "current"\nevery = "10s"'
    assert usual in text
    file.write_text(text.replace(usual, f'\nmode = "{mode}"\nevery = "500ms"'))
    member = Member(tmp_path, "a", file)

    def current():
        if mode == "current":
            return lake.rows("customer", "name", "credit")
        return [
            row[:2]
            for row in lake.rows("customer", "name", "credit", "_current", "_deleted")
            if row[2:] == (True, False)
        ]

    def is_verified():
        return member.command(NEW, "verify").returncode == 0 and member.status()["state"] == "healthy"

    with ExitStack() as stack:
        stack.callback(member.kill)
        member.start(release)
        until(lambda: lake.rows("customer", "name") == [("Ada",), ("Grace",)], PATIENCE)
        shop.run("UPDATE customer SET credit = 1 WHERE id = 2")
        until(lambda: current() == [("Ada", Decimal("10.50")), ("Grace", Decimal("1.00"))], PATIENCE)
        member.stop()
        before, table = lake.rows("customer", *COLUMNS), lake.table("customer")

        member.start(NEW)
        until(is_verified, PATIENCE)
        assert (lake.rows("customer", *COLUMNS), lake.table("customer").version()) == (before, table.version())

        shop.run(
            "UPDATE customer SET credit = 2 WHERE id = 1",
            "DELETE FROM customer WHERE id = 2",
            "INSERT INTO customer (id, name) VALUES (3, 'Mary')",
        )
        until(lambda: current() == [("Ada", Decimal("2.00")), ("Mary", None)], PATIENCE)
        until(is_verified, PATIENCE)
        if mode == "history":
            assert set(before) < set(lake.rows("customer", *COLUMNS))
    assert "Traceback" not in member.log.read_text()
