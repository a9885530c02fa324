"""The hub's Python interface as live objects: its modules, the connector classes and a running hub."""

from __future__ import annotations

from contextlib import ExitStack
from importlib import import_module
from pathlib import Path
from typing import Any

from crdtsync.hub.pii import Cipher
from crdtsync.hub.units import Seconds

import crdtsync
from crdtsync import hub
from crdtsync.hub.connectors import BUILT_IN
from crdtsync.hub.operations import description
from crdtsync.web import serve_http

MODULES = ("", ".config", ".connector", ".connectors", ".operations", ".pii", ".spec", ".state", ".units")
# The functions that commands and HTTP routes are made of.  The rest of these modules are their shared helpers.
OPERATIONS = {
    "crdtsync.hub.operations.actions": ["backfill", "forget", "pause", "resolve", "resume", "value_from_text"],
    "crdtsync.hub.operations.activity": ["activity"],
    "crdtsync.hub.operations.check": ["check"],
    "crdtsync.hub.operations.description": ["describe", "find", "find_all"],
    "crdtsync.hub.operations.letters": ["drop", "replay"],
    "crdtsync.hub.operations.reconcile": ["Reconciler"],
    "crdtsync.hub.operations.report": ["report"],
    "crdtsync.hub.operations.status": ["heartbeats", "status"],
    "crdtsync.hub.operations.views": ["conflict", "conflict_log", "dead_letter", "dead_letters", "source_events",
                                      "sync_metrics", "sync_state"],
    "crdtsync.hub.operations.why": ["why"],
}  # fmt: skip
TARGETS = sorted({target for target, _ in BUILT_IN.values()})  # as "module:Class"
CONNECTORS = {module: [name] for module, name in (target.split(":") for target in TARGETS)}

HUB_FILE = """
[entities.product]

[systems.app]
type = "http"
webhook_token = "a-token-for-this-test"

[[flows]]
system = "app"
entity = "product"
direction = "in"
"""


def hub_objects(directory: Path, stack: ExitStack) -> dict[str, Any]:
    names = [*(f"crdtsync.hub{name}" for name in MODULES), *OPERATIONS, *CONNECTORS]
    found: dict[str, Any] = {name: import_module(name) for name in names}
    found |= {name: getattr(found[module], name) for module, (name,) in CONNECTORS.items()}
    config = hub.parse(HUB_FILE, directory / "hub.toml")
    node = stack.enter_context(crdtsync.open(None))
    running = stack.enter_context(hub.run(node, config))
    store = description.find(node)
    return found | {
        "hub": running,
        "serve_http()": stack.enter_context(serve_http(node, "127.0.0.1:0", hub=running)),
        "State()": store,
        "Reconciler()": found["crdtsync.hub.operations.reconcile"].Reconciler(store, config),
        "HubConfig()": config,
        "Flow()": config.flows[0],
        "System()": config.systems["app"],
        "Connector()": hub.Connector(config.systems["app"], config.flows, directory),
        "Event()": hub.Event("products", {}),
        "Page()": hub.Page(),
        "Problem()": hub.Problem("message"),
        "Receipt()": hub.Receipt(),
        "Request()": hub.Request("POST", "", {}, b""),
        "Result()": hub.Result(),
        "Unavailable()": hub.Unavailable("message"),
        "Write()": hub.Write("key", {}, {}, {}),
        "Candidate()": hub.Candidate("app", "app", 0.0, 1, None, 0.0),
        "Cipher": Cipher,
        "Seconds": Seconds,
    }
