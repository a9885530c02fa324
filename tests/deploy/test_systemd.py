"""The systemd unit is valid, and its command reports readiness as Type=notify requires."""

import re
import shlex
import socket
import sys

import pytest

from tests.cli.running import PATIENCE, Process
from tests.deploy import DEPLOY
from tests.deploy.servers import ADVICE, run
from tests.hub.servers import program

UNIT = (DEPLOY / "crdtsync.service").read_text()


def test_systemd_accepts_the_unit(tmp_path):
    analyze, unit = program("systemd-analyze", advice=ADVICE), tmp_path / "crdtsync.service"
    unit.write_text(UNIT.replace("/opt/crdtsync/bin/crdtsync", sys.executable))  # the program must exist
    # It only warns about an unknown key, on standard error.
    assert unit.name not in run("sh", "-c", '"$0" verify "$1" 2>&1', analyze, unit)


@pytest.mark.long
def test_the_command_notifies_and_stops_gracefully(tmp_path):
    (tmp_path / "node.toml").write_text('listen = "127.0.0.1:0"\nserve = "127.0.0.1:0"\n')
    line = re.search(r"^ExecStart=\S+ start (.*)", UNIT, re.MULTILINE)[1]
    line = line.replace("/var/lib/crdtsync", str(tmp_path / "data")).replace("/etc/crdtsync", str(tmp_path))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")  # an abstract address that the kernel picks
        systemd.settimeout(PATIENCE)
        node = Process(*shlex.split(line), NOTIFY_SOCKET="@" + systemd.getsockname()[1:].decode())
        try:
            assert systemd.recv(100) == b"READY=1"
        finally:
            code = node.end()
        assert (code, systemd.recv(100)) == (0, b"STOPPING=1")
