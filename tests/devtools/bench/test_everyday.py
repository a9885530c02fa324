"""The everyday workloads: the group covers its targets, and its checks notice a system that skips work."""

from __future__ import annotations

import math
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from crdtsync.cli.commands.bench import chosen
from crdtsync.devtools.bench import workload
from crdtsync.devtools.bench.adapters import adapter, open_adapter
from crdtsync.devtools.bench.drivers import counter_calls, driver, durable_writes
from crdtsync.devtools.bench.results import Check, Sample
from crdtsync.devtools.bench.sample import Task, params_of
from tests.lengths import first_rows


def sample(name: str, system: str, directory: Path) -> Sample:
    found = workload.find(name)
    task, module = Task(found.driver, system, found.at("quick"), str(directory), seed=1), driver(found.driver)
    return module.measure(task, params_of(module, task.params))


def failed(checks: list[Check]) -> list[str]:
    return [check.what for check in checks if not check.ok]


def test_group_has_every_everyday_target_as_a_ratio() -> None:
    targets = [target for each in chosen(("everyday",)) for target in each.targets]
    assert sorted(target.id for target in targets) == ["E1", "E2", "E2", "E2", "E3", "E4", "E5", "E6", "E7", "L1"]
    assert all(target.relative for target in targets)


@pytest.mark.parametrize(
    ("name", "system", "loop", "check"),
    first_rows(
        [
            ("record-writes", "sqlite-records", "writer", "every record is stored"),
            ("record-ycsb-a", "crdtsync-records", "mixer", "every update is stored"),
            ("record-ycsb-c", "sqlite-records", "mixer", "reads return the latest record"),
            ("record-feed", "crdtsync-records", "backlog_reader", "every record arrives once and complete"),
            ("register-reads", "lmdb-msgspec", "reader", "reads return the stored value"),
            ("watched-writes", "crdtsync-registers", "writer", "every register has its last value"),
        ]
    ),
)
def test_skipped_last_operations_are_noticed(
    name: str, system: str, loop: str, check: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = getattr(adapter(system), loop)

    def shortened(self: Any, work: Any) -> Any:
        return real(self, dict(list(work.items())[:-5]) if isinstance(work, dict) else work[:-5])

    monkeypatch.setattr(adapter(system), loop, shortened)
    assert check in failed(sample(name, system, tmp_path).checks)


@pytest.mark.long
def test_lost_increments_are_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real = counter_calls.increment
    monkeypatch.setattr(counter_calls, "increment", lambda counters, *rest: real(counters[:-1], *rest))
    monkeypatch.setattr(adapter("crdtsync-counters"), "survives_kill", False)  # so that the sample closes its node
    checks = sample("counter-calls", "crdtsync-counters", tmp_path).checks
    assert failed(checks) == ["every counter has every increment"]


@pytest.mark.parametrize("name", ["record-writes", "counter-calls"])
def test_store_that_is_empty_after_a_kill_is_noticed(name: str, tmp_path: Path) -> None:
    found = workload.find(name)
    task = Task(found.driver, found.systems[0], found.at("quick"), str(tmp_path), seed=1, expected={})
    module = driver(found.driver)
    assert failed(module.verify(task, params_of(module, task.params))) == ["nothing is lost with kill -9"]


def test_stale_read_in_ycsb_is_noticed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(adapter("sqlite-normal"), "get_record", lambda self, key: "stale")
    assert failed(sample("ycsb-a", "sqlite-normal", tmp_path).checks) == ["every read gives what was written last"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "system", "figure"),
    [
        ("record-writes", "crdtsync-records", "writes"),
        ("record-writes", "sqlite-records", "writes"),
        ("record-ycsb-a", "crdtsync-records", "rate"),
        ("record-feed", "crdtsync-records", "backlog"),
        ("durable-one", "sqlite", "rate"),
        ("ycsb-a", "sqlite-normal", "rate"),
    ],
)
def test_closing_the_store_counts_as_writing(
    name: str, system: str, figure: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = adapter(system).reopen
    monkeypatch.setattr(adapter(system), "reopen", lambda self: real(self) + math.inf)
    monkeypatch.setattr(adapter(system), "survives_kill", False)  # so that the sample closes its node
    assert sample(name, system, tmp_path).figures[figure] == 0


@pytest.mark.parametrize("system", ["sqlite", "sqlite-normal", "sqlite-records"])
def test_sqlite_keeps_its_files_to_itself(system: str, tmp_path: Path) -> None:
    with closing(open_adapter(system, tmp_path)) as opened:
        opened.reopen()
        modes = [opened.connection.execute(f"PRAGMA {name}_mode").fetchone()[0] for name in ("locking", "journal")]
    assert modes == ["exclusive", "wal"]


def test_thread_that_starts_after_the_time_is_up_still_commits(tmp_path: Path) -> None:
    with closing(open_adapter("sqlite", tmp_path)) as system:
        commits, _ = durable_writes.commit_for([durable_writes.Worker(system, 0, 1)], 0.0)
        assert (len(commits[0]), system.committed()) == (1, 1)
