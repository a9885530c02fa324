"""A response means that the write and its audit entry are on disk, and no crash hides an action from the log."""

from __future__ import annotations

import json
import shutil
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import pytest

import crdtsync
from crdtsync.access import audit, guard_of
from crdtsync.web import serve_http
from tests.access.conftest import Secured


def http(address: str, method: str, path: str, body: object, token: str = "") -> None:
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    request = urllib.request.Request(
        f"http://{address}/api/v1{path}", json.dumps(body).encode(), headers, method=method
    )
    urllib.request.urlopen(request, timeout=30).close()


@pytest.mark.parametrize("durability", ["group", "os"])
def test_a_write_over_the_network_is_answered_after_its_sync(tmp_path: Path, durability: str, monkeypatch) -> None:
    monkeypatch.setattr("crdtsync.storage.background.Background._sync", lambda self: self.store.wal.appended.clear())
    with (
        crdtsync.open(tmp_path, durability=durability, checkpoint_interval=600) as node,
        crdtsync.serve(node) as server,
        serve_http(node, "127.0.0.1:0") as web,
        crdtsync.connect(server.address) as client,
    ):

        def stream() -> None:
            with client.stream() as writes:
                writes.pncounter("c").increment()

        wal = node.local.store.wal
        for write in (client.pncounter("c").increment, stream, lambda: http(web.address, "PUT", "/keys/k", 1)):
            before = wal.last_record
            write()
            assert wal.last_record > before
            assert (wal.synced_record == wal.last_record) == (durability == "group")


def log_of(path: Path) -> list[tuple[str, str, str]]:
    with crdtsync.open(path) as node:
        log = guard_of(node).audit
        entries = [(each["action"], each["target"], each["outcome"]) for each in log.tail(100)]
        assert not any(chain["problems"] for chain in log.verify())
        return entries


def test_an_answered_action_has_its_entry_on_disk(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(audit.AuditLog, "_run", lambda self: None)
    with ExitStack() as stack:
        secured = Secured(stack, tmp_path / "node")
        web = stack.enter_context(serve_http(secured.node, "127.0.0.1:0"))
        client, token = secured.client("ann", "admin"), secured.token("bob", "admin")
        actions = {
            ("hub.pause", "erp"): lambda: client.lwwregister("~hub/paused/erp").set(b"\xc3"),
            ("index.create", "default/t"): lambda: client.index("t", "f"),
            ("write", "default/k"): lambda: http(web.address, "PUT", "/keys/k", 1, token),
            ("login", ""): lambda: http(web.address, "POST", "/session", {"token": token}),
        }
        for act in actions.values():
            act()
            assert not secured.guard.audit.is_behind
        shutil.copytree(tmp_path / "node", tmp_path / "killed", ignore=shutil.ignore_patterns("*.sock"))
    assert log_of(tmp_path / "killed") == [(*each, "ok") for each in actions]


def test_a_crash_between_an_action_and_its_entry_leaves_the_request_in_the_log(tmp_path: Path, monkeypatch) -> None:
    def crash(*_: object) -> None:
        shutil.copytree(tmp_path / "node", tmp_path / "killed", ignore=shutil.ignore_patterns("*.sock"))

    with ExitStack() as stack:
        secured = Secured(stack, tmp_path / "node")
        monkeypatch.setattr(secured.guard.audit, "record", crash)
        secured.client("ann", "admin").lwwregister("~hub/paused/erp").set(b"\xc3")
    for _ in range(2):
        assert log_of(tmp_path / "killed") == [("hub.pause", "erp", "requested")]
