"""`crdtsync start` as a process: startup, shutdown, signals and startup failures."""

from __future__ import annotations

import json
import re
import signal
import socket
import urllib.error
import urllib.request
from pathlib import Path

import pytest

import crdtsync
from tests.cli.running import PATIENCE, Process, call, command, started
from tests.service.caller import Caller, add
from tests.system.integration.waiting import until
from tests.web.serving import client_of


@pytest.mark.long
def test_start_prints_its_addresses_and_stops_on_sigterm(tmp_path: Path) -> None:
    with started(tmp_path / "a", "--name", "alpha") as node:
        assert node.name == "alpha"
        assert set(node.addresses) == {"peers", "clients", "admin"}
        assert node.addresses["admin"] == f"unix:{tmp_path}/a/admin.sock"
        assert f"crdtsync status --node {tmp_path}/a" in node.stderr
        assert (tmp_path / "a" / "admin.sock").is_socket()
        assert node.end(signal.SIGTERM) == 0
    assert not (tmp_path / "a" / "admin.sock").exists()
    crdtsync.open(tmp_path / "a").close()  # the directory lock was released


@pytest.mark.long
def test_sigint_exits_130(tmp_path: Path) -> None:
    with started(tmp_path / "a") as node:
        assert node.end(signal.SIGINT) == 130


@pytest.mark.long
def test_pending_writes_are_pushed_before_exit(tmp_path: Path) -> None:
    """Writes that are still unsent at SIGTERM reach the peer.

    The only peer is suspended while more is written than the connection can buffer, and resumes during the shutdown.
    """
    with started(tmp_path / "b", "--pull-interval", "10min") as peer:
        long_intervals = ("--push-delay", "10min", "--pull-interval", "10min", "--heartbeat-interval", "10min")
        long_timeouts = ("--close-timeout", "50s", "--stop-timeout", "55s", "--keepalive-timeout", "10min")
        with started(tmp_path / "a", "--join", peer.addresses["peers"], *long_intervals, *long_timeouts) as node:
            peer.send(signal.SIGSTOP)
            try:
                with crdtsync.connect(node.addresses["clients"]) as client:
                    for number in range(48):
                        client.lwwregister(f"k{number:02d}").set(bytes([number]) * 2**19)
                    client.pncounter("last").increment(7)
                node.send(signal.SIGTERM)
                node.wait_for("stopping on SIGTERM")
            finally:
                peer.send(signal.SIGCONT)
            assert node.wait() == 0
        assert peer.end(signal.SIGKILL) == -signal.SIGKILL  # so it has only what arrived before the shutdown
    with crdtsync.open(tmp_path / "b") as again:
        assert again.pncounter("last").value == 7


@pytest.mark.long
def test_retry_after_sigkill_returns_the_original_response(tmp_path: Path) -> None:
    def send_requests(node: Process) -> list[tuple[str, bool]]:
        with Caller(node.addresses["clients"]) as caller:
            responses = [caller.apply(add("n", 7), request_id=f"order-{number}") for number in range(20)]
        return [(response.token, response.repeated) for response in responses]

    with started(tmp_path / "a") as node:
        first = send_requests(node)
        assert not any(repeated for _, repeated in first)
        assert node.end(signal.SIGKILL) == -signal.SIGKILL
    with started(tmp_path / "a") as node:
        assert send_requests(node) == [(token, True) for token, _ in first]
        assert node.end() == 0
    with crdtsync.open(tmp_path / "a") as again:
        assert again.pncounter("n").value == 140


def exited_after_sigterm(node: Process) -> bool:
    """Send another SIGTERM if the node is still running, and return whether it has exited."""
    if node.process.poll() is None:
        node.send(signal.SIGTERM)
    return node.process.poll() is not None


@pytest.mark.long
def test_second_signal_exits_immediately_without_data_loss(tmp_path: Path) -> None:
    """After the first signal, the node waits for a peer that has stopped reading."""
    with started(tmp_path / "a") as first:
        peer = first.addresses["peers"]
        with started(tmp_path / "b", "--join", peer, "--close-timeout", "10min", "--stop-timeout", "10min") as second:
            first.send(signal.SIGSTOP)
            try:
                with Caller(second.addresses["clients"]) as caller:
                    caller.apply(add("last", 7))
                second.send(signal.SIGTERM)
                second.wait_for("stopping on SIGTERM")
                until(lambda: exited_after_sigterm(second), PATIENCE)
                assert second.wait() == 128 + signal.SIGTERM
            finally:
                first.send(signal.SIGCONT)
            assert "acknowledged writes are safe in the WAL" in second.stderr
    with crdtsync.open(tmp_path / "b") as again:
        assert again.pncounter("last").value == 7


@pytest.mark.long
def test_simultaneous_signals_count_as_one(tmp_path: Path) -> None:
    with started(tmp_path / "a") as node:
        node.send(signal.SIGTERM)
        node.send(signal.SIGHUP)
        assert node.wait() == 0
        assert "exiting immediately" not in node.stderr


@pytest.mark.long
def test_stopping_has_a_deadline(tmp_path: Path) -> None:
    with started(tmp_path / "a") as first:
        peer = first.addresses["peers"]
        with started(tmp_path / "b", "--join", peer, "--close-timeout", "10min", "--stop-timeout", "100ms") as second:
            first.send(signal.SIGSTOP)
            try:
                with Caller(second.addresses["clients"]) as caller:
                    caller.apply(add("last", 7))
                assert second.end(signal.SIGTERM) == 1
            finally:
                first.send(signal.SIGCONT)
            assert "exiting immediately" in second.stderr


@pytest.mark.long
def test_signal_stops_a_node_that_is_waiting_to_join(tmp_path: Path, closed_address: str) -> None:
    node = Process(str(tmp_path / "a"), "--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0", "--join", closed_address)
    node.wait_for("joining")
    assert node.end(signal.SIGINT) == 130
    assert "Traceback" not in node.stderr


@pytest.mark.long
def test_systemd_is_notified(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(PATIENCE)
        with started(tmp_path / "a", NOTIFY_SOCKET=str(tmp_path / "notify")) as node:
            assert manager.recv(100) == b"READY=1"
            assert node.end() == 0
            assert manager.recv(100) == b"STOPPING=1"


@pytest.mark.long
def test_json_logs_include_the_ready_line(tmp_path: Path) -> None:
    node = Process(str(tmp_path / "a"), "--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0", "--log-format", "json")
    node.wait_for("is ready: ")
    assert node.end() == 0
    output = [json.loads(line) for line in node.stderr.splitlines()]
    assert {"ts", "level", "logger", "message"} <= set.intersection(*map(set, output))
    assert "store open" in output[0]["message"] and "stopping on SIGTERM" in output[-1]["message"]
    (name,) = {line["node"] for line in output}
    assert re.fullmatch(r"node-[0-9a-f]{8}", name)


@pytest.mark.long
def test_health_is_served_while_waiting_to_join(tmp_path: Path, closed_address: str) -> None:
    free = ("--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0", "--metrics", "127.0.0.1:0")
    node = Process(str(tmp_path / "a"), *free, "--join", closed_address)
    address = node.wait_for(r"metrics on http://(\S+)/metrics")[1]
    node.wait_for("joining")

    def get(page: str) -> tuple[int, str]:
        try:
            with urllib.request.urlopen(f"http://{address}/{page}", timeout=PATIENCE) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    assert get("livez") == (200, "ok\n")
    assert get("readyz") == (503, "The node's state is joining.\n")
    assert 'crdtsync_node_state{state="joining"} 1.0' in get("metrics")[1]
    assert node.end() == 0 and "Traceback" not in node.stderr


@pytest.mark.long
def test_http_address_receives_the_webhooks_of_a_hub(tmp_path: Path) -> None:
    file = tmp_path / "hub.toml"
    file.write_text(
        '[entities.item]\n[systems.till]\ntype = "http"\nwebhook_token = "a-token-of-the-till-0123456789"\n'
        '[[flows]]\nsystem = "till"\nentity = "item"\ndirection = "in"\nresource = "items"\n'
    )
    unheard = start_error(2, str(tmp_path / "a"), "--hub", str(file), "--listen", "127.0.0.1:0", "--serve", "")
    assert "hub.toml:8" in unheard and "--http" in unheard
    with started(tmp_path / "a", "--hub", str(file), "--http", "127.0.0.1:0") as node:
        headers = {"Authorization": "Bearer a-token-of-the-till-0123456789"}
        with client_of(node.addresses["http"]) as api:
            hook = api.base_url.join("/hooks/till/items")
            assert api.post(hook, json={"id": "K", "x": 1}, headers=headers).is_success
            until(lambda: api.get("keys/item:K").status_code == 200, PATIENCE)
        assert node.end() == 0 and "Traceback" not in node.stderr


@pytest.mark.long
def test_metrics_and_health_are_served(tmp_path: Path) -> None:
    with started(tmp_path / "a", "--metrics", "127.0.0.1:0") as node:
        address = node.addresses["metrics"]
        for page, text in (("readyz", "ok"), ("livez", "ok"), ("metrics", "crdtsync_node_ready 1.0")):
            with urllib.request.urlopen(f"http://{address}/{page}", timeout=PATIENCE) as response:
                assert text in response.read().decode()
        assert node.end() == 0
    assert "metrics" in start_error(2, str(tmp_path / "b"), "--metrics", "0.0.0.0:0", "--listen", "127.0.0.1:0")
    assert not (tmp_path / "b").exists()


# ---- startup failures


def start_error(code: int, *arguments: str, **variables: str) -> str:
    """Run a `crdtsync start` that must fail, and return its error: one line, plus an optional hint line."""
    done = command("start", *arguments, **variables)
    assert (done.code, done.out) == (code, "")
    output = [line for line in done.err.splitlines() if " INFO " not in line and " WARNING " not in line]
    assert output[0].startswith("crdtsync: ") and len(output) <= 2, done.err
    return " ".join(output)


@pytest.mark.long
def test_start_fails_on_a_directory_in_use(tmp_path: Path) -> None:
    with crdtsync.open(tmp_path / "a"):
        assert "shared=True" in start_error(1, str(tmp_path / "a"))


@pytest.mark.long
def test_start_fails_on_a_port_in_use(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = f"127.0.0.1:{other.getsockname()[1]}"
        assert taken in start_error(3, str(tmp_path / "a"), "--listen", taken)
        assert taken in start_error(3, str(tmp_path / "a"), "--listen", "127.0.0.1:0", "--serve", taken)
    with started(tmp_path / "a"):  # the failed starts left nothing in the way
        pass


@pytest.mark.long
@pytest.mark.parametrize("port", ["--listen", "--serve"])
def test_node_joins_after_a_start_that_failed_on_a_port_in_use(tmp_path: Path, port: str) -> None:
    """The retry works whether or not the cluster admitted the node before the bind failed."""
    with started(tmp_path / "x") as first, socket.create_server(("127.0.0.1", 0)) as other:
        joining = ("--listen", "127.0.0.1:0", "--join", first.addresses["peers"])
        output = start_error(3, str(tmp_path / "a"), *joining, port, f"127.0.0.1:{other.getsockname()[1]}")
        assert "Address already in use" in output
        with started(tmp_path / "a", *joining) as second:
            listed = command("members", "--node", str(tmp_path / "x"), "-o", "ndjson").out.splitlines()
            states = {member["node"]: member["state"] for member in map(json.loads, listed)}
            assert len(states) == 2 and set(states.values()) == {"member"}
            assert second.end() == 0


@pytest.mark.long
def test_start_fails_when_the_join_address_is_unreachable(tmp_path: Path, closed_address: str) -> None:
    free = ("--listen", "127.0.0.1:0", "--serve", "")
    output = start_error(3, str(tmp_path / "a"), *free, "--join", closed_address, "--join-timeout", "200ms")
    assert closed_address in output and "running member" in output


@pytest.mark.long
def test_start_fails_on_a_path_that_is_not_a_store(tmp_path: Path) -> None:
    (tmp_path / "thesis.txt").write_text("important")
    assert str(tmp_path) in start_error(5, str(tmp_path))
    assert str(tmp_path / "thesis.txt") in start_error(5, str(tmp_path / "thesis.txt"))


def test_start_fails_on_invalid_settings(tmp_path: Path) -> None:
    assert "flag --holders-min" in start_error(2, str(tmp_path / "a"), "--holders-min", "0")
    for arguments, output in (
        ((str(tmp_path / "a"), "--listen", "192.0.2.1:7400"), "encrypted"),
        ((str(tmp_path / "a"), "--server-page-bytes", "1TiB"), "server.page_bytes: flag --server-page-bytes"),
        ((), "DIR"),
    ):
        done = call("start", *arguments)
        assert done.code == 2 and output in done.err
    assert not (tmp_path / "a").exists()


@pytest.mark.long
def test_start_fails_on_a_socket_path_that_is_too_long(tmp_path: Path) -> None:
    deep = tmp_path / ("d" * 100)
    output = start_error(2, str(deep), "--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0")
    assert "107 bytes" in output and "--admin" in output
    with started(deep, "--admin", f"unix:{tmp_path}/s") as node:
        assert node.addresses["admin"] == f"unix:{tmp_path}/s"


@pytest.mark.long
def test_all_settings_can_come_from_a_file(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    lines = (f'directory = "{tmp_path}/a"', 'name = "filed"', 'listen = "127.0.0.1:0"', 'serve = "127.0.0.1:0"')
    file.write_text("\n".join([*lines, "[server]", "workers = 2", ""]))
    node = Process("--config", str(file))
    assert node.name == "filed"
    assert node.end() == 0


@pytest.mark.long
def test_sighup_stays_ignored_under_nohup(tmp_path: Path) -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)  # the child inherits this, as under nohup
    try:
        with started(tmp_path / "a") as node:
            node.send(signal.SIGHUP)
            node.send(signal.SIGTERM)
            assert node.wait() == 0
            assert "SIGHUP" not in node.stderr and "stopping on SIGTERM" in node.stderr
    finally:
        signal.signal(signal.SIGHUP, before)
