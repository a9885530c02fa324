"""Follows the guide's two sites, with the commands that it has, on free ports."""

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from crdtsync.devtools.ports import free_port
from tests.cli.running import READY, Process, call
from tests.hub.servers import program
from tests.system.integration.waiting import until

PAGE = Path(__file__).parents[2] / "docs/guide/redis.md"
READS = ("HGETALL", "get")


def output_of(command):
    name, *arguments = shlex.split(command)
    if name == "crdtsync":
        return call(*arguments).out
    cli = program("redis-cli", advice="run .ci/servers")
    return subprocess.run([cli, "--no-raw", *arguments], capture_output=True, text=True, check=True).stdout


@pytest.mark.long
def test_two_sites(stack, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    ports = {port: str(free_port()) for port in ("7401", "7402", "7411", "7412", "6381", "6382")}
    page = re.sub("|".join(ports), lambda match: ports[match[0]], PAGE.read_text())
    for arguments in re.findall(r"^crdtsync start (.*)", page, re.MULTILINE):
        process = Process(*arguments.split())
        stack.callback(process.end)
        process.wait_for(READY)
    steps = re.findall(r"^\$ (.*)\n((?:[^$`].*\n)*)", page, re.MULTILINE)
    assert len(steps) == 4
    for command, expected in steps:
        if any(word in READS for word in command.split()):
            until(lambda: output_of(command) == expected, 60)  # noqa: B023
        else:
            assert output_of(command) == expected
