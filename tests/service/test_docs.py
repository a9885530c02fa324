"""docs/reference/grpc.md: its examples run, and it lists every setting, every call and each error's status."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from crdtsync.config import ServeConfig
from crdtsync.service.errors import STATUS
from tests.service.caller import SERVICES

ROOT = Path(__file__).parent.parent.parent
TEXT = (ROOT / "docs/reference/grpc.md").read_text()
EXAMPLES = re.findall(r"^```python\n(.*?)^```$", TEXT, re.MULTILINE | re.DOTALL)


@pytest.mark.long
@pytest.mark.parametrize("number", range(len(EXAMPLES)))
def test_examples_run(number: int) -> None:
    code = [sys.executable, "-W", "error", "-c", EXAMPLES[number]]
    done = subprocess.run(code, cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")


def test_every_setting_and_call_is_documented() -> None:
    settings = (ROOT / "docs/reference/settings.md").read_text()
    for field in msgspec.structs.fields(ServeConfig):
        assert f"| `{field.name}` |" in TEXT or f"| `server.{field.name}` |" in settings, field.name
    for name in SERVICES:
        assert f"`{name}`" in TEXT, name


def test_error_table_matches_the_code() -> None:
    table = TEXT[TEXT.index("## Errors") : TEXT.index("## Settings")]
    lines = re.findall(r"^\| ([A-Z_]+) \| (.*) \|$", table, re.MULTILINE)
    rows = {name: status for status, classes in lines for name in re.findall(r"`(\w+)`", classes)}
    assert rows == {kind.__name__: status.name for kind, status in STATUS.items()}
