"""General CLI behaviour: exit codes, one-line errors, data on standard output and a fast `--help`."""

from __future__ import annotations

import contextlib
import json
import os
import pty
import re
import subprocess
import sys
from pathlib import Path

import pytest

from crdtsync import open as open_node
from crdtsync.cli import main as cli
from crdtsync.cli.commands import hub as hub_commands
from crdtsync.errors import JoinError, StoreDamaged
from tests.cli.running import call, environment


def crdtsync(*arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "crdtsync", *arguments],
        capture_output=True,
        text=True,
        timeout=120,
        env={**os.environ, **variables},
    )


@pytest.mark.long
def test_version_goes_to_standard_output() -> None:
    for argument in ("version", "--version"):
        done = crdtsync(argument)
        assert done.returncode == 0
        assert done.stdout.startswith("crdtsync 0.")
        assert done.stderr == ""


def test_help_fits_on_one_screen_and_lists_commands_that_exist(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    lines = call("--help").out.splitlines()
    assert len(lines) <= 24 and max(map(len, lines)) <= 80
    assert any("--help-all" in line for line in lines)
    rows = [match[1] for line in lines if (match := re.match(r"  ([a-z]+(?:,? [a-z]+)*)  ", line))]
    listed = [name for row in rows for name in row.split(", ")]
    assert len(rows) == 12 and {"start", "status", "members", "get", "set", "hub init", "hub status"} <= set(listed)
    for name in listed:
        assert call(*name.split(), "--help").out.startswith(f"Usage: crdtsync {name} ")


def test_help_of_the_hub_gives_each_command_one_whole_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    listed = re.findall(r"^  ([a-z]+)  .*\w\)?\.$", call("hub", "--help").out, re.MULTILINE)
    assert sorted(listed) == sorted(hub_commands.command.commands)


def test_help_all_names_every_command() -> None:
    done = call("--help-all")
    assert done.code == 0
    for name, summary in cli.COMMANDS.items():
        assert re.search(rf"^  {name} +{summary.split()[0]}", done.out, re.MULTILINE)


@pytest.mark.parametrize("name", sorted(cli.COMMANDS))
def test_command_help_matches_its_summary_in_the_list(name: str) -> None:
    command = cli.crdtsync.get_command(None, name)  # type: ignore[arg-type]
    assert command is not None and command.name == name
    assert (command.help or "").startswith(cli.COMMANDS[name].rstrip("."))


def test_help_imports_no_heavy_modules() -> None:
    """Count imports instead of timing them: few crdtsync modules, and no dependency that takes 0.1 s to load."""
    code = (
        "import sys; from crdtsync.cli.main import main; main(['--help']);"
        "ours = [name for name in sys.modules if name.startswith('crdtsync')];"
        "heavy = [name for name in ('grpc', 'rich', 'numpy', 'msgspec', 'asyncio', 'lmdb') if name in sys.modules];"
        "print(len(ours), heavy, file=sys.stderr)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60)
    count, heavy = done.stderr.strip().split(" ", 1)
    assert int(count) <= 8 and heavy == "[]"


def test_version_as_json() -> None:
    report = json.loads(crdtsync("version", "--output", "json").stdout)
    assert set(report) == {"crdtsync", "python", "system"}


@pytest.mark.long
@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_of_each_shell(shell: str) -> None:
    done = crdtsync("completion", shell)
    assert done.returncode == 0 and "_CRDTSYNC_COMPLETE" in done.stdout
    variables = {"_CRDTSYNC_COMPLETE": f"{shell}_complete", "COMP_WORDS": "crdtsync wait", "COMP_CWORD": "1"}
    if shell == "fish":
        variables["COMP_CWORD"] = "wait"
    assert "wait-for" in crdtsync(**variables).stdout


def test_unknown_command_suggests_a_close_match() -> None:
    done = crdtsync("keyz")
    assert done.returncode == 2 and "Did you mean keys?" in done.stderr


@pytest.mark.parametrize(
    "arguments", [["nonsense"], ["demo", "--nonsense"], ["demo", "--rows", "0"], ["demo", "--rows", "many"], ["check"]]
)
def test_usage_error_exits_2(arguments: list[str]) -> None:
    done = crdtsync(*arguments)
    assert done.returncode == 2
    assert done.stdout == ""
    assert "Error: " in done.stderr and "Traceback" not in done.stderr


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (JoinError("No sponsor."), 3),
        (StoreDamaged("Row 7 is damaged."), 5),
        (PermissionError(13, "Permission denied", "/data"), 4),
        (ConnectionRefusedError(111, "Connection refused"), 3),
        (OSError(5, "Input/output error"), 1),
        (KeyboardInterrupt(), 130),
    ],
)
def test_errors_become_exit_codes_without_a_traceback(
    error: BaseException, status: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(*_: object, **__: object) -> int:
        raise error

    monkeypatch.setattr(cli.crdtsync, "main", fail)
    assert cli.main([]) == status
    shown = capsys.readouterr()
    assert shown.out == ""
    assert shown.err.startswith("crdtsync: ") and "Traceback" not in shown.err
    if isinstance(error, JoinError | StoreDamaged):
        assert error.message in shown.err and error.hint in shown.err


def test_command_return_value_is_the_exit_code(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cli.crdtsync, "main", lambda *_, **__: 1)
    assert cli.main([]) == 1


def test_check_of_a_missing_directory_is_a_usage_error(tmp_path: Path) -> None:
    done = crdtsync("check", str(tmp_path / "absent"))
    assert done.returncode == 2
    assert "absent" in done.stderr


def on_terminal(*arguments: str, **variables: str) -> bytes:
    """Run a command on a pseudo-terminal and return its output."""
    parent, child = pty.openpty()
    env = {name: value for name, value in environment(TERM="xterm").items() if name != "NO_COLOR"} | variables
    with subprocess.Popen([sys.executable, "-m", "crdtsync", *arguments], stdout=child, stderr=child, env=env):
        os.close(child)
        shown = b""
        with contextlib.suppress(OSError):  # EIO: the other side has been closed
            while chunk := os.read(parent, 65536):
                shown += chunk
    os.close(parent)
    return shown


@pytest.mark.long
@pytest.mark.parametrize("arguments", [["config", "show"], ["check", "."]])
def test_colours_respect_no_color_and_dumb_terminals(tmp_path: Path, arguments: list[str]) -> None:
    assert b"\x1b[1m" in on_terminal(*arguments)
    for variables in ({"NO_COLOR": "1"}, {"TERM": "dumb"}):
        shown = on_terminal(*arguments, **variables)
        assert shown and b"\x1b" not in shown


@pytest.mark.long
def test_check_passes_on_an_intact_store(tmp_path: Path) -> None:
    with open_node(tmp_path / "store") as node:
        node.gcounter("visits").increment(3)
        node.orset("tags").add("new")
    done = crdtsync("check", str(tmp_path / "store"))
    assert (done.returncode, done.stderr) == (0, "")
    assert "is sound" in done.stdout and "2 rows" in done.stdout
    report = json.loads(crdtsync("check", str(tmp_path / "store"), "--output", "json").stdout)
    assert report["ok"] is True and report["problems"] == [] and report["figures"]["rows"] == 2


@pytest.mark.long
def test_check_reports_a_corrupt_store(tmp_path: Path) -> None:
    with open_node(tmp_path / "store") as node:
        node.orset("tags").update(f"tag {number}" for number in range(500))
    table = tmp_path / "store" / "table.mdb"
    content = table.read_bytes()
    assert b"tag 250" in content
    table.write_bytes(content.replace(b"tag 250", b"tag 25\x7f"))
    done = crdtsync("check", str(tmp_path / "store"))
    assert done.returncode == 5
    assert "WRONG" in done.stdout and "DAMAGED" in done.stdout
    assert "Traceback" not in done.stderr


@pytest.mark.long
def test_check_of_an_unrelated_directory_exits_5(tmp_path: Path) -> None:
    (tmp_path / "thesis.txt").write_text("important")
    done = crdtsync("check", str(tmp_path))
    assert done.returncode == 5
    assert done.stderr.startswith("crdtsync: ") and "Traceback" not in done.stderr
    assert (tmp_path / "thesis.txt").read_text() == "important"


@pytest.mark.long
def test_check_of_a_store_in_use_is_refused(tmp_path: Path) -> None:
    with open_node(tmp_path / "store"):
        done = crdtsync("check", str(tmp_path / "store"))
    assert done.returncode == 1
    assert "shared=True" in done.stderr


@pytest.mark.parametrize("node", ["nowhere", "no/where", "./nowhere/"])
def test_missing_node_directory_is_reported(node: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.main(["get", "key", "--node", node]) == 2
    assert "no such directory" in capsys.readouterr().err
