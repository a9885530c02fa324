"""Keeps the import paths of released modules that have moved.  The old path gives the very same module."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

# The old and the new path, below `crdtsync`.
MOVED = {
    "asgi": "listener.asgi",
    "bounds": "settings.bounds",
    "content_coding": "listener.content_coding",
    "durations": "settings.durations",
    "http_proxy": "settings.http_proxy",
    "hub.catalogue": "hub.kit.catalogue",
    "hub.codec": "hub.store.codec",
    "hub.compiled": "hub.store.compiled",
    "hub.connector_faults": "hub.kit.connector_faults",
    "hub.expressions": "hub.kit.expressions",
    "hub.json_null": "hub.kit.json_null",
    "hub.jsontext": "hub.kit.jsontext",
    "hub.packed": "hub.kit.packed",
    "hub.pages": "hub.core.pages",
    "hub.pieces": "hub.store.pieces",
    "hub.pii": "hub.store.pii",
    "hub.pipeline": "hub.core.pipeline",
    "hub.shares": "hub.kit.shares",
    "hub.spelling": "hub.kit.spelling",
    "hub.state": "hub.store.state",
    "hub.terms": "hub.kit.terms",
    "hub.units": "hub.kit.units",
    "hub.worker": "hub.tasks.worker",
    "keywords": "settings.keywords",
    "portable": "support.portable",
    "threads": "support.threads",
}


class MovedModules:
    """A finder and loader for `sys.meta_path`."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        package, _, inner = name.partition(".")
        return ModuleSpec(name, self) if package == "crdtsync" and inner in MOVED else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        """The import system returns what `sys.modules` has afterwards."""
        sys.modules[module.__name__] = import_module("crdtsync." + MOVED[module.__name__.partition(".")[2]])


sys.meta_path.append(MovedModules())
