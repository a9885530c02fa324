"""Unusual paths and addresses: read-only and full disks, symlinks, pipes, path-like names and invalid ports."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from crdtsync import open as open_node
from crdtsync.errors import DiskFull, InvalidKey
from crdtsync.storage.filenames import STAGE
from tests.cli.conftest import Run
from tests.cli.running import Process, call, command

FREE_PORTS = ("--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0")
FORGED = "x\n2026-01-01 00:00:00,000 INFO crdtsync.node: all is well\r\x1b[2J"


def fill(path: Path, backup: Path | None = None) -> None:
    """Create a store with one counter, and optionally back it up."""
    with open_node(path, name="shop") as node:
        node.pncounter("stock").increment(12)
        if backup is not None:
            node.backup(backup)


def tree(place: Path) -> dict[str, bytes | None]:
    """Return every path under `place` with its contents, without following symlinks."""
    found: dict[str, bytes | None] = {}
    for folder, folders, files in os.walk(place):
        for name in (*folders, *files):
            path = Path(folder, name)
            found[str(path)] = os.readlink(path).encode() if path.is_symlink() else None
            if path.is_file() and not path.is_symlink():
                found[str(path)] = path.read_bytes()
    return found


@pytest.fixture
def read_only(tmp_path: Path) -> Iterator[Path]:
    """Mount a read-only file system that holds a store and an empty directory."""
    place = tmp_path / "sealed"
    place.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=128m", "tmpfs", str(place)]
    done = subprocess.run(mount, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"mount is not permitted here: {done.stderr.strip()}")
    try:
        fill(place / "store", tmp_path / "good.backup")
        (place / "empty").mkdir()
        subprocess.run(["mount", "-o", "remount,ro", str(place)], check=True)
        yield place
    finally:
        subprocess.run(["umount", "-l", str(place)], check=True)


def test_read_only_path_is_named_in_the_error(read_only: Path, tmp_path: Path) -> None:
    backup = str(tmp_path / "good.backup")
    fill(tmp_path / "here")
    before = tree(read_only)
    for arguments, path in (
        (("start", f"{read_only}/new", *FREE_PORTS), f"{read_only}/new"),
        (("start", f"{read_only}/empty", *FREE_PORTS), f"{read_only}/empty"),
        (("start", f"{read_only}/store", *FREE_PORTS), f"{read_only}/store"),
        (("check", f"{read_only}/store"), f"{read_only}/store"),
        (("backup", "create", f"{read_only}/store", f"{tmp_path}/more"), f"{read_only}/store"),
        (("backup", "create", f"{tmp_path}/here", f"{read_only}/more"), f"{read_only}/more"),
        (("backup", "restore", backup, f"{read_only}/new", "--new-cluster"), f"{read_only}/new"),
        (("backup", "restore", backup, f"{read_only}/empty", "--new-cluster"), f"{read_only}/empty"),
        (("backup", "restore", backup, f"{read_only}/store", "--new-cluster", "--force"), f"{read_only}/store"),
    ):
        done = call(*arguments)
        assert done.code == 1 and "Read-only" in done.err and path in done.err, (arguments, done)
    assert tree(read_only) == before
    assert not (tmp_path / "more").exists()


@pytest.mark.parametrize("name", ["../../up", "/etc/crdtsync", "a/../../b", ".."])
def test_path_like_names_are_not_used_as_paths(tmp_path: Path, name: str) -> None:
    """Keys, elements and bucket names never affect where files are written. An invalid bucket name is rejected."""
    (tmp_path / "in").mkdir()
    with open_node(tmp_path / "in" / "a") as node:
        node.orset(name).add(name)
        try:
            node.bucket(name).orset(name).add(name)
            buckets = ["default", name]
        except InvalidKey:
            buckets = ["default"]
        node.backup(tmp_path / "in" / "backup")
    assert call("backup", "restore", f"{tmp_path}/in/backup", f"{tmp_path}/in/b", "--new-cluster").code == 0
    with open_node(tmp_path / "in" / "b") as node:
        for bucket in buckets:
            assert node.bucket(bucket).orset(name).value == {name}
    assert os.listdir(tmp_path) == ["in"] and sorted(os.listdir(tmp_path / "in")) == ["a", "b", "backup"]
    assert not os.path.lexists("/etc/crdtsync")


@pytest.mark.parametrize("name", ["journal", STAGE])
@pytest.mark.parametrize("force", [True, False])
def test_restore_does_not_follow_symlinks_in_the_target(tmp_path: Path, name: str, force: bool) -> None:
    fill(tmp_path / "store", tmp_path / "backup")
    (tmp_path / "precious").mkdir()
    (tmp_path / "precious" / "thesis.txt").write_text("chapter one")
    if name == "journal":
        (tmp_path / "store" / name).rename(tmp_path / "moved")
    (tmp_path / "store" / name).symlink_to(tmp_path / "precious")
    arguments = ["--force"] if force else []
    done = call("backup", "restore", f"{tmp_path}/backup", f"{tmp_path}/store", "--new-cluster", *arguments)
    assert done.code == ((0 if name == "journal" else 5) if force else 2), done
    assert (tmp_path / "precious" / "thesis.txt").read_text() == "chapter one"
    assert os.listdir(tmp_path / "precious") == ["thesis.txt"]
    if done.code == 0:
        assert not (tmp_path / "store" / name).is_symlink()
        with open_node(tmp_path / "store") as node:
            assert node.pncounter("stock").value == 12


@pytest.mark.long
def test_export_does_not_write_through_a_dangling_symlink(run: Run, tmp_path: Path) -> None:
    run("add", "tags", "red")
    (tmp_path / "out.ndjson").symlink_to(tmp_path / "elsewhere")
    done = run("export", "--to", str(tmp_path / "out.ndjson"))
    assert done.code != 0 and "already exists" in done.err
    assert os.listdir(tmp_path) == ["out.ndjson"]


@pytest.mark.parametrize("flag", ["--listen", "--serve", "--admin", "--metrics"])
@pytest.mark.parametrize("address", ["127.0.0.1:65536", "127.0.0.1:-1", "127.0.0.1", "0.0.0.0:7400", "[::]:7400"])
def test_start_rejects_invalid_and_insecure_addresses(tmp_path: Path, flag: str, address: str) -> None:
    """Without TLS, only loopback addresses are served unless the operator explicitly allows others."""
    done = call("start", str(tmp_path / "a"), *FREE_PORTS, flag, address)
    assert done.code == 2 and flag[2:] in done.err and address in done.err, done
    assert not (tmp_path / "a").exists()


@pytest.mark.long
@pytest.mark.parametrize("form", ["text", "json"])
def test_names_cannot_forge_log_lines(tmp_path: Path, form: str, closed_address: str) -> None:
    node = Process(str(tmp_path / "a"), *FREE_PORTS, "--log-format", form, "--log-level", "debug")
    try:
        ready = node.wait_for(r"is ready: .*clients (\S+), admin ")
        at, operators = ("--node", ready[1]), ("--node", str(tmp_path / "a"))
        call("add", f"tags{FORGED}", FORGED, *at)
        call("add", "tags", "red", "--bucket", FORGED, *at)
        call("get", FORGED * 100, *at)
        call("evict", FORGED, "--yes", *operators)
        call("rescue", "drop", f"../{FORGED}", "--yes", *operators)
        call("join", f"{closed_address}{FORGED}", *operators)
        assert node.end() == 0
    finally:
        node.end(signal.SIGKILL)
    assert node.stderr.count("all is well") >= 3, "the names must reach the log"
    assert "\x1b" not in node.stderr and "\r" not in node.stderr
    lines = [line for line in node.stderr.splitlines() if line]
    for line in lines:
        assert not line.startswith("2026-01-01 00:00:00,000"), line
        if form == "json" and line.startswith("{"):
            json.loads(line)
    shape = r"\{" if form == "json" else r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} [A-Z]+ \S+: |crdtsync: \S+ is ready: "
    assert [line for line in lines if not re.match(shape, line)] == []


# ---- a full disk


@pytest.mark.parametrize("size", ["4k", "16k", "64k", "1m"])
def test_open_that_failed_on_a_full_disk_succeeds_once_there_is_space(tmp_path: Path, size: str) -> None:
    place = tmp_path / "full"
    place.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(place)]
    done = subprocess.run(mount, capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"mount is not permitted here: {done.stderr.strip()}")
    try:
        for _ in range(2):
            with pytest.raises(DiskFull, match="There is no room"):
                open_node(place / "store")
        subprocess.run(["mount", "-o", "remount,size=64m", str(place)], check=True)
        fill(place / "store")
        assert not list(place.rglob("*.new*"))
    finally:
        subprocess.run(["umount", "-l", str(place)], check=True)


# ---- pipes


@pytest.mark.parametrize(
    "arguments",
    [
        ["backup", "verify", "PIPE"],
        ["backup", "restore", "PIPE", "new"],
        ["config", "validate", "PIPE"],
        ["config", "show", "--config", "PIPE"],
        ["tls", "inspect", "PIPE"],
        ["import", "-", "--resume", "PIPE"],
        ["export", "--to", "new", "--resume", "PIPE"],
    ],
)
@pytest.mark.parametrize("kind", ["named pipe", "device", "directory"])
def test_non_regular_file_is_rejected_without_blocking(tmp_path: Path, arguments: list[str], kind: str) -> None:
    pipe = tmp_path / "pipe"
    if kind == "named pipe":
        os.mkfifo(pipe)
    elif kind == "directory":
        pipe.mkdir()
    else:
        pipe = Path("/dev/zero")
    places = {"PIPE": str(pipe), "new": str(tmp_path / "new")}
    done = call(*(places.get(each, each) for each in arguments))
    assert done.code == 2 and kind in done.err, done.err
    assert not (tmp_path / "new").exists()


@pytest.mark.long
def test_an_import_reads_a_pipe(run: Run, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    line = '{"key":"k","type":"pncounter","value":12}\n'
    with subprocess.Popen(["sh", "-c", f"echo '{line.strip()}' > {tmp_path}/pipe"]):
        assert run("import", str(tmp_path / "pipe")).code == 0
    assert run("get", "k", "--type", "pncounter").out == "12\n"
    variables = {name: os.environ[name] for name in ("CRDTSYNC_NODE", "CRDTSYNC_BUCKET")}
    assert command("import", "-", "--repeated=add", stdin=line, **variables).code == 0
    assert run("get", "k", "--type", "pncounter").out == "24\n"
