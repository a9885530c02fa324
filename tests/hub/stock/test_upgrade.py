"""Release 0.5 has asked about a level after its restore, and this version gets the answer."""

import re
import shutil

import pytest

from tests.hub.ids.databases import SQLite
from tests.hub.stock.test_restored_hub import FILE
from tests.hub.test_upgrade_from_release import NEW, PATIENCE, Member, unpacked
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long


def test_an_open_question_shows_its_results_and_takes_a_count(tmp_path, tmp_path_factory, request):
    old, erp, file = unpacked("0.5.0", tmp_path_factory), SQLite("erp", tmp_path), tmp_path / "hub.toml"
    erp("CREATE TABLE products (sku varchar(20) PRIMARY KEY, stock integer)")
    erp("INSERT INTO products VALUES ('A', 100)")
    file.write_text(FILE.format(settings=erp.settings))
    member = Member(tmp_path, "a", file)
    request.addfinalizer(member.kill)

    def sell(units):
        with member.state() as store:
            until(lambda: store.bucket.get("product:A"), PATIENCE)
            store.bucket.map("product:A").ledger("stock").post(f"sale-{units}", -units)

    def run_old_hub(units, level):
        member.start(old)
        sell(units)
        until(lambda: erp("SELECT stock FROM products")[0][0] == level, PATIENCE)
        member.run(old, "verify")
        member.stop()

    run_old_hub(1, 99)
    shutil.copytree(tmp_path / "a", tmp_path / "backup")
    run_old_hub(2, 97)
    erp("UPDATE products SET stock = 70")
    shutil.rmtree(tmp_path / "a")
    (tmp_path / "backup").rename(tmp_path / "a")
    member.start(old)
    until(lambda: member.status()["open_conflicts"], PATIENCE)
    (id,) = re.findall(r"^[0-9a-f]{12}", member.run(old, "conflicts", "list"), re.M)
    member.stop()

    member.start(NEW)
    sell(3)
    shown = member.run(NEW, "conflicts", "show", id)
    assert re.findall(r"With --side (\w+):\n.*\nproduct:A +stock .*erp 70 +(\d+)", shown) == [
        ("erp", "67"),
        ("hub", "96"),
    ]
    member.run(NEW, "conflicts", "resolve", id, "--value", 70, "--reason", "Counted")
    sell(4)
    until(lambda: erp("SELECT stock FROM products")[0][0] == 66, PATIENCE)
    assert member.status()["open_conflicts"] == 0
