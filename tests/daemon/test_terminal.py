"""On a terminal, `crdtsync start` shows a few lines and keeps its log in a file."""

from __future__ import annotations

import contextlib
import io
import logging
import os
import pty
import re
import subprocess
import sys
from types import SimpleNamespace

import pytest

import crdtsync.hub
from crdtsync.cli.commands.start import announce
from crdtsync.daemon.process import Addresses
from crdtsync.daemon.terminal import TerminalLog
from tests.cli.running import READY, environment
from tests.hub.helpers import flow, system

log = logging.getLogger("crdtsync.test")


@pytest.fixture
def screen(monkeypatch):
    root = logging.getLogger()
    level = root.level
    monkeypatch.setattr(root, "handlers", [])
    yield io.StringIO()
    root.setLevel(level)
    for handler in root.handlers:
        if isinstance(handler, TerminalLog):
            handler.close()


def shown(screen):
    return [line.split(" ", 1)[1] for line in screen.getvalue().splitlines()]


def test_the_terminal_gets_what_a_person_must_see_and_the_file_everything(screen, tmp_path):
    with TerminalLog(screen, slow_start=3600) as terminal:
        log.info("opened")
        log.warning("early")
        assert list(tmp_path.iterdir()) == []
        file = terminal.open_file(tmp_path)
        log.info("routine")
        log.info("First copy", extra={"notice": True})
        log.error("two\nlines\x1b")
    assert shown(screen) == ["warning: early", "First copy", "error: two\\u000alines\\u001b"]
    logged = [line.partition("crdtsync.test: ")[2] for line in file.read_text().splitlines()]
    assert logged == ["opened", "early", "routine", "First copy", "two\\u000alines\\u001b"]


def test_a_start_that_fails_shows_its_log(screen):
    with contextlib.suppress(OSError), TerminalLog(screen, slow_start=3600):
        log.info("Cannot connect")
        raise OSError
    assert shown(screen) == ["Cannot connect"]


def test_a_slow_start_shows_its_log_until_it_is_ready(screen, tmp_path):
    with TerminalLog(screen, slow_start=0) as terminal:
        log.info("waiting")
        terminal._timer.join()
        log.info("still waiting")
        terminal.open_file(tmp_path)
        log.info("routine")
    assert shown(screen) == ["waiting", "still waiting"]


def test_without_a_file_the_terminal_gets_the_whole_log(screen, tmp_path):
    (tmp_path / "crdtsync.log").mkdir()
    with TerminalLog(screen, slow_start=3600) as terminal:
        assert terminal.open_file(tmp_path) is None
        log.info("routine")
    warning, routine = shown(screen)
    assert warning.startswith("warning: Cannot write") and routine == "routine"


def test_a_hub_says_what_it_does_and_leaves_its_ports_to_the_log(screen, tmp_path, capsys):
    hub = crdtsync.hub.parse("[entities.item]\n" + system("erp") + flow("erp", "in"))
    addresses = Addresses("127.0.0.1:1", "127.0.0.1:2", "unix:admin", "", "data", http="http://127.0.0.1:3")
    service = SimpleNamespace(log_format="text", directory=tmp_path)
    with TerminalLog(screen, slow_start=3600) as terminal:
        announce(service, hub, terminal, SimpleNamespace(name="a"), addresses)
    assert capsys.readouterr().err.splitlines()[:3] == [
        "crdtsync: a is ready: the hub reads erp.",
        "  The console is at http://127.0.0.1:3",
        "  For its state, run: crdtsync hub status --node data",
    ]
    assert "peers 127.0.0.1:1" in (tmp_path / "crdtsync.log").read_text()


@pytest.mark.long
@pytest.mark.parametrize("flags", [[], ["--log-level", "info"]])
def test_start_on_a_terminal(tmp_path, flags):
    parent, child = pty.openpty()
    command = [sys.executable, "-m", "crdtsync", "start", "data", "--listen", "127.0.0.1:0", "--serve", "127.0.0.1:0"]
    lines = []
    with subprocess.Popen([*command, *flags], stderr=child, cwd=tmp_path, env=environment()) as process:
        os.close(child)
        with open(parent) as terminal, contextlib.suppress(OSError):  # EIO: the other side has been closed
            for line in terminal:
                if " is ready: " in line:
                    process.terminate()
                    lines.clear()  # a slow machine shows the log of the start too
                lines.append(line.strip())
    assert process.returncode == 0
    file = tmp_path / "data" / "crdtsync.log"
    if flags:
        assert READY.search(lines[0])
        assert any("INFO crdtsync.process: stopping" in line for line in lines) and not file.exists()
    else:
        assert re.fullmatch(r"crdtsync: \S+ is ready: peers [\d.:]+, clients [\d.:]+", lines[0])
        assert lines[1:] == [
            "For the console, start with --http 127.0.0.1:7420",
            "For its state, run: crdtsync status --node data",
            "^C stops it. The log is in data/crdtsync.log",
        ]
        assert all(text in file.read_text() for text in ("store opened", " is ready: ", "stopping on SIGTERM"))
