"""The examples of docs/guide/queries.md run, and print what it says."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import crdtsync
from tests.cli.running import call
from tests.test_docs import ROOT, fenced
from tests.web.serving import ok, served

GUIDE = (ROOT / "docs/guide/queries.md").read_text()


def test_the_examples_print_what_the_guide_says(tmp_path: Path) -> None:
    program = [sys.executable, "-W", "error", "-c", "".join(fenced(GUIDE, "python"))]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(program, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120)
    assert (done.stderr, done.stdout) == ("", "".join(fenced(GUIDE, "output")))

    commands, requests = fenced(GUIDE, "sh")
    with crdtsync.open(tmp_path / "data") as node, crdtsync.serve(node) as server, served(node) as http:
        words = shlex.split(requests)
        assert len(ok(http.post("sql", json=json.loads(words[words.index("-d") + 1])))["rows"]) == 2
        runs = [shlex.split(line.partition(" > ")[0], comments=True)[1:] for line in commands.splitlines()]
        results = [call(*run, "--node", server.address) for run in runs if len(run) > 1 and "--live" not in run]
        assert [(each.code, "Kettle" in each.out) for each in results] == [(0, False), (0, False), (0, True), (0, True)]
        assert "product" in results[0].out and "barcode" in results[1].out
