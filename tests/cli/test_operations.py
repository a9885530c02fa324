"""The walk through docs/guide/deployment.md: its shell blocks run in order and print what the page shows."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.running import call, environment
from tests.cli.test_cluster import on_free_ports

ROOT = Path(__file__).parent.parent.parent
WALK_MAX = 900  # s.  It only ends a walk that hangs; beside load tests, one can take several minutes

# One node loses its disk and copies the data again, and another is restored from two backups.
RECOVERY = """
```sh
crdtsync backup create data/n1 full.backup
crdtsync decr stock 5 --node data/n2
crdtsync wait-for "$(crdtsync token --node data/n2)" --node data/n1
crdtsync backup create data/n1 more.backup --since full.backup
crdtsync backup verify full.backup more.backup
set -- $(jobs -p)
kill -9 $2
rm -r data/n2
crdtsync incr stock 100 --node data/n1
start n2 127.0.0.1:7402 127.0.0.1:7412 127.0.0.1:7422
ready 127.0.0.1:7422
crdtsync get stock --node data/n2
```
```text
TYPE       VALUE
pncounter  107
```
```sh
kill -9 $3
rm -r data/n3
crdtsync backup restore full.backup more.backup data/n3 --name n3
start n3 127.0.0.1:7403 127.0.0.1:7413 127.0.0.1:7423
ready 127.0.0.1:7423
crdtsync get stock --node data/n3
```
```text
TYPE       VALUE
pncounter  107
```
```sh
crdtsync digest --node data/n1 --node data/n2 --node data/n3 --output json > digests.json
```
"""


def walk() -> str:
    """Return the section that holds the walk-through, with `RECOVERY` before the nodes are stopped."""
    text = (ROOT / "docs/guide/deployment.md").read_text()
    section = text.partition("## A cluster of three, with TLS\n")[2].partition("\n## ")[0]
    set_up, stopping = section.split("Finally, stop the nodes:")
    return set_up + RECOVERY + stopping


def script(section: str) -> tuple[str, list[str]]:
    """Return the shell blocks as one script that stops at the first failure, and the outputs that the page shows.

    The script prints a marker after each block whose output is shown.
    """
    blocks = re.findall(r"^```(sh|text)\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    lines, shown = ["set -e", "trap 'kill $(jobs -p) 2>/dev/null' EXIT"], []
    for number, (language, text) in enumerate(blocks):
        if language == "text":
            shown.append(text)
            continue
        lines.append(text)
        if number + 1 < len(blocks) and blocks[number + 1][0] == "text":
            lines.append(f"echo '--- {len(shown)}'")
    return "\n".join(lines), shown


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
@pytest.mark.long
@pytest.mark.timeout(WALK_MAX + 60)
def test_the_walk_works_as_written(tmp_path: Path) -> None:
    commands, shown = script(on_free_ports(walk()))
    (tmp_path / "bin").mkdir()
    program = tmp_path / "bin" / "crdtsync"
    program.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m crdtsync "$@"\n')
    program.chmod(0o755)
    path = {"PATH": f"{tmp_path / 'bin'}:{environment()['PATH']}", "PYTHONPATH": str(ROOT)}
    (tmp_path / "walk.sh").write_text(commands)
    command = ["timeout", str(WALK_MAX), "bash", "walk.sh"]  # unlike Python's timeout, it also ends the nodes
    done = subprocess.run(command, cwd=tmp_path, env=environment(**path), capture_output=True, text=True)
    logs = "".join(log.read_text()[-2000:] for log in sorted(tmp_path.glob("*.log")))
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr}\n{logs}"
    for number, wanted in enumerate(shown):
        before = done.stdout.partition(f"--- {number}\n")[0]
        assert before.endswith(wanted), before[-500:]
    digests = json.loads((tmp_path / "digests.json").read_text())
    assert len({str(each["digest"]) for each in digests}) == 1
    assert len(digests) == 3


def test_settings_of_the_unit_exist() -> None:
    """The systemd unit uses only flags that `crdtsync start` has."""
    text = (ROOT / "deploy/crdtsync.service").read_text()
    (unit,) = re.findall(r"^ExecStart=(.*)$", text, re.MULTILINE)
    flags = call("start", "--help-all").out
    for flag in re.findall(r"--[a-z-]+", unit):
        assert flag in flags
