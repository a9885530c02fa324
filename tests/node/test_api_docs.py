"""The guide's embedded examples run, and the Python API reference has every public name, method and status field."""

from __future__ import annotations

import inspect
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import crdtsync
from crdtsync.datatypes.registry import BY_NAME, UNTYPED
from crdtsync.node.aio import AioNode
from crdtsync.node.rescue import Rescue

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parent.parent.parent
TEXT = (ROOT / "docs/reference/python-api.md").read_text()
TYPES = (ROOT / "docs/guide/types.md").read_text()
EMBEDDING = (ROOT / "docs/guide/embedding.md").read_text().partition("## Test your program")[0]
EDGE = (ROOT / "docs/guide/edge.md").read_text()
EXAMPLES = re.findall(r"^```python\n(.*?)^```$", TEXT + EMBEDDING + TYPES + EDGE, re.MULTILINE | re.DOTALL)
CLASSES = [
    crdtsync.Node, crdtsync.Bucket, crdtsync.Watcher, crdtsync.GCounter, crdtsync.PNCounter, crdtsync.GSet,
    crdtsync.ORSet, crdtsync.LWWRegister, crdtsync.MVRegister, crdtsync.Flag, crdtsync.Map, AioNode, Rescue,
    crdtsync.RankedRegister, crdtsync.FWWRegister, crdtsync.Ledger, crdtsync.BoundedCounter, crdtsync.Reservation,
    crdtsync.DecimalCounter, crdtsync.SortedSet,
]  # fmt: skip
INTERNAL = {
    "start",
    "settle",
    "wake",
    "refused",
    "write",
    "rows",
    "count_if_quick",
    "name_slices",
    "slice",
    "slices",
    "names",
    "objects",
    "attach",
    "detach",
    "wait_until",
    "start_watcher",
    "meaning",
    "ready",
    "write_columns",
    "read_columns",
    "scan_columns",
    "values_of",
    "write_all",
    "call",
    "lookup",
    "lock",
    "unlock",
    "batch_writer",
    "view",
    "uses_expiry",
    "timed_keys",
    "checked_batch",
    "defer",
    "revise_movement",
    "checked_write_encoded",
    "set_validators",
    "count_unread",
}  # called by handles and other internal components


@pytest.mark.long
@pytest.mark.parametrize("number", range(len(EXAMPLES)))
def test_examples_run(number: int, tmp_path: Path) -> None:
    code = [sys.executable, "-W", "error", "-c", EXAMPLES[number]]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(code, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    announced = "# Closing warns of the unsent change" in EXAMPLES[number]
    assert re.fullmatch(r"\S+ stops with changes that .*\n" if announced else "", done.stderr), done.stderr


def test_public_names_are_documented() -> None:
    for name in crdtsync.__all__:
        assert name.startswith("__") or re.search(rf"\b{name}\b", TEXT), name
    for kind in CLASSES:
        for name, member in inspect.getmembers(kind):
            mine = callable(member) or isinstance(member, property)
            if mine and not name.startswith("_") and name not in INTERNAL and member.__doc__ and name.islower():
                assert re.search(rf"\b{name}\b", TEXT), f"{kind.__name__}.{name}"


def test_status_fields_are_documented(node: crdtsync.Node) -> None:
    table = TEXT[TEXT.index("## Status") : TEXT.index("## Errors")]
    for name in node.status():
        assert f"`{name}`" in table, name


def test_every_verb_and_view_is_documented() -> None:
    table = TYPES.partition("## Verbs and views")[2]
    assert all(f"`{verb}`" in table for verb in UNTYPED)
    for name, info in BY_NAME.items():
        (row,) = (line for line in table.splitlines() if line.startswith(f"| `{name}` |"))
        for word in *(verb.name.removeprefix(f"{name}.") for verb in info.verbs), *info.views:
            assert f"`{word}`" in row, f"{name}: {word}"
