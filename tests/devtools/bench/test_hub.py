"""The hub's workloads: the group covers its targets, and its checks notice changes that do not arrive."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.cli.commands.bench import chosen
from crdtsync.devtools.bench.adapters import adapter, postgres_server
from crdtsync.devtools.bench.adapters.mariadb import MariaDBOrders
from crdtsync.devtools.bench.adapters.orders import Orders
from crdtsync.devtools.bench.drivers import hub_size, hub_webhooks
from tests.devtools.bench.test_everyday import failed, sample


def require(system: str) -> None:
    if reason := adapter(system).missing():
        pytest.skip(reason)


def test_group_has_every_hub_target() -> None:
    found = {target.id for each in chosen(("hub",)) for target in each.targets}
    assert found == {f"H{n}" for n in (*range(1, 16), *range(17, 26))} | {f"W{n}" for n in range(1, 12)}


def test_missing_servers_are_reported(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(postgres_server, "binaries", lambda: None)
    monkeypatch.setenv("DEBEZIUM_PYTHON", str(tmp_path / "python"))
    assert "PostgreSQL is not installed" in adapter("hub-postgres-redis").missing()
    assert "set DEBEZIUM_PYTHON" in adapter("debezium").missing()


@pytest.mark.long
def test_acknowledged_webhook_without_a_record_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real = hub_webhooks._request
    monkeypatch.setattr(hub_webhooks, "_request", lambda secret, id: real(secret, max(id, 1)))
    checks = sample("hub-webhooks", "hub-webhooks", tmp_path).checks
    assert failed(checks) == ["nothing is lost with kill -9", "the store has the records"]


@pytest.mark.long
def test_record_that_is_missing_in_redis_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    require("hub-postgres-redis")
    kind: Any = adapter("hub-postgres-redis")
    real = kind.checks
    monkeypatch.setattr(kind, "checks", lambda self, *rest: self.cache.delete("record:7") and real(self, *rest))
    assert failed(sample("hub-changes", "hub-postgres-redis", tmp_path).checks) == ["Redis has every record"]


@pytest.mark.long
def test_debezium_reads_every_change(tmp_path: Path) -> None:
    require("debezium")
    found = sample("hub-changes", "debezium", tmp_path)
    assert found.checks and found.right, found.checks


@pytest.mark.long
@pytest.mark.parametrize(
    ("workload", "system"),
    [
        ("hub-tables", "hub-one-way"),
        ("hub-tables", "hub-verifying"),
        ("hub-tables", "hub-pgbench"),
        ("hub-tables", "hub-mariadb"),
        ("hub-verification", "hub-one-way"),
    ],
)
def test_one_way_hub_copies_the_table(workload: str, system: str, tmp_path: Path) -> None:
    require(system)
    found = sample(workload, system, tmp_path)
    assert found.checks and found.right, found.checks


@pytest.mark.long
@pytest.mark.parametrize(
    ("server", "change", "check"),
    [
        ("target", "total = total + 0.01", "both tables are equal"),
        ("source", "total = total", "nothing is written back to the source"),
    ],
)
def test_stray_write_to_a_table_is_noticed(
    server: str, change: str, check: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    require("postgres-replication")

    def write(self: Any) -> None:
        getattr(self, server).server.query(f"UPDATE orders SET {change} WHERE id = 7")

    monkeypatch.setattr(adapter("postgres-replication"), "settle", write)
    assert failed(sample("hub-tables", "postgres-replication", tmp_path).checks) == [check]


@pytest.mark.long
def test_a_write_to_mariadb_counts_only_in_the_table_of_orders(tmp_path: Path) -> None:
    require("hub-mariadb")
    with closing(MariaDBOrders(tmp_path)) as orders:
        orders.insert(range(10), 10)
        before = orders.versions()
        orders.query("CREATE TABLE marks SELECT 1 AS counter")
        assert orders.versions() == before
        orders.query("UPDATE orders SET total = total + 1 WHERE id = 7")
        assert orders.versions() != before


@pytest.mark.long
def test_backlog_has_not_arrived_while_an_earlier_row_is_missing(tmp_path: Path) -> None:
    require("postgres-replication")
    with closing(postgres_server.Postgres(tmp_path)) as server:
        orders, late = Orders(server), [range(3, 4), range(0)]
        orders.insert(range(3), 10)
        orders.insert(range(4, 10), 10)
        polled = []

        def wait_for(done: Any) -> None:
            polled.append(done())
            orders.insert(late.pop(), 10)

        orders.arrival(range(10), "new", wait_for)
    assert polled == [True, False]  # first the last row, then the missing one


@pytest.mark.long
def test_settled_store_is_measured_with_an_empty_event_log(tmp_path: Path) -> None:
    require("hub-settled")
    found = sample("hub-size", "hub-settled", tmp_path)
    assert found.checks and found.right, found.checks
    assert "the event log is empty" in {check.what for check in found.checks}
    assert found.figures["size"] > 0


@pytest.mark.long
def test_change_log_does_not_count_towards_the_size(tmp_path: Path) -> None:
    for name, changes in (("with", 3000), ("without", 1)):
        with crdtsync.open(tmp_path / name) as node:
            node.map("record:1").update({"status": "new"})
            node.set_many([f"{hub_size.CHANGE_LOG}{number}" for number in range(changes)], ["change"] * changes)
    assert hub_size.compacted_bytes(tmp_path / "with") == hub_size.compacted_bytes(tmp_path / "without")
    with crdtsync.open(tmp_path / "with") as node:
        assert list(node.keys()) == ["record:1"]
