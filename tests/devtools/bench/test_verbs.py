"""The workload `verbs`: every public verb has a row, and a call that does other work than its peer is noticed."""

from __future__ import annotations

import inspect
import re
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync import handles
from crdtsync.datatypes.registry import VERBS
from crdtsync.devtools.bench import workload
from crdtsync.devtools.bench.adapters import adapter
from crdtsync.devtools.bench.adapters.interfaces import EmbeddedCalls
from crdtsync.devtools.bench.drivers import verbs
from crdtsync.devtools.bench.results import Sample
from crdtsync.devtools.bench.sample import Task, params_of
from crdtsync.devtools.bench.verbs import table
from crdtsync.devtools.bench.verbs.statements import names_in
from crdtsync.django import Cache
from crdtsync.redis.commands.table import COMMANDS, CONNECTION

WORKLOAD = workload.find("verbs")
OPERATORS = set(table.OPERATORS.values())
HANDLES = {
    name.lower(): kind
    for name in crdtsync.__all__
    if isinstance(kind := getattr(handles, name, None), type) and issubclass(kind, handles.Handle)
}
# What has no row, because Redis has no single call that does its work.
STREAMS = {"consumer", "consumers", "delete_consumer", "index", "live", "stream", "watch", "start_watcher"}
REPLICATION = {
    "absences", "answer", "attach", "boundedcounter.reclaim", "call", "clock", "detach", "digest", "evict", "forget",
    "hold_replication", "holders", "join", "leave", "members", "online", "pending", "rescue", "revoke", "session",
    "set_buckets", "staleness", "sync_now", "token", "unsent", "wait_for",
}  # fmt: skip
UPKEEP = {
    "address", "aio", "backup", "backup_stream", "bucket", "buckets", "close", "closed", "compact", "deadline",
    "health", "name", "restore", "state", "status", "sync", "warnings",
}  # fmt: skip
needs_redis = pytest.mark.skipif(bool(EmbeddedCalls.missing()), reason=EmbeddedCalls.missing())


def public(kind: type) -> set[str]:
    """Return the names of a class's methods and properties, without those that only make a handle."""
    names = {name for name in dir(kind) if name in OPERATORS or not (name.startswith("_") or name.isupper())}
    return names - HANDLES.keys()


def sample(directory: Path, only: str = "") -> Sample:
    task = Task("verbs", "crdtsync-verbs-embedded", WORKLOAD.at("quick") | {"only": only}, str(directory), seed=1)
    return verbs.measure(task, params_of(verbs, task.params))


def test_every_verb_of_the_store_has_a_row() -> None:
    wanted = {f"{name}.{verb}" for name, kind in HANDLES.items() for verb in public(kind) - {"key", "path"}}
    wanted |= public(crdtsync.Node) | public(crdtsync.Client) | public(crdtsync.SharedStore)
    assert wanted - {row.name.partition(",")[0] for row in table.STORE} == STREAMS | REPLICATION | UPKEEP


def test_every_operation_of_the_http_api_has_a_row() -> None:
    posted = {name for row in table.STORE for name in re.findall(r"post\(k, '([\w.]+)'", row.http)}
    steps_of_other_calls = {
        "delete", "delete_step", "increment", "locked", "lwwregister.assign", "map.ensure", "map.retain", "require",
        "map.require_plain",
        "unchanged", "unlock", "unlocked", "untouched",
    }  # fmt: skip
    imports = {name for name in VERBS if name.endswith(".load")}
    assert VERBS.keys() - posted - imports == steps_of_other_calls | {"boundedcounter.reclaim"}


def test_every_redis_command_on_data_has_a_row() -> None:
    wanted = {name.decode() for name in COMMANDS} - {each.name for each in CONNECTION.commands}
    lacking = {name for name in wanted - {row.name for row in table.COMMANDS} if "SUB" not in name}
    ends_of_transactions, whole_server = {"MULTI", "EXEC", "DISCARD", "UNWATCH"}, {"FLUSHALL", "FLUSHDB", "SCRIPT"}
    assert lacking == ends_of_transactions | whole_server


def test_every_method_of_the_django_cache_has_a_row() -> None:
    blocking = {name for name in public(Cache) if not inspect.iscoroutinefunction(getattr(Cache, name))}
    no_calls = {"close", "get_backend_timeout", "make_and_validate_key", "make_key", "open", "validate_key"}
    assert blocking - {row.name for row in table.DJANGO} == no_calls | {"__contains__"}  # which is `has_key`


@pytest.mark.parametrize("system", WORKLOAD.systems)
def test_rows_have_distinct_names_and_call_the_verb_that_they_name(system: str) -> None:
    kind: Any = adapter(system)
    assert len({row.name for row in kind.rows}) == len(kind.rows)
    for row in kind.rows:
        assert names_in(row.name.partition(",")[0]) - OPERATORS <= names_in(row.call), row.name


@needs_redis
def test_embedded_calls_do_what_redis_does(tmp_path: Path) -> None:
    """The other interfaces run in test_workloads.py."""
    found = sample(tmp_path)
    assert found.right, found.checks
    ratios = {name: value for name, value in found.figures.items() if name.startswith("ratio@")}
    assert {"ratio@orset.value", "ratio@orset.value, large", "ratio@flag.value"} <= ratios.keys()
    assert found.figures["worst_ratio"] == max(ratios.values())


@needs_redis
def test_lost_write_lost_expiry_and_wrong_read_are_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    real = crdtsync.MVRegister.set
    monkeypatch.setattr(crdtsync.MVRegister, "resolve", lambda self, value: None)
    monkeypatch.setattr(crdtsync.MVRegister, "set", lambda self, value, ttl=None: real(self, value))
    monkeypatch.setattr(crdtsync.MVRegister, "exists", False)
    (check,) = sample(tmp_path, "mvregister").checks
    wrong = {name.removesuffix(", large") for name in check.detail.split("; ")}
    assert not check.ok and wrong == {"mvregister.resolve", "mvregister.set, with ttl", "mvregister.exists"}
