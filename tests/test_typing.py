"""What a type checker accepts and rejects, in a user's program and in the hub's stages."""

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from crdtsync import config
from crdtsync.settings import keywords

PROGRAM = """
import dataclasses
from typing import assert_type

import crdtsync


@dataclasses.dataclass
class Product:
    title: str


node = crdtsync.open(None, listen="127.0.0.1:0", join=["127.0.0.1:1"], cluster={"depth_max": 4})
name: crdtsync.LWWRegister[str] = node.lwwregister("name")
anything: crdtsync.LWWRegister = node.lwwregister("anything")
tags: crdtsync.ORSet[int] = node.orset("tags")
assert_type(name.value, str | None)
assert_type(tags.value, set[int])
assert_type(node.map("p").to(Product), Product)
name.set(1)  # rejected
tags.add("a")  # rejected
crdtsync.conect("127.0.0.1:1")  # rejected
crdtsync.open(None, lisen="x")  # rejected
crdtsync.connect("127.0.0.1:1", timeout="1")  # rejected
crdtsync.serve(node, serv="x")  # rejected


async def main() -> None:
    crdtsync.aio.connect("127.0.0.1:1").gcounter("a")  # rejected
    client = await crdtsync.aio.connect("127.0.0.1:1")
    client.gcounter("a").increment()  # rejected
    assert_type(await client.gcounter("a").add(1), int)
    assert_type(await client.map("p").to(Product), Product)
"""

STAGE = """
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import unpack_edits
from crdtsync.hub.store.links.observation import advance_to


def alter(link: Link) -> None:
    advance_to(link, link.version + len(link.known | link.pending))
    link.version = 1  # rejected
    link.known["a"] = 1  # rejected
    del link.edits["a"]  # rejected
    link.traces.append("a")  # rejected
    link.written["a"].seen = 1  # rejected
    unpack_edits({}, link.marks)  # rejected
    for values in link.known, link.pending:
        values.clear()  # rejected
    if link.history:
        link.history.base.values["a"][0] = 1  # rejected
"""


@pytest.mark.parametrize("program", [PROGRAM, STAGE], ids=["of a user", "that alters a link"])
def test_mypy_rejects_exactly_the_mistakes(tmp_path, program):
    (tmp_path / "program.py").write_text(program)
    command = [sys.executable, "-m", "mypy", str(tmp_path / "program.py")]
    output = subprocess.run(command, cwd=Path(__file__).parent.parent, capture_output=True, text=True).stdout
    rejected = {int(line.split(":")[1]) for line in output.splitlines() if ": error:" in line}
    assert rejected == {number for number, line in enumerate(program.splitlines(), 1) if "# rejected" in line}, output


@pytest.mark.parametrize(
    ("typed", "settings"),
    [
        (keywords.OpenSettings, config.Config),
        (keywords.ServeSettings, config.ServeConfig),
        (keywords.ConnectSettings, config.ConnectConfig),
    ],
)
def test_every_setting_is_a_typed_keyword(typed, settings):
    assert set(typed.__annotations__) == {field.name for field in msgspec.structs.fields(settings)}
