"""Writes VERSION.json from a built checkout of a new release.  Do not run it to make a failing test pass.

mkdir EMPTY && ln -s THIS_CHECKOUT/tests/released EMPTY  # with all of tests/ on the path, tests/redis would hide redis
cd RELEASE && PYTHONPATH=.:EMPTY CRDTSYNC_KERNELS=pure python -m released.snapshot VERSION
"""

from __future__ import annotations

import inspect
import json
import re
import sys
import tempfile
from pathlib import Path
from types import ModuleType
from typing import Any

from crdtsync.hub import Connector

from . import facts
from .hub_objects import CONNECTORS, OPERATIONS
from .objects import ATTRIBUTE, PROTOCOL, describe, live_objects

FOLDER = Path(__file__).parent
PROTOCOLS = {f"__{name}__" for name in ("enter", "exit", "aenter", "aexit", "iter", "next", "aiter", "anext", "len",
                                        "contains", "getitem", "int", "bool")}  # fmt: skip
# The calls between handles and their backends.  The docs use these words, but not for these members.
BACKEND = {"write", "run", "rows", "value", "exists", "contains", "count", "elements", "fields", "names", "objects",
           "refused", "start", "ready", "depth_max", "key_bytes_max", "value_bytes_max", "kept", "call", "view",
           "writer"}  # fmt: skip
BACKENDS = ("bucket()", "stream()", "watch()")
INTERNAL = {
    "ShopifyStandIn()": {"api", "handle", "lock", "shop", "tokens", "webhooks"},
    "State()": {"logs", "rows"},
    "WooCommerceStandIn()": {"handle", "lock", "shop", "webhooks"},
    "hub": {"pipeline", "workers"},
    "node": {"backups", "detach", "sessions", "tls"},
    "node.backup_stream()": {"total"},
    "node.batch()": {"finish", "leave"},
    "node.consumer()": {"deliver", "read", "reader"},
    "node.rescue": {"settle"},
    "node.restore()": {"add"},
}
FUNCTIONS = {"crdtsync.aio": ["open", "connect"], "crdtsync.ops.logs": ["configure"], "crdtsync.ops.cli.main": ["main"],
             "crdtsync.sim.study": ["measure"],
             "crdtsync.hub.config": ["load", "parse"], "crdtsync.hub.state": ["State"], "crdtsync.hub.pii": ["Cipher"],
             "crdtsync.hub.units": ["Seconds"], "crdtsync.hub.connectors": ["BUILT_IN", "connector_class"]}  # fmt: skip
FUNCTIONS |= OPERATIONS | CONNECTORS
# Classes that programs call, besides those of the hub.
CONSTRUCTED = {"ClusterSettings", "CrdtsyncError", "MetricsServer", "Item", "Change", "Cluster", "ShopifyStandIn",
               "WooCommerceStandIn"}  # fmt: skip
# Objects whose members are all public, whether or not a page names them.
WHOLE_OBJECTS = {"Connector()", "Unavailable()", "HubConfig()", "Flow()", "State()", "hub", "Seconds", "Reconciler()",
                 "Cipher"}  # fmt: skip


def members(name: str, owner: Any, documented: set[str]) -> dict[str, str]:
    """The members of an object that programs may rely on."""
    if inspect.ismodule(owner):
        exported = FUNCTIONS.get(name) or getattr(owner, "__all__", None) or _defined_in(owner)
        return {each: _module_member(owner, each) for each in exported}
    if inspect.isclass(owner) and hasattr(owner, "Settings"):  # a built-in connector has the members of the base class
        return {each: _class_member(owner, each) for each in dir(Connector) if not each.startswith("_")}
    inherited = tuple if isinstance(owner, tuple) else float if name == "Seconds" else Exception
    names = set(dir(owner)) - set(dir(inherited))
    if name not in WHOLE_OBJECTS:
        names &= documented | PROTOCOLS
    public = {each for each in names if not each.startswith("_") and not each.isupper()}
    public |= {*getattr(owner, "__struct_fields__", ()), *getattr(owner, "__dataclass_fields__", ())}
    public -= BACKEND if name.endswith(BACKENDS) else INTERNAL.get(name, set())
    protocols = {each: PROTOCOL for each in sorted(names & PROTOCOLS) if getattr(owner, each) is not None}
    return {each: _class_member(owner, each) for each in sorted(public)} | protocols


def _defined_in(module: ModuleType) -> list[str]:
    """Return the classes and constants of a module without `__all__`, all of which are public."""
    return [
        name
        for name, member in vars(module).items()
        if name.isupper() or (inspect.isclass(member) and member.__module__ == module.__name__)
    ]


def _module_member(module: ModuleType, name: str) -> str:
    member = getattr(module, name)
    if inspect.isclass(member):
        called = name in CONSTRUCTED or module.__name__.startswith("crdtsync.hub")
        has_signature = member.__init__ is not Exception.__init__
        return describe(module, name) if called and has_signature else ATTRIBUTE
    return describe(module, name)


def _class_member(owner: Any, name: str) -> str:
    """The keys of a connector's tables are checked as part of the hub file."""
    return ATTRIBUTE if name in ("Settings", "Options") else describe(owner, name)


def main(version: str) -> None:
    pages = [facts.ROOT / "README.md", *facts.ROOT.glob("docs/guide/*.md"), *facts.ROOT.glob("docs/reference/**/*.md")]
    docs = "\n".join(path.read_text() for path in pages)
    code = " ".join(re.findall(r"```.*?```|`[^`\n]+`", docs, re.DOTALL))
    documented = set(re.findall(r"\w+", code))
    with tempfile.TemporaryDirectory() as directory, live_objects(Path(directory)) as objects:
        alike: dict[str, list[str]] = {}  # objects with the same members share an entry
        for name, owner in objects.items():
            alike.setdefault(json.dumps(members(name, owner, documented)), []).append(name)
        python = {" ".join(names): json.loads(text) for text, names in alike.items()}
        sections: dict[str, Any] = {"python": python, **facts.collect(objects, Path(directory))}
    events = docs.split("| `crdtsync_events_total` |")[1].partition("\n## ")[0]
    listed = set(re.findall(r"\w+", " ".join(re.findall(r"^\| (`.*?) \|", events, re.MULTILINE))))
    sections["names"]["counters"] = sorted(listed.intersection(sections["names"]["counters"]))
    blocks = []
    for section, entries in sections.items():
        lines = [f"  {json.dumps(name)}: {json.dumps(entries[name])}" for name in sorted(entries)]
        blocks.append(f'"{section}": {{\n' + ",\n".join(lines) + "\n}")
    (FOLDER / f"{version}.json").write_text("{\n" + ",\n".join(blocks) + "\n}\n")


if __name__ == "__main__":
    main(sys.argv[1])
