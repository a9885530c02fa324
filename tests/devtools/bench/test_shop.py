"""The workloads of a shop's database: every system does the work, and the checks notice a copy that is wrong."""

from __future__ import annotations

import pytest

from crdtsync.devtools.bench import workload
from crdtsync.devtools.bench.adapters import adapter, shop_peers
from crdtsync.devtools.bench.adapters.shop import Sizes
from crdtsync.devtools.bench.adapters.shop_restores import RestoredHub
from crdtsync.devtools.bench.adapters.stock import HubLedger
from crdtsync.devtools.bench.drivers import hub_recovery
from tests.devtools.bench.test_everyday import failed, sample
from tests.devtools.bench.test_hub import require

EQUAL, STRUCTURE = "all tables are equal", "the indexes and foreign keys are there"
WROTE, DELETED = "the recovery wrote no row", "the recovery deleted no row"
WENT_BACK = "the hub has gone back to its backup"
CASES = [(name, system) for name in ("hub-shop-copy", "hub-shop-changes") for system in workload.find(name).systems]
CASES += [("hub-counter-copy", "hub-shop-counter"), ("hub-two-way-changes", "hub-shop-counter")]


@pytest.mark.parametrize("rows", [100, 2499, 110_000, 5_000_001])
def test_tables_have_the_rows_together_and_over_half_are_lines(rows):
    sizes = Sizes.of(rows)
    assert sum(sizes) == rows and min(sizes) > 0 and sizes.order_lines > rows / 2


@pytest.mark.parametrize("peer", ["bucardo", "pgloader"])
def test_peer_that_is_not_installed_says_how_to_get_it(peer, monkeypatch):
    require("hub-shop-from-mariadb")
    monkeypatch.setattr(shop_peers, "program", lambda name: "")
    assert f"apt-get install {peer}" in adapter(peer).missing()


@pytest.mark.long
@pytest.mark.parametrize(("name", "system"), [*CASES, ("hub-shop-growth", "hub-shop-10x")])
def test_system_does_the_work(name, system, tmp_path):
    require(system)
    found = sample(name, system, tmp_path)
    assert found.right and {EQUAL, STRUCTURE} <= {check.what for check in found.checks}, found.checks
    assert found.figures["rate"] > 0
    assert not system.startswith("hub-") or found.figures["memory"] > 10


@pytest.mark.long
@pytest.mark.parametrize(
    ("system", "damage", "check"),
    [
        ("pg-dump", "UPDATE order_lines SET price = price + 0.01 WHERE id = 7", EQUAL),
        ("pg-dump", "DROP INDEX orders_placed", STRUCTURE),
        ("pg-dump", "ALTER TABLE orders DROP CONSTRAINT orders_customer_id_fkey", STRUCTURE),
        ("pgloader", "UPDATE order_lines SET order_id = order_id + 1 WHERE id = 7", EQUAL),
    ],
)
def test_damaged_copy_is_noticed(system, damage, check, tmp_path, monkeypatch):
    require(system)
    monkeypatch.setattr(adapter(system), "settle", lambda self: self.target.query(damage))
    assert failed(sample("hub-shop-copy", system, tmp_path).checks) == [check]


@pytest.mark.long
def test_restored_hub_recovers(tmp_path):
    require("hub-shop-restored")
    found = sample("hub-recovery", "hub-shop-restored", tmp_path)
    assert found.right and {EQUAL, WROTE, DELETED, WENT_BACK} <= {check.what for check in found.checks}, found.checks
    assert found.figures.keys() == hub_recovery.UNITS.keys() and min(found.figures.values()) > 0


@pytest.mark.long
def test_recovery_that_touches_rows_or_follows_no_restore_is_noticed(tmp_path, monkeypatch):
    """The databases are equal in the end, and the row that is written keeps its values."""
    require("hub-shop-restored")
    real = RestoredHub.recover

    def recover(self):
        real(self)
        self.target.query("UPDATE customers SET name = name WHERE id = 7; DELETE FROM order_lines WHERE id = 7")
        self.hub.wait_for(lambda: not self.source.query("SELECT 1 FROM order_lines WHERE id = 7"))

    monkeypatch.setattr(RestoredHub, "restore", RestoredHub._stop)
    monkeypatch.setattr(RestoredHub, "recover", recover)
    assert failed(sample("hub-recovery", "hub-shop-restored", tmp_path).checks) == [WENT_BACK, WROTE, DELETED]


@pytest.mark.long
def test_level_that_does_not_last_is_noticed(tmp_path, monkeypatch):
    require("hub-ledger")
    real = HubLedger.settle

    def settle(self):
        real(self)
        if self.source.query("SELECT 1 FROM order_lines"):
            self.cache.set("products:7", '{"stock": 1000000}')

    monkeypatch.setattr(HubLedger, "settle", settle)
    assert failed(sample("hub-stock", "hub-ledger", tmp_path).checks) == ["Redis still has every level"]
