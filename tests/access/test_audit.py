"""The audit log: what it records, its bounds, and what verification finds."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

import crdtsync
from crdtsync.access import LOCAL, audit, chain
from crdtsync.access.actions import AUDIT_BUCKET
from crdtsync.access.audit import AuditLog
from crdtsync.access.chain import Entry, Head
from crdtsync.errors import Denied, DiskFull
from crdtsync.testing import Cluster
from tests.access.conftest import Secured

CHAIN = chain.chain_id("a", chain.ACTIONS)


class Logged:
    """A node whose log has five entries."""

    def __init__(self, node: crdtsync.Node) -> None:
        self.node, self.bucket, self.log = node, node.bucket(AUDIT_BUCKET), AuditLog(node)
        for number in range(1, 6):
            self.log.record(LOCAL, "act", str(number))
        self.entries = {each["seq"]: Entry(**each) for each in self.log.tail()}

    def put(self, entry: Entry, key: str = "") -> None:
        self.bucket.lwwregister(key or chain.key_of(entry)).set(msgspec.json.encode(entry).decode())

    def delete(self, *positions: int) -> None:
        for seq in positions:
            self.bucket.delete(chain.key_of(self.entries[seq]))

    def edit(self, seq: int, rehash: bool) -> None:
        entry = msgspec.structs.replace(self.entries[seq], user="someone else")
        self.delete(seq)
        self.put(msgspec.structs.replace(entry, hash=entry.digest()) if rehash else entry)

    def roll_back(self, seq: int) -> None:
        self.delete(*range(seq + 1, 6))
        head = Head("a", chain.ACTIONS, seq, self.entries[seq].hash)
        self.bucket.lwwregister(chain.HEADS + CHAIN).set(msgspec.json.encode(head).decode())

    def problems(self, *anchors: Head) -> str:
        return " ".join(problem for report in self.log.verify(anchors) for problem in report["problems"])


@pytest.fixture
def logged() -> Iterator[Logged]:
    with crdtsync.open(None, name="a") as node:
        yield Logged(node)


@pytest.mark.parametrize(
    ("damage", "found"),
    [
        (lambda log: log.edit(3, rehash=False), "Entry 3 was changed"),
        (lambda log: log.edit(3, rehash=True), "Entry 4 does not follow from entry 3"),
        (lambda log: log.edit(5, rehash=True), "Entry 5 is not the one"),
        (lambda log: log.delete(2, 3), "Entries 2 to 3 are missing"),
        (lambda log: log.delete(1), "Entry 1 is missing"),
        (lambda log: log.delete(4, 5), "truncated: entries 4 to 5"),
        (lambda log: log.delete(1, 2, 3, 4, 5), "truncated: entries 1 to 5"),
        (lambda log: log.bucket.delete(chain.HEADS + CHAIN), "last entry is missing"),
        (lambda log: log.bucket.lwwregister(chain.key_of(log.entries[2])).set(7), "is not an audit entry"),
    ],
)
def test_verify_finds(logged: Logged, damage: Callable[[Logged], None], found: str) -> None:
    assert logged.problems() == ""
    damage(logged)
    assert found in logged.problems()


def test_a_consistent_rollback_is_found_by_an_anchor_or_the_next_entry(logged: Logged) -> None:
    anchor = Head("a", chain.ACTIONS, 5, logged.entries[5].hash)
    assert logged.problems(anchor) == ""
    logged.roll_back(3)
    assert logged.problems() == ""
    assert "truncated" in logged.problems(anchor)
    logged.log.record(LOCAL, "act")
    assert "Entries 4 to 5 are missing" in logged.problems()


def test_a_node_that_lost_its_last_entries_forks_its_chain_and_overwrites_nothing(logged: Logged) -> None:
    logged.roll_back(3)
    restarted = AuditLog(logged.node)
    restarted.record(LOCAL, "after the crash")
    restarted.flush()
    for seq in (4, 5):  # they return from a peer
        logged.put(logged.entries[seq])
    (report,) = restarted.verify()
    assert (report["entries"], report["problems"]) == (6, [])
    assert "forks at entry 4" in report["notes"][0]


def test_retention_bounds_a_chain_by_size_and_age(logged: Logged, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "ENTRIES_MAX", 10)
    for _ in range(445):
        logged.log.record(LOCAL, "act")
    (report,) = logged.log.verify()
    assert (report["first"], report["entries"], report["problems"]) == (441, 10, [])
    assert len(list(logged.bucket.keys(chain.ENTRIES))) == 10
    monkeypatch.setitem(audit.RETENTION, chain.ACTIONS, -60)
    logged.log.record(LOCAL, "act")
    assert logged.log.tail() == [] and logged.problems() == ""


def test_entries_wait_while_the_store_fails_and_an_overflow_is_recorded(
    logged: Logged, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: Any) -> None:
        raise DiskFull("The disk is full.")

    with monkeypatch.context() as patch:
        patch.setattr(audit, "QUEUE_MAX", 2)
        patch.setattr(logged.log, "_append", full)
        for _ in range(5):
            logged.log.record(LOCAL, "later")
        assert len(logged.log.tail()) == 5
    last = [(entry["action"], entry["count"]) for entry in logged.log.tail(3)]
    assert last == [("later", 1), ("later", 1), ("audit.overflow", 3)]


def test_repeated_denials_and_writes_are_counted_without_values(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit, "WINDOW", 3600)
    reader, writer = secured.client("alice", "reader"), secured.client("bob", "writer")
    for _ in range(25):
        writer.lwwregister("k").set("a private value")
        with pytest.raises(Denied):
            reader.lwwregister(reader.config.token).set("a private value")
    secured.server.stop()
    counts = {user: [each["count"] for each in secured.guard.audit.tail(user=user)] for user in ("alice", "bob")}
    assert counts == {"alice": [1] * 10 + [15], "bob": [1, 24]}
    stored = repr(list(secured.node.bucket(AUDIT_BUCKET).items()))
    assert "private" not in stored and reader.config.token[-64:] not in stored


def test_a_chain_continues_after_a_restart(tmp_path: Path) -> None:
    for seq in (1, 2):
        with crdtsync.open(tmp_path) as node:
            log = AuditLog(node)
            log.record(LOCAL, "act")
            assert [(report["seq"], report["problems"]) for report in log.verify()] == [(seq, [])]


def test_every_node_has_the_entries_of_all_in_time_order() -> None:
    with Cluster(2) as cluster:
        logs = [AuditLog(node) for node in cluster]
        for number in range(4):
            logs[number % 2].record(LOCAL, "act", str(number))
            logs[number % 2].flush()
        cluster.wait_converged(60)
        for log in logs:
            assert [entry["target"] for entry in log.tail(3)] == ["1", "2", "3"]
            assert [entry["node"] for entry in log.tail(target="1")] == ["node1"]
            assert [report["problems"] for report in log.verify()] == [[], []]


def test_an_edge_node_stops_serving_without_a_warning_about_the_log(caplog: pytest.LogCaptureFixture) -> None:
    with (
        crdtsync.open(None, listen="127.0.0.1:0") as server,
        crdtsync.open(None, role="edge", join=server.address) as edge,
    ):
        crdtsync.serve(edge, serve="127.0.0.1:0").stop()
    assert "audit" not in caplog.text
