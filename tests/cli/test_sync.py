"""`crdtsync sync`, and `crdtsync start` as an edge node."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest

import crdtsync
from crdtsync.cli.commands import sync
from crdtsync.daemon.settings.sources import effective, gather
from crdtsync.errors import ConfigError, WaitTimeout
from tests.cli.running import Process, call


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[crdtsync.Node]:
    monkeypatch.setattr(logging, "basicConfig", lambda **_: None)  # the command would replace pytest's handlers
    with crdtsync.open(None, listen="127.0.0.1:0", heartbeat_interval=0.1) as node:
        for bucket in ("a", "b"):
            node.bucket(bucket).gcounter("n").increment()
        yield node


def test_it_creates_a_directory_that_then_needs_no_flags(server: crdtsync.Node, tmp_path: Path) -> None:
    first = call("sync", str(tmp_path), "--role", "edge", "--name", "t", "--join", server.address, "--buckets", "a")
    assert (first.code, first.out.startswith("t: sent "), first.out.endswith("; 0 pending.\n")) == (0, True, True)
    server.bucket("a").gcounter("n").increment()
    second = call("sync", str(tmp_path), "--json")
    result = json.loads(second.out)
    assert (second.code, result["complete"], result["pending"], result["blocked"]) == (0, True, 0, {})
    assert result["bytes_received"] > 0 and result["peers"] == [server.name]

    address = server.address
    server.close()
    with crdtsync.open(tmp_path, role="edge", join=address, buckets="a") as edge:
        assert (edge.buckets(), edge.bucket("a").get("n")) == (["a"], 2)
        assert "exchanges changes by itself" in call("sync", str(tmp_path)).err
    offline = call("sync", str(tmp_path), "--timeout", "0.1")
    assert (offline.code, offline.out, "No server at" in offline.err) == (3, "", True)


def test_a_bucket_that_no_server_holds_makes_it_fail(server: crdtsync.Node, tmp_path: Path) -> None:
    server.set_buckets(["a", "b"])
    done = call("sync", str(tmp_path), "--role", "edge", "--join", server.address, "--buckets", "a,z", "--json")
    assert (done.code, list(json.loads(done.out)["blocked"])) == (1, ["z"])
    assert "Not exchanged: z: No server holds it." in done.err


def test_a_member_needs_its_settings(server: crdtsync.Node, tmp_path: Path) -> None:
    assert (call("sync").code, call("sync", str(tmp_path / "m")).code, list(tmp_path.iterdir())) == (2, 2, [])
    flags = ("--listen", "127.0.0.1:0", "--join", server.address, "--heartbeat-interval", "0.1")
    assert call("sync", str(tmp_path / "m"), *flags).code == 0
    assert len(server.members()) == 2


def test_progress_names_the_buckets(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr(sync, "LOG_INTERVAL", 0.0)
    with sync.ProgressLine() as line:
        line.show(crdtsync.SyncProgress(False, True, 1200, ("orders", "logs"), {}, 5000, 70))
    assert capsys.readouterr().err == "Exchanging orders, logs: 1,200 pending, 5,000 bytes sent, 70 received\n"


def test_the_first_copy_reports_progress(
    server: crdtsync.Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown: list[crdtsync.SyncProgress] = []
    monkeypatch.setattr(sync.ProgressLine, "show", lambda _, progress: shown.append(progress))
    assert call("sync", str(tmp_path), "--role", "edge", "--join", server.address).code == 0
    assert sum(progress.done for progress in shown) == 2  # the first copy, and the exchange after it


def test_a_timeout_says_to_run_it_again(server: crdtsync.Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def slow(*_: object, **__: object) -> None:
        raise WaitTimeout("The exchange has not finished.", changed="It continues in the background.")

    monkeypatch.setattr(crdtsync.Node, "sync_now", slow)
    done = call("sync", str(tmp_path), "--role", "edge", "--join", server.address)
    assert (done.code, "Run it again" in done.err, "background" in done.err) == (3, True, False)


def test_an_edge_node_with_tls_serves_no_tcp_port() -> None:
    flags = {"role": "edge", "join": "127.0.0.1:1", "tls_ca": "ca", "tls_cert": "crt", "tls_key": "key"}
    assert effective(gather(flags=flags | {"serve": "unix:/run/data.sock"})).config.is_edge
    for listener in ("serve", "admin", "http"):
        with pytest.raises(ConfigError, match="not valid for a server"):
            effective(gather(flags=flags | {listener: "127.0.0.1:0"}))


@pytest.mark.long
def test_start_opens_no_port_and_answers_on_its_socket(server: crdtsync.Node, tmp_path: Path) -> None:
    process = Process(str(tmp_path), "--role", "edge", "--join", server.address, "--buckets", "a")
    try:
        assert list(process.addresses) == ["admin"]
        node = ("--node", str(tmp_path))
        assert call("incr", "n", "--bucket", "a", *node).code == 0, process.stderr
        assert call("status", *node).code == 0
        assert server.name in call("members", *node).out
        assert call("leave", *node).code == 0
        assert server.bucket("a").pncounter("n").value == 1
    finally:
        assert process.end() == 0
    assert "Traceback" not in process.stderr
