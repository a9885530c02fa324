"""The admin commands against node subprocesses: status, join, leave, stop, evict and rescue."""

from __future__ import annotations

import json
import os
import pty
import select
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import crdtsync
from crdtsync.cli.commands.status import show
from crdtsync.cli.commands.stop import wait_for_end
from crdtsync.cli.options import Remote
from crdtsync.cli.status_report import lines
from crdtsync.cli.units import duration, size
from crdtsync.client.admin import AdminClient
from crdtsync.client.core.failures import CallFailed
from crdtsync.errors import BadFrame, Unreachable, WaitTimeout
from crdtsync.transport.pb import admin_pb2 as admin
from tests.cli.running import PATIENCE, Done, Process, call, command, environment, started
from tests.node.test_rescue import put_counters
from tests.system.integration.waiting import until

SHORT_INTERVALS = ("--heartbeat-interval", "100ms", "--pull-interval", "100ms", "--collect-interval", "100ms")


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("cluster")


@pytest.fixture(scope="module")
def first(folder: Path) -> Iterator[Process]:
    with started(folder / "a", "--name", "alpha", *SHORT_INTERVALS) as node:
        yield node
        assert node.end() == 0


@pytest.fixture(scope="module")
def second(folder: Path, first: Process) -> Iterator[Process]:
    with started(folder / "b", "--name", "beta", "--join", first.addresses["peers"], *SHORT_INTERVALS) as node:
        yield node
        assert node.end() == 0


def run_on(node: Process, *arguments: str) -> Done:
    """Run a command against the node's admin socket."""
    return call(*arguments, "--node", node.addresses["admin"])


def json_of(node: Process, *arguments: str) -> Any:
    done = run_on(node, *arguments, "--output", "json")
    assert done.code == 0, done.err
    return json.loads(done.out)


def states(node: Process) -> dict[str, str]:
    return {row["node"]: row["state"] for row in json_of(node, "members")}


@pytest.mark.long
def test_status_has_text_and_json_output(first: Process, second: Process) -> None:
    assert run_on(second, "incr", "stock", "12").code == 0
    until(lambda: json_of(first, "status")["peers"].get("beta", {}).get("lag") == {"default": 0}, PATIENCE)
    shown = run_on(first, "status")
    assert (shown.code, shown.err) == (0, "")
    rows = {line.split()[0]: line for line in shown.out.splitlines() if line}
    assert "alpha (member), up " in rows["Node:"] and rows["Cluster:"].split()[1] == json_of(first, "status")["cluster"]
    assert "this node" in rows["alpha"] or "this node" in shown.out
    where = first.addresses
    assert f"peers {where['peers']}, clients {where['clients']}, admin {where['admin']}\n" in shown.out
    assert first.addresses["peers"] in shown.out and second.addresses["peers"] in shown.out
    assert " up " in rows["beta"] and rows["default"].split()[1] == "1"
    status = json_of(first, "status")
    assert (status["node"], status["state"], set(status["members"])) == ("alpha", "member", {"alpha", "beta"})
    members = run_on(second, "members").out.splitlines()
    assert members[0].split() == ["NODE", "STATE", "ADDRESS", "EPOCH", "CONNECTION"]
    assert [line.split()[:2] for line in members[1:]] == [["alpha", "member"], ["beta", "member"]]


@pytest.mark.long
def test_status_watch_repeats_until_interrupted(first: Process) -> None:
    process = subprocess.Popen(
        [sys.executable, "-m", "crdtsync", "status", "--watch", "0.1", "-o", "ndjson", "--node",
         first.addresses["admin"]], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment(),
    )  # fmt: skip
    assert process.stdout is not None
    ups = [json.loads(process.stdout.readline())["up_seconds"] for _ in range(3)]
    assert ups == sorted(ups)
    process.send_signal(signal.SIGINT)
    _, err = process.communicate(timeout=PATIENCE)
    assert process.returncode == 130 and "Traceback" not in err


def test_admin_commands_require_exactly_one_admin_address(first: Process, folder: Path) -> None:
    for name in ("status", "members", "leave", "stop"):
        assert call(name).code == 2
    done = call("status", "--node", first.addresses["clients"])
    assert (done.code, done.out) == (3, "") and "serves programs, not operators" in done.err
    done = call("members", "--node", str(folder / "a"), "--node", str(folder / "b"))
    assert done.code == 2 and "one node" in done.err


def test_a_node_joins_leaves_and_stops(first: Process, second: Process, folder: Path, closed_address: str) -> None:
    with started(folder / "d", "--name", "delta", *SHORT_INTERVALS) as node:
        missing = run_on(node, "join", closed_address, "--wait", "0.3")
        assert (missing.code, missing.out) == (3, "") and closed_address in missing.err
        assert run_on(node, "leave").code == 2  # it is the only member
        joined = run_on(node, "join", first.addresses["peers"])
        assert joined == Done(0, "", "Node state: member.\n")
        until(lambda: states(second).get("delta") == "member", PATIENCE)
        assert run_on(node, "incr", "from-delta").code == 0
        assert run_on(node, "leave").code == 0
        until(lambda: states(second)["delta"] == "left", PATIENCE)
        assert run_on(second, "get", "from-delta", "--type", "pncounter").out == "1\n"
        refused = run_on(node, "incr", "late", "--timeout", "1")
        assert refused.code != 0 and refused.out == ""
        assert call("stop", "--node", str(folder / "d")) == Done(0, "", "The node has stopped.\n")
        assert call("check", str(folder / "d")).code == 0  # the directory lock has been released
        assert node.wait() == 0
        assert "stopping on an operator's request" in node.stderr
        assert call("status", "--node", str(folder / "d")).code == 3


@pytest.mark.long
def test_stop_waits_until_the_store_is_released(folder: Path) -> None:
    with started(folder / "e", "--name", "epsilon") as node:
        with pytest.raises(WaitTimeout, match=r"still holds .* after 0\.05 s"):
            wait_for_end(folder / "e", 0.05)
        assert run_on(node, "stop") == Done(0, "", "The node is stopping.\n")  # does not wait: it may be remote
        wait_for_end(folder / "e", PATIENCE)
        assert call("check", str(folder / "e")).code == 0
        assert node.wait() == 0


@pytest.mark.long
def test_evicted_member_rejoins_with_a_rescue_file(first: Process, second: Process, folder: Path) -> None:
    peers = first.addresses["peers"]
    with started(folder / "c", "--name", "gamma", "--join", peers, *SHORT_INTERVALS) as node:
        assert run_on(node, "add", "tags", "seen").code == 0
        until(lambda: run_on(first, "get", "tags").code == 0, PATIENCE)
        assert node.end(signal.SIGKILL) == -signal.SIGKILL
    with crdtsync.open(folder / "c") as alone:  # writes that no peer receives
        alone.orset("tags").add(b"unheard")
        put_counters(alone, "stock")  # a file that needs a decision
    assert run_on(first, "evict", "gamma").code == 2  # no terminal to confirm on
    assert run_on(first, "evict", "nobody", "--yes").code == 2
    assert run_on(first, "evict", "gamma", "--yes") == Done(0, "", "gamma was evicted.\n")
    until(lambda: states(second)["gamma"] == "evicted", PATIENCE)
    with started(folder / "c", "--join", peers, *SHORT_INTERVALS) as node:
        until(lambda: states(second)["gamma"] == json_of(node, "status")["state"] == "member", PATIENCE)
        (file,) = json_of(node, "rescue", "show")
        assert file["node"] == "other" and file["rows"] == 1 and "objects" not in file
        assert file["name"] in run_on(node, "rescue", "show").out
        assert "rescue file" in run_on(node, "status").out
        (full,) = json_of(node, "rescue", "show", "--contents")
        values = {each["key"]: each["value"] for each in full["objects"]}
        assert values == {"stock": 1}
        assert run_on(node, "rescue", "show", "--contents").code == 2
        assert run_on(node, "rescue", "replay", "nothing").code == 2
        assert run_on(node, "rescue", "replay", file["name"]).out == "1 rows applied, 0 skipped\n"
        assert run_on(node, "rescue", "show") == Done(0, "", "There are no rescue files.\n")
        assert run_on(node, "rescue", "drop", file["name"], "--yes").code == 2
        assert node.end() == 0
    until(lambda: run_on(first, "get", "tags", "--type", "orset").out == 'seen\n{"$bytes": "dW5oZWFyZA=="}\n', PATIENCE)


@pytest.mark.long
def test_evict_from_a_minority_requires_force(folder: Path, tmp_path: Path) -> None:
    with started(tmp_path / "x", "--name", "x", *SHORT_INTERVALS) as one:
        with started(tmp_path / "y", "--name", "y", "--join", one.addresses["peers"], *SHORT_INTERVALS) as other:
            other.end(signal.SIGKILL)
        until(lambda: json_of(one, "status")["reachable"] == [], PATIENCE)
        refused = run_on(one, "evict", "y", "--yes")
        assert refused.code == 1 and "force" in refused.err
        assert run_on(one, "evict", "y", "--yes", "--force").code == 0
        assert run_on(one, "rescue", "drop", "none", "--yes").code == 2


def test_evict_asks_for_confirmation_on_a_terminal(first: Process, second: Process) -> None:
    """On a pseudo-terminal, the prompt goes to standard error and answering "no" changes nothing."""
    parent, child = pty.openpty()
    arguments = ["evict", "beta", "--node", first.addresses["admin"]]
    process = subprocess.Popen(
        [sys.executable, "-m", "crdtsync", *arguments], stdin=child, stdout=subprocess.PIPE, stderr=child,
        env=environment(),
    )  # fmt: skip
    os.close(child)
    shown = b""
    while b"cluster?" not in shown and select.select([parent], [], [], PATIENCE)[0]:
        shown += os.read(parent, 1000)
    assert b"Evict beta from the cluster?" in shown
    os.write(parent, b"n\n")
    out, _ = process.communicate(timeout=PATIENCE)
    os.close(parent)
    assert (process.returncode, out) == (130, b"")
    assert states(first)["beta"] == "member"


# ---- the status report, and requests with an unknown outcome


def test_durations_and_sizes_are_human_readable() -> None:
    assert [duration(each) for each in (0.04, 59, 150, 7300, 200_000)] == ["0.0 s", "59 s", "2 min", "2 h", "2 d"]
    assert [size(each) for each in (0, 1023, 1024, 5 * 2**30)] == ["0 B", "1,023 B", "1.0 KiB", "5.0 GiB"]


def test_malformed_status_is_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    remote = Remote((), 1.0, "table")
    with crdtsync.open(None, name="a") as node:
        full = node.status()
    for status in ({}, {**full, "storage": None}, {**full, "members": {"b": {}}}, {**full, "up_seconds": "x"}):
        with pytest.raises(BadFrame, match="cannot format the node's status"):
            show(status, remote, False)
    assert capsys.readouterr().out == ""
    for text in ("", "[]", "[" * 100_000, "null"):
        line = SimpleNamespace(
            caller=SimpleNamespace(make=lambda *_: None),
            run=lambda _, text=text: SimpleNamespace(answers=[admin.StatusResponse(json=text).SerializeToString()]),
        )
        with pytest.raises(BadFrame, match="JSON"):
            AdminClient(SimpleNamespace(_conn=line)).status()  # type: ignore[arg-type]


def test_timed_out_request_warns_that_it_may_still_complete(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.admin.BUSY_TIMEOUT", 0.5)
    release = threading.Event()
    with crdtsync.open(None) as node, crdtsync.serve(node, serve="", admin=f"unix:{tmp_path}/admin") as server:
        monkeypatch.setattr(node, "leave", lambda timeout, force: release.wait(PATIENCE))
        try:
            done = call("leave", "--wait", "0.1", "--node", server.admin_address)
        finally:
            release.set()
    assert done.code == 3 and "may have received the request and may still be working on it" in done.err


@pytest.mark.long
def test_interrupted_request_warns_that_it_may_still_complete(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command runs in a subprocess because, after Ctrl-C, gRPC may block other work in the same process."""
    release = threading.Event()

    def leave(timeout: float, force: bool) -> None:
        process.send_signal(signal.SIGINT)
        release.wait(PATIENCE)

    with crdtsync.open(None) as node, crdtsync.serve(node, serve="", admin=f"unix:{tmp_path}/admin") as server:
        monkeypatch.setattr(node, "leave", leave)
        arguments = [sys.executable, "-m", "crdtsync", "leave", "--node", server.admin_address]
        process = subprocess.Popen(arguments, stderr=subprocess.PIPE, text=True, env=environment())
        try:
            _, err = process.communicate(timeout=PATIENCE)
        finally:
            process.kill()
            release.set()
    assert process.returncode == 130 and "The node may still complete the request." in err


def test_disconnected_merge_warns_that_it_may_still_complete(tmp_path: Path) -> None:
    def lost(*_: object) -> bytes:
        raise CallFailed("UNAVAILABLE: Socket closed")

    with crdtsync.open(None) as node, crdtsync.serve(node) as server, crdtsync.connect(server.address) as client:
        line = SimpleNamespace(answer=lost, caller=client._conn.caller)
        operator = AdminClient(client)
        operator._conn = line  # type: ignore[assignment]
        with pytest.raises(Unreachable, match="may have received the request"):
            operator.merge([], lambda sent: None)


def test_status_report_warns_about_each_problem() -> None:
    with crdtsync.open(None, name="a") as node:
        status = node.status()
    assert not any(line.startswith("!") for line in lines(status))
    assert "Nothing has been written yet." in list(lines(status))
    peer = {"state": "down", "last_heard": 130.0, "skew": 77.0, "skew_alarm": True, "lag": {"default": 3}, "behind": {}}
    peer["lag_seconds"] = 130.0
    status["unreachable"] = {"127.0.0.1:1": {"reason": "Connection refused.", "times": 7}}
    expiry = {"not_after": "2026-03-31T00:00:00Z", "ca_not_after": "2026-01-31T00:00:00Z"}
    status["tls"] = {"days_left": 3.0, "last_error": "expired", **expiry}
    status["warnings"] = [{"text": "It expires in 3.0 days.", "remedy": "Replace it.", "reason": "", "peers": []}]
    status["members"] = {"b\x1b": {"state": "member\x1b", "address": "\x1b:1"}}
    status["state"] = status["encryption"] = "\x1b"
    status["peers"], status["rescue"] = {"b\x1b": peer}, ["rescue-1"]
    status["buckets"] = {"b\x1b": dict.fromkeys(("events", "unsynced_events", "rows", "dead_rows"), 0)}
    status["buckets"]["b\x1b"] |= {"actors": 750, "actors_left": 250}
    status["storage"]["damaged_rows"], status["lateness"], status["engine_age"] = 2, 5.0, 12.0
    status["storage"] |= {"checkpoint_error": "There is no room.", "journal_error": "EIO \x1b", "disk_free_bytes": 0}
    shown = list(lines(status))
    assert sum(line.startswith("!") for line in shown) == 11
    assert "! It expires in 3.0 days. Replace it." in shown
    assert "! Replication is busy: the peer information above is 12 s old." in shown
    assert "! The last checkpoint failed. Check the disk (0 B free). Error: There is no room." in shown
    assert not any("\x1b" in line for line in shown)
    assert any("down for 2 min  3 (2 min)" in line and "+77.000 s" in line for line in shown)


def test_status_report_warns_about_members_that_are_down_or_lag() -> None:
    with crdtsync.open(None, name="a") as node:
        status = node.status()

    def warnings(absent: float | None, lag: float, gc_wait: float) -> list[str]:
        status["members"] = {"b": {"state": "member", "address": "b:1", "absent": absent, "evicted_in": None}}
        peer = {"state": "up", "last_heard": 0.0, "skew": 0.0, "skew_alarm": False, "lag": {}, "behind": {}}
        status["peers"] = {"b": peer | {"lag_seconds": lag}}
        status["collection"] = {"default": {"waits_for": {"b": gc_wait} if gc_wait else {}}}
        return [line for line in lines(status) if line.startswith("!")]

    assert warnings(None, 2.0, 2.0) == []
    assert warnings(12.0, 0.0, 0.0) == ["! b has been unreachable for 12 s. Check that node and the network."]
    assert "`crdtsync evict b`" in warnings(12.0, 12.0, 12.0)[1]
    assert warnings(None, 90.0, 90.0) == ["! b is connected but has lagged for 90 s. Check its log, disk and load."]
    assert warnings(None, 0.0, 90.0) == ["! Tombstone GC has waited 90 s for b. Check that node's status and log."]
    status["state"] = "starting_over"
    assert "full resync" in warnings(None, 0.0, 0.0)[0]


@pytest.mark.long
def test_status_has_no_colours_without_a_terminal(first: Process) -> None:
    done = command("status", "--node", first.addresses["admin"])
    assert done.code == 0 and "\x1b" not in done.out
