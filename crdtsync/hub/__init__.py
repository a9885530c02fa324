"""The hub: keeps outside systems in step through the store.  See docs/guide/hub.md and docs/design/hub.md.

Names are loaded on first use, so that the commands that only read the hub's state start quickly.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from crdtsync.errors import ConfigError

if TYPE_CHECKING:
    from crdtsync.hub.config import load, parse
    from crdtsync.hub.connector import Connector, Event, Page, Problem, Receipt, Request, Result, Unavailable, Write
    from crdtsync.hub.merge.policies import Candidate
    from crdtsync.hub.runtime.runner import Hub, run
    from crdtsync.hub.spec import Flow, HubConfig, Table

_MODULES = {
    "config": ("load", "parse"),
    "connector": ("Connector", "Event", "Page", "Problem", "Receipt", "Request", "Result", "Unavailable", "Write"),
    "merge.policies": ("Candidate",),
    "runtime.runner": ("Hub", "run"),
    "spec": ("Flow", "HubConfig", "Table"),
}

__all__ = [
    "Candidate", "Connector", "Event", "Flow", "Hub", "HubConfig", "Page", "Problem", "Receipt", "Request", "Result",
    "Table", "Unavailable", "Write", "load", "parse", "run",
]  # fmt: skip


def __getattr__(name: str) -> Any:
    for module, names in _MODULES.items():
        if name in names:
            try:
                return getattr(import_module(f"crdtsync.hub.{module}"), name)
            except ModuleNotFoundError as error:
                hint = "Install it with: pip install 'crdtsync[hub]'."
                raise ConfigError(f"The hub needs the package {error.name}.", hint=hint, changed="") from error
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
