"""Version 0.4.0, the last that does not pack records, beside this one: as a member, an edge node and a client."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.backup.restorer import restore
from crdtsync.storage.integrity.check import check
from tests.node.test_packed_records import stored_entries
from tests.system.integration.released import Released, ReleasedError, unpack_release
from tests.system.integration.test_rolling_upgrade import QUICK, SECONDS, Member
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

PAGE = 70  # records; enough for `update_many` to pack them
READ = "{key: value for key, _, value in node.items()}"
Run = Callable[[str], Any]  # evaluates an expression on `node`


class Records:
    """Writes records through any version, and knows what all must then have."""

    def __init__(self) -> None:
        self.expected: dict[str, dict[str, Any]] = {}
        self._pages = 0

    def write(self, run: Run) -> None:
        """Add a page. In the page before it, edit a field, remove a field and delete a record."""
        self._pages += 1
        page = {f"{self._pages}:{at}": {"sku": f"s{at}", "name": "tea", "price": at / 4} for at in range(PAGE)}
        run(f"node.update_many({page!r})")
        self.expected |= page
        if self._pages > 1:
            edited, shortened, deleted = (f"{self._pages - 1}:{at}" for at in range(3))
            run(f"node.map({edited!r}).update({{'name': 'edited'}})")
            run(f"node.map({shortened!r}).remove('price')")
            run(f"node.delete({deleted!r})")
            self.expected[edited]["name"] = "edited"
            del self.expected[shortened]["price"], self.expected[deleted]

    def exchange(self, *runs: Run) -> None:
        """Write through each in turn, and wait until all have that."""
        for run in runs:
            self.write(run)
            until(lambda: all(each(READ) == self.expected for each in runs), SECONDS)


def run_on(node: Any) -> Run:
    return lambda expression: eval(expression, {"node": node})


def files_of(path: Path) -> dict[Path, bytes]:
    return {each: each.read_bytes() for each in path.rglob("*") if each.is_file()}


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_release(tmp_path_factory.mktemp("release"), "8e82e4b8")


@pytest.fixture
def old(source: Path) -> Iterator[Released]:
    released = Released(source)
    assert Path(released("crdtsync.__file__")).is_relative_to(source)
    yield released
    released.stop()


def test_a_cluster_is_upgraded_node_by_node(source: Path, tmp_path: Path) -> None:
    records = Records()
    with ExitStack() as stack:
        members = [Member(tmp_path / name, source, has_expiry=False) for name in "abc"]
        for member in members:
            stack.callback(member.stop, gracefully=False)
        for member in members:
            assert member.old is not None
            join = [members[0].address] if members[0].address else []
            member.address = member.old.open(member.path, name=member.name, join=join, **QUICK)
        records.exchange(*members)
        for member in members:
            others = [other for other in members if other is not member]
            member.stop(gracefully=member.name != "b")
            records.exchange(*others)
            member.start_upgraded([other.address for other in others])
            records.exchange(*others, member)
            until(lambda: len({each("node.digest()") for each in members}) == 1, SECONDS)
        assert not any(member("node.status()['rescue']") for member in members)
    assert all(check(member.path).ok for member in members)
    assert stored_entries(members[0].path, b"row-blocks") < 2 * len(records.expected)


def test_it_refuses_an_upgraded_directory_and_joins_from_an_empty_one(old: Released, tmp_path: Path) -> None:
    records, path = Records(), tmp_path / "b"
    with crdtsync.open(tmp_path / "a", name="a", listen="127.0.0.1:0", **QUICK) as a:
        with crdtsync.open(path, name="b", listen="127.0.0.1:0", join=[a.address], **QUICK) as b:
            records.exchange(run_on(a), run_on(b))
        before = files_of(path)
        with pytest.raises(
            ReleasedError, match=r"UnsupportedFormat: .* has format 3\.0; this crdtsync reads up to 2\."
        ):
            old.open(path, accept_damage=True)
        assert files_of(path) == before
        shutil.rmtree(path)
        old.open(path, name="b", join=[a.address], join_timeout=SECONDS, **QUICK)
        records.exchange(old, run_on(a))


def test_its_edge_node_syncs_with_an_upgraded_server(old: Released, tmp_path: Path) -> None:
    records = Records()
    with crdtsync.open(tmp_path / "server", listen="127.0.0.1:0") as server:
        records.write(run_on(server))
        settings = {"name": "till", "role": "edge", "join": [server.address]}
        old(f"bool(node := crdtsync.open({str(tmp_path / 'till')!r}, **{settings!r}))")
        old(f"node.sync_now(timeout={SECONDS})")
        records.exchange(old, run_on(server), old)


def test_its_server_syncs_with_an_upgraded_edge_node(old: Released, tmp_path: Path) -> None:
    records, address = Records(), old.open(tmp_path / "server", name="server")
    records.write(old)
    with crdtsync.open(tmp_path / "till", name="till", role="edge", join=[address]) as till:
        till.sync_now(timeout=SECONDS)
        records.exchange(run_on(till), old, run_on(till))


def test_its_client_reads_and_edits_packed_records(old: Released, tmp_path: Path) -> None:
    with crdtsync.open(tmp_path) as node, crdtsync.serve(node) as server:
        old(f"bool(node := crdtsync.connect({server.address!r}, timeout={SECONDS}))")
        Records().exchange(run_on(node), old, run_on(node))


def test_each_restores_the_backup_of_the_other(old: Released, tmp_path: Path) -> None:
    records, theirs, ours = Records(), tmp_path / "theirs.backup", tmp_path / "ours.backup"
    old.open(tmp_path / "old")
    records.exchange(old, old)
    old(f"node.backup({str(theirs)!r}), node.close()")
    restore(theirs, tmp_path / "new", new_cluster=True)
    assert stored_entries(tmp_path / "new", b"row-blocks") < 2 * len(records.expected)
    with crdtsync.open(tmp_path / "new") as node:
        records.exchange(run_on(node))
        node.backup(ours)
    paths = ", ".join(f"__import__('pathlib').Path({str(each)!r})" for each in (ours, tmp_path / "back"))
    old(f"__import__('importlib').import_module('crdtsync.backup.restorer').restore({paths}, new_cluster=True)")
    old.open(tmp_path / "back")
    assert old(READ) == records.expected
