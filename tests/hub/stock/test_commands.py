"""The commands show what each answer about a lost log leads to."""

import re

import pytest

from tests.hub.ids.databases import SQLite
from tests.hub.stock.test_restored_hub import FILE
from tests.hub.test_upgrade_from_release import NEW, PATIENCE, Member
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long


def test_one_answer_settles_all_levels_as_shown(tmp_path, request):
    erp, member = SQLite("erp", tmp_path), Member(tmp_path, "a", tmp_path / "hub.toml")
    request.addfinalizer(member.kill)
    erp("CREATE TABLE products (sku varchar(20) PRIMARY KEY, stock integer)")
    erp("INSERT INTO products VALUES ('A', 9), ('B', 9)")
    member.file.write_text(FILE.format(settings=erp.settings))
    member.start(NEW)
    with member.state() as store:
        until(lambda: store.bucket.get("product:B"), PATIENCE)
        for sku in "AB":
            store.bucket.map(f"product:{sku}").ledger("stock").post("sale", -1)
    until(lambda: erp("SELECT max(stock) FROM products")[0][0] == 8, PATIENCE)
    member.stop()
    erp("UPDATE products SET stock = 147")
    erp("DELETE FROM crdtsync_erp_changes")
    member.start(NEW)
    until(lambda: member.status()["open_conflicts"] == 2, PATIENCE)

    (id,) = re.findall(r"incident-\w+", member.command(NEW, "conflicts", "list").stderr)
    shown = member.run(NEW, "conflicts", "show", id)
    assert re.findall(r"stock +hub 8, erp 147 +(\d+)", shown) == ["147", "147", "8", "8"]
    assert "with the side hub" in member.run(NEW, "conflicts", "resolve", id, "--side", "hub", "--reason", "A slip")
    until(lambda: erp("SELECT max(stock) FROM products")[0][0] == 8, PATIENCE)
