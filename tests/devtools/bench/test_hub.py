"""The hub's workloads: the group covers its targets, and its checks notice changes that do not arrive."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from crdtsync.cli.commands.bench import chosen
from crdtsync.devtools.bench.adapters import adapter, postgres_server
from crdtsync.devtools.bench.drivers import hub_webhooks
from tests.devtools.bench.test_everyday import failed, sample


def require(system: str) -> None:
    if reason := adapter(system).missing():
        pytest.skip(reason)


def test_group_has_every_hub_target() -> None:
    assert {target.id for each in chosen(("hub",)) for target in each.targets} == {"H1", "H2", "H3", "H4"}


def test_missing_servers_are_reported(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(postgres_server, "binaries", lambda: None)
    monkeypatch.setenv("DEBEZIUM_PYTHON", str(tmp_path / "python"))
    assert "PostgreSQL is not installed" in adapter("hub-postgres-redis").missing()
    assert "set DEBEZIUM_PYTHON" in adapter("debezium").missing()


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
