"""A three-node cluster of an earlier release is upgraded one node at a time, while the other two take writes."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.replication.sync.transfers import SNAPSHOT_ROWS
from tests.system.integration.released import PEER_RELEASES, Released, unpack_release
from tests.system.integration.waiting import until

SECONDS = 60.0
ROUNDS = 15  # writes that every running node makes in each phase
PACE = 0.01  # seconds between a node's writes
QUICK: dict[str, Any] = {"heartbeat_interval": 0.3, "pull_interval": 0.3, "reconnect_max": 0.3, "close_timeout": 0.5}
# One round: count it, add its id to two sets, and delete the previous id from the second.
WRITE = (
    "[node.pncounter('rounds').increment(1), node.orset('all').add('{name}{n}'), node.orset('last').add('{name}{n}'),"
    " node.orset('last').discard('{name}{previous}'), node.lwwregister('{name}').set({n})] and None"
)
# With expiry: renew one key, let another expire, and take away the deadline of a third.
EXPIRE = (
    "[node.orset('login').add('{name}{n}'), node.expire('login', 1000), node.lwwregister('brief{n}').set(1, ttl=0.2),"
    " node.map('kept:{name}{n}').update({{'a': 1}}, ttl=1000), node.expire('kept:{name}{n}', None)] and None"
)
# Writes without a pause: add long elements to a hundred sets, and count them.
BURST = (
    "all([node.orset('s%d' % (n % 100)).add('{name}%090d' % n), node.pncounter('adds').increment()]"
    " for n in range({count}))"
)
READ = "[node.pncounter('rounds').value, sorted(node.orset('all').value), sorted(node.orset('last').value)]"


class Member:
    """One directory, opened by the released version in a subprocess or by this one, and the writes that returned."""

    def __init__(self, path: Path, source: Path) -> None:
        self.name, self.path, self.written = path.name, path, 0
        self.old: Released | None = Released(source)
        self.node: crdtsync.Node | None = None
        self.address = ""
        self._lock = threading.RLock()

    def __call__(self, expression: str) -> Any:
        with self._lock:
            return self.old(expression) if self.old is not None else eval(expression, {"node": self.node})

    def running(self) -> bool:
        return self.old is not None or self.node is not None

    def write(self) -> None:
        with self._lock:
            if self.running():
                for write in WRITE, EXPIRE:
                    self(write.format(name=self.name, n=self.written + 1, previous=self.written))
                self.written += 1

    def stop(self, gracefully: bool) -> None:
        with self._lock:
            if self.node is not None:
                self.node.close()
            if self.old is not None:
                if gracefully:
                    self.old("node.close()")
                self.old.stop()
            self.old = self.node = None

    def start_upgraded(self, join: list[str]) -> None:
        """Start with the settings that an operator would now give to every node."""
        self.node = crdtsync.open(self.path, listen="127.0.0.1:0", join=join, bootstrap_expect=3, **QUICK)
        self.address = self.node.address


@contextmanager
def writing(members: list[Member]) -> Iterator[Any]:
    """Write on all members in the background. Yield a function that waits for more writes on each running one."""
    done = threading.Event()

    def write(member: Member) -> None:
        while not done.wait(PACE):
            member.write()

    def more_writes() -> None:
        goals = {member: member.written + ROUNDS for member in members if member.running()}
        until(lambda: any(f.done() for f in futures) or all(m.written >= n for m, n in goals.items()), SECONDS)

    with ThreadPoolExecutor(len(members)) as pool:
        futures = [pool.submit(write, member) for member in members]
        try:
            yield more_writes
        finally:
            done.set()
    for future in futures:
        future.result()  # no write may have failed


@pytest.mark.long
@pytest.mark.parametrize("gracefully", [True, False], ids=["closed", "killed"])
@pytest.mark.parametrize("release", PEER_RELEASES)
def test_rolling_upgrade_under_writes_loses_nothing(tmp_path: Path, gracefully: bool, release: str) -> None:
    source = unpack_release(tmp_path, release)
    with ExitStack() as stack:
        members = [Member(tmp_path / name, source) for name in "abc"]
        for member in members:
            stack.callback(member.stop, gracefully=False)
        for member in members:
            assert member.old is not None and Path(member("crdtsync.__file__")).is_relative_to(source)
            join = [members[0].address] if members[0].address else []
            member.address = member.old.open(member.path, name=member.name, join=join, **QUICK)
        cluster = members[0]("node.status()['cluster']")

        with writing(members) as more_writes:
            for member in members:
                more_writes()
                member.stop(gracefully)
                more_writes()
                member.start_upgraded([other.address for other in members if other is not member])
                token = member("node.token()")
                for other in members:  # the mixed cluster replicates, in both directions
                    other(f"node.wait_for({token!r}, {SECONDS})")
                    member(f"node.wait_for({other('node.token()')!r}, {SECONDS})")
            more_writes()

        deadlines = "len(node.local.store.buckets.get('default').deadlines)"
        until(lambda: all(member(deadlines) == 1 for member in members), SECONDS)
        until(lambda: len({member("node.digest()") for member in members}) == 1, SECONDS)
        everything = sorted(f"{member.name}{n + 1}" for member in members for n in range(member.written))
        for member in members:
            assert member(READ) == [len(everything), everything, [f"{m.name}{m.written}" for m in members]]
            assert [member(f"node.lwwregister({m.name!r}).value") for m in members] == [m.written for m in members]
            assert sorted(member("node.get('login')")) == everything and member("node.ttl('login')") > 800
            assert [len(list(member(f"node.keys({each!r})"))) for each in ("brief", "kept")] == [0, len(everything)]
            status = member("node.status()")
            assert status["cluster"] == cluster and not status["rescue"]
            assert {(each["state"], each["epoch"]) for each in status["members"].values()} == {("member", 1)}
            assert not {"peer_faults", "bad_frame", "started_over"} & set(status["counters"])


@pytest.mark.long
@pytest.mark.parametrize("release", PEER_RELEASES)
def test_snapshots_of_records_pass_between_releases(tmp_path: Path, release: str) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(crdtsync.open(tmp_path / "first", listen="127.0.0.1:0", **QUICK))
        record = {f"field{number}": number for number in range(20)}
        for number in range(SNAPSHOT_ROWS // len(record) + 1):
            first.map(f"record{number}").update(record)
        first.local.store.checkpoint()
        digest, old = first.digest(), Released(unpack_release(tmp_path, release))
        stack.callback(old.stop)
        address = old.open(tmp_path / "old", join=[first.address], transfer_bytes_max=2**20, **QUICK)
        assert old("node.digest()") == digest
        first.close()
        with crdtsync.open(tmp_path / "last", listen="127.0.0.1:0", join=[address], **QUICK) as last:
            assert last.digest() == digest


@pytest.mark.long
@pytest.mark.parametrize("release", PEER_RELEASES)
def test_busy_writers_replicate_with_a_released_node(tmp_path: Path, release: str) -> None:
    counts = {"old": 3_000, "first": 30_000, "second": 30_000}
    with ExitStack() as stack:
        old = Released(unpack_release(tmp_path, release))
        stack.callback(old.stop)
        address = old.open(tmp_path / "old")
        members = {"old": old}
        for name in ("first", "second"):
            node = stack.enter_context(crdtsync.open(tmp_path / name, listen="127.0.0.1:0", join=[address]))
            members[name] = partial(lambda names, expression: eval(expression, names), {"node": node})

        with ThreadPoolExecutor(len(members)) as pool:
            assert all(pool.map(lambda name: members[name](BURST.format(name=name, count=counts[name])), members))

        until(lambda: len({member("node.digest()") for member in members.values()}) == 1, 3 * SECONDS)
        for member in members.values():
            assert member("node.pncounter('adds').value") == sum(counts.values())
            assert member("sum(len(node.orset(f's{n}').value) for n in range(100))") == sum(counts.values())
            assert not {"peer_faults", "bad_frame", "started_over"} & set(member("node.status()['counters']"))
