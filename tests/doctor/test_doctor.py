"""`crdtsync doctor` against real directories, files, ports and nodes."""

from __future__ import annotations

import errno
import fcntl
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.config import MIB, Config
from crdtsync.doctor import cluster, disk, installation
from crdtsync.security.issue import Pair
from crdtsync.security.keypair import Paths
from tests.cli.running import call
from tests.security.algorithms import node_with
from tests.security.support import QUICK, authority, client_pair, node_pair, open_node, operator_pair, write
from tests.system.integration.waiting import until

ANY_PORTS = ("--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0", "--connect-timeout", "60")


@pytest.fixture
def folder(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A path short enough for an admin socket, on what appears to be a roomy ext4 disk."""
    monkeypatch.setattr(disk, "file_system", lambda path: "ext4")
    monkeypatch.setattr(disk, "LOW_SPACE", 0)
    with tempfile.TemporaryDirectory() as path:
        yield Path(path)


def problems(*arguments: object) -> list[str]:
    """Run the doctor. Return its warnings and errors as "level check: message fix"."""
    done = call("doctor", "-o", "json", *map(str, arguments))
    report = json.loads(done.out)
    found = [each for each in report["findings"] if each["level"] != "ok"]
    assert all(each["fix"] for each in found)
    assert done.code == (not report["ok"]) == any(each["level"] == "error" for each in found)
    return ["{level} {check}: {message} {fix}".format(**each) for each in found]


def expect(found: list[str], start: str, text: str) -> None:
    assert len(found) == 1 and found[0].startswith(start) and text in found[0], found


def tls(paths: Paths) -> tuple[str, ...]:
    return "--tls-ca", paths.tls_ca, "--tls-cert", paths.tls_cert, "--tls-key", paths.tls_key


def address(bound: socket.socket) -> str:
    return f"127.0.0.1:{bound.getsockname()[1]}"


@pytest.fixture
def refusing() -> Iterator[str]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield address(reserved)


def snapshot(folder: Path) -> dict[Path, tuple[int, int]]:
    return {path: (path.stat().st_mtime_ns, path.stat().st_size) for path in (folder, *folder.rglob("*"))}


# ---- without a running node


def test_a_healthy_setup_passes_and_nothing_is_changed(folder: Path) -> None:
    crdtsync.open(folder / "old").close()
    (folder / "volume/lost+found").mkdir(parents=True)
    before = snapshot(folder)
    for name in ("old", "volume", "new/er"):
        assert problems(folder / name, *ANY_PORTS) == []
    assert call("doctor", str(folder / "old"), *ANY_PORTS).out.endswith("\nNo problems found.\n")
    assert snapshot(folder) == before


def test_without_arguments_it_uses_no_socket(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    call("doctor", str(folder), *ANY_PORTS)  # imports everything
    monkeypatch.delattr(socket, "socket")
    monkeypatch.delattr("grpc.insecure_channel")
    expect(problems(), "warning settings", "Only the installation")
    assert call("doctor", "--strict").code == 1


def test_a_settings_file_is_checked(folder: Path) -> None:
    (folder / "a.toml").write_text('lisen = "127.0.0.1:0"\n')
    expect(problems("--config", folder / "a.toml"), "error settings", "Did you mean listen?")


def test_missing_extras(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uvicorn", None)
    assert problems(folder, *ANY_PORTS) == []
    expect(problems(folder, *ANY_PORTS, "--http", "127.0.0.1:0"), "error extras", "crdtsync[server]")


@pytest.mark.parametrize("module", ["crdtsync.hub._native", "crdtsync.redis._native"])
def test_a_missing_extension(monkeypatch: pytest.MonkeyPatch, module: str) -> None:
    monkeypatch.setitem(sys.modules, module, None)
    finding = next(installation.check_installation(None))
    assert finding.level == "error" and module in finding.message


def test_unusable_directories(folder: Path) -> None:
    (folder / "photo").touch()
    expect(problems(folder, *ANY_PORTS), "error directory", "'photo'")
    expect(problems(folder / "photo/data", *ANY_PORTS), "error directory", "is not a directory")
    expect(problems(folder / ("x" * 100), *ANY_PORTS), "error port", "path of a unix socket")


def test_a_store_with_a_problem(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_locks(*_: object) -> None:
        raise OSError(errno.ENOLCK, "No locks available")

    crdtsync.open(folder).close()
    full = os.statvfs_result((4096, 4096, 1000, 10, 10, 0, 0, 0, 0, 255))
    for owner, name, fake, start, text in (
        (os, "access", lambda path, mode: Path(path).name != "table.mdb", "error permissions", "table.mdb"),
        (os, "statvfs", lambda path: full, "error disk-space", "0 MiB free"),
        (fcntl, "flock", no_locks, "error file-system", "No locks"),
        (disk, "file_system", lambda path: "nfs4", "warning file-system", "block volume"),
        (disk, "file_system", lambda path: "tmpfs", "warning file-system", "reboot"),
    ):
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, fake)
            expect(problems(folder, *ANY_PORTS), start, text)
    os.utime(folder / "table.mdb", (0, time.time() + 86_400))
    expect(problems(folder, *ANY_PORTS), "warning clock", "in the future")


def test_a_port_in_use(folder: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        at = address(taken)
        expect(
            problems(folder, "--listen", "127.0.0.1:0", "--serve", at), "error port", f"serve: cannot listen on {at}"
        )
        assert any("listen and serve both use" in each for each in problems(folder, "--listen", at, "--serve", at))
        expect(problems(folder, *ANY_PORTS, "--redis", at), "error port", f"redis: cannot listen on {at}")


@pytest.mark.parametrize(
    ("pair", "start", "text"),
    [
        (lambda: node_pair("a", days=-1), "error", "expired"),
        (lambda: node_pair("a", days=3), "error", "expires in 3.0 days"),
        (lambda: node_pair("a", days=20), "warning", "expires in 20.0 days"),
        (lambda: node_pair("a", "other"), "error", "not signed by an authority"),
        (lambda: client_pair("a"), "error", "not for a node"),
        (lambda: node_with("a", "Ed25519", authority("test")), "error", "Ed25519"),
        (lambda: Pair(node_pair("a").cert, node_pair("a").key), "error", "does not belong"),
    ],
)
def test_certificates(folder: Path, pair: Any, start: str, text: str) -> None:
    expect(problems(folder / "data", *ANY_PORTS, *tls(write(folder, pair()))), f"{start} certificate", text)


def test_the_https_certificate(folder: Path) -> None:
    paths = write(folder, node_pair("a", days=20))
    flags = (folder / "data", *ANY_PORTS, "--http", "127.0.0.1:0", "--http-cert", paths.tls_cert, "--http-key")
    expect(problems(*flags, paths.tls_key), "warning certificate", "HTTPS certificate")
    expect(problems(*flags, paths.tls_ca), "error certificate", "cannot be loaded")


def test_join_addresses(folder: Path, refusing: str) -> None:
    with open_node(None) as node, crdtsync.serve(node) as server:
        joining = (folder, *ANY_PORTS, "--join")
        assert problems(*joining, node.address) == []
        expect(problems(*joining, server.address), "error join", "port for clients")
        expect(problems(*joining, refusing), "error join", "cannot be reached")
        expect(problems(*joining, f"{refusing},{node.address}"), "warning join", "cannot be reached")
        assert len(node.members()) <= 1


def test_a_join_address_that_is_a_web_server(folder: Path) -> None:
    def answer() -> None:
        for _ in range(2):  # the doctor tries plaintext, then TLS
            with web.accept()[0] as connection:
                connection.recv(4096)
                connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as web:
        thread = threading.Thread(target=answer, daemon=True)
        thread.start()
        expect(problems(folder, *ANY_PORTS, "--join", address(web)), "error join", "not a gRPC server")
        thread.join(60)


@pytest.mark.long
def test_joining_over_tls(folder: Path) -> None:
    with open_node(write(folder / "a", node_pair("a"))) as node:
        joining = (folder / "data", *ANY_PORTS, "--join", node.address)
        assert problems(*joining, *tls(write(folder / "b", node_pair("b")))) == []
        expect(problems(*joining), "error join", "uses TLS")
        other = write(folder / "c", node_pair("c", "other"), "other")
        expect(problems(*joining, *tls(other)), "error join", "not signed by an authority")


# ---- with a running node


def test_a_running_node_is_found_through_its_directory(folder: Path) -> None:
    with crdtsync.open(folder, listen="127.0.0.1:0") as node:
        flags = (folder, "--listen", node.address, "--serve", "127.0.0.1:0")
        expect(problems(*flags), "warning node", "no admin.sock")
        with crdtsync.serve(node, admin=f"unix:{folder}/admin.sock"):
            assert problems(*flags) == problems("--node", folder) == []
    expect(problems("--node", folder), "error node", "No node is running")


@pytest.mark.long
def test_a_paused_node_is_told_apart_from_one_that_hangs(folder: Path) -> None:
    code = "import crdtsync, sys; node = crdtsync.open(sys.argv[1]); print(flush=True); sys.stdin.read()"
    command = [sys.executable, "-c", code, str(folder)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            process.stdout.readline()
            with socket.socket(socket.AF_UNIX) as admin:
                admin.bind(f"{folder}/admin.sock")
            expect(problems("--node", folder), "error node", f"(pid {process.pid}) has {folder} open but does not")
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            expect(problems(folder), "error node", f"kill -CONT {process.pid}")
        finally:
            process.kill()


def test_each_kind_of_address(folder: Path, refusing: str) -> None:
    with open_node(None) as node, crdtsync.serve(node, admin="127.0.0.1:0") as server:
        assert problems("--node", server.admin_address) == []
        expect(problems("--node", server.address), "warning node", "--admin")
        expect(problems("--node", node.address), "error node", "port for peers")
        expect(problems("--node", refusing), "error node", "No node can be reached")


@pytest.mark.long
def test_the_role_of_the_callers_certificate(folder: Path) -> None:
    with open_node(write(folder, node_pair("a"))) as node, crdtsync.serve(node, admin="127.0.0.1:0") as server:
        at = ("--node", server.admin_address)
        assert problems(*at, *tls(write(folder / "o", operator_pair("o")))) == []
        expect(problems(*at, *tls(write(folder / "c", client_pair("c")))), "warning node", "--operator")
        expect(problems(*at), "error node", "uses TLS")


def test_a_dead_member_that_blocks_garbage_collection(folder: Path) -> None:
    with open_node(None, name="a", collect_interval=0.05) as a, crdtsync.serve(a, admin="127.0.0.1:0") as server:
        with open_node(None, name="b", join=a.address):
            until(lambda: a.members()["b"]["state"] == "member", what="b has joined")
        a.orset("s").add(1)
        a.orset("s").discard(1)
        until(lambda: a.status()["collection"].get("default", {}).get("waits_for"), what="GC waits")
        until(lambda: a.status()["peers"].get("b", {}).get("state") != "up", what="b is down")
        down, blocked = problems("--node", server.admin_address)
        expect([down], "error members", "has not heard from b")
        expect([blocked], "warning gc", "crdtsync evict b")


@pytest.mark.parametrize(("name", "role"), [("first", "member"), ("", "member"), ("first", "edge")])
def test_a_first_node_that_has_started_on_an_emptied_directory(folder: Path, name: str, role: str) -> None:
    first = crdtsync.open(folder / "lost", name=name, listen="127.0.0.1:0", **QUICK)
    at = first.address
    with first, crdtsync.open(folder / "other", name="other", role=role, join=at, **QUICK):
        first.close()
        with (
            crdtsync.open(folder / "empty", name=name, listen=at, **QUICK) as node,
            crdtsync.serve(node, admin=f"unix:{folder}/empty/admin.sock"),
        ):
            until(node.warnings, what="the other node has dialled")
            expect(problems("--node", folder / "empty"), "error members", "they belong to different clusters")
            assert "has lost its directory" in call("status", "--node", str(folder / "empty")).out


def test_nodes_of_different_clusters(folder: Path) -> None:
    with (
        crdtsync.open(None) as a,
        crdtsync.open(None) as b,
        crdtsync.serve(a, admin="127.0.0.1:0") as first,
        crdtsync.serve(b, admin="127.0.0.1:0") as second,
    ):
        found = problems("--node", first.admin_address, "--node", second.admin_address)
        expect(found, "error members", "different clusters")


def test_skew_old_members_and_storage_errors_in_a_status(folder: Path) -> None:
    with open_node(None, name="a") as a, open_node(None, name="b", join=a.address):
        until(lambda: a.status()["members"]["b"]["state"] == "member", what="b has joined")
        status = a.status()
    status["peers"]["b"] |= {"state": "up", "skew": -90.0, "skew_alarm": True}
    status["members"]["b"]["missing_features"] = ["ledger"]
    status["storage"] |= {"journal_error": "Input/output error", "disk_free_bytes": MIB}
    found = cluster.check_status(status | {"path": "/data"}, Config(), local=False)
    messages = {each.check: each.message for each in found if each.level != "ok"}
    assert set(messages) == {"clock", "version", "storage", "disk-space"}
    assert "90.0 s behind" in messages["clock"] and "ledger" in messages["version"]
    (finding,) = cluster.compare([cluster.Described("a", "member", "0.0.1", 1)])
    assert "a runs 0.0.1" in finding.message
