"""Three `crdtsync start` processes with one configuration file, with and without TLS."""

from __future__ import annotations

import contextlib
import json
import shutil
import signal
import socket
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cli.running import PATIENCE, READY, Process, call
from tests.security.support import node_pair, write
from tests.system.integration.waiting import until


class Site:
    """Three data directories, and the processes that run on them."""

    def __init__(self, root: Path, tls: bool, addresses: list[str]) -> None:
        self.root, self.tls = root, tls
        self.running: dict[int, Process] = {}
        self.addresses = addresses
        (root / "all.toml").write_text(
            f"join = {json.dumps(self.addresses)}\nbootstrap_expect = 3\n"
            'serve = "127.0.0.1:0"\nmetrics = "127.0.0.1:0"\n'
        )

    def start(self, number: int, *more: str) -> Process:
        flags = ["--config", str(self.root / "all.toml"), "--name", f"n{number}", "--listen", self.addresses[number]]
        if self.tls:
            paths = write(self.root / f"tls{number}", node_pair(f"n{number}"))
            flags += ["--tls-ca", paths.tls_ca, "--tls-cert", paths.tls_cert, "--tls-key", paths.tls_key]
        self.running[number] = Process(self.directory(number), *flags, *more)
        return self.running[number]

    def directory(self, number: int) -> str:
        return str(self.root / str(number))

    def status(self, number: int) -> dict[str, Any]:
        done = call("status", "--node", self.directory(number), "-o", "json")
        return json.loads(done.out) if done.code == 0 else {}

    def cluster(self) -> str:
        """Wait until all three are ready, and return their one cluster id."""
        for process in self.running.values():
            process.wait_for(READY)
        (cluster,) = {self.status(number)["cluster"] for number in range(3)}
        return str(cluster)

    def kill(self) -> None:
        while self.running:
            self.running.popitem()[1].end(signal.SIGKILL)


@pytest.fixture(params=[pytest.param(False, id="plaintext", marks=pytest.mark.long), pytest.param(True, id="tls")])
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    with contextlib.ExitStack() as stack:
        reserved = [stack.enter_context(socket.socket()) for _ in range(3)]
        for each in reserved:  # bound but not listening: no other test gets the port, and a node can still listen on it
            each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            each.bind(("127.0.0.1", 0))
        site = Site(tmp_path, request.param, [f"127.0.0.1:{each.getsockname()[1]}" for each in reserved])
        stack.callback(site.kill)
        yield site


def probe(process: Process, path: str) -> tuple[int, str]:
    url = process.wait_for(r"metrics on (http://\S+)/metrics")[1] + path
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=PATIENCE)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


@pytest.mark.long
def test_three_nodes_form_one_cluster_and_report_the_wait(site: Site) -> None:
    waiting = site.start(2)
    site.start(1)
    waiting.wait_for(r"Sees 2 of 3 expected nodes \(n1, n2\)")
    until(lambda: (site.status(2).get("bootstrap") or {}).get("seen") == ["n1", "n2"], PATIENCE)
    # A peer is not counted for a moment while its link is being replaced.
    until(lambda: "Waiting for 1 more" in call("status", "--node", site.directory(2)).out, PATIENCE)
    assert probe(waiting, "/livez")[0] == 200
    until(lambda: "Sees 2 of 3" in probe(waiting, "/readyz")[1], PATIENCE)
    assert probe(waiting, "/readyz")[0] == 503

    site.start(0)
    site.cluster()
    token = call("incr", "n", "5", "--node", site.directory(0), "--token").out.strip()
    assert "5" in call("get", "n", "--node", site.directory(2), "--after", token).out
    assert probe(waiting, "/readyz")[0] == 200 and site.status(2)["bootstrap"] is None


@pytest.mark.long
def test_nodes_that_lost_their_disks_wait_for_the_last_member(site: Site) -> None:
    for number in range(3):
        site.start(number)
    cluster = site.cluster()
    token = call("incr", "n", "5", "--node", site.directory(2), "--token").out.strip()
    site.kill()
    for number in (0, 1):
        shutil.rmtree(site.directory(number))
        site.start(number)
    site.running[0].wait_for("Sees 2 of 3")
    site.start(2)
    assert site.cluster() == cluster
    assert "5" in call("get", "n", "--node", site.directory(0), "--after", token).out


@pytest.mark.long
def test_a_waiting_node_outlasts_join_timeout_and_stops_on_request(site: Site) -> None:
    process = site.start(0, "--join-timeout", "0.01")
    until(lambda: site.status(0).get("up_seconds", 0) > 1, PATIENCE)
    assert call("stop", "--node", site.directory(0)).code == 0
    assert process.wait() == 0 and "Traceback" not in process.stderr
