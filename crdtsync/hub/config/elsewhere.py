"""Stands in for the settings of a system that only other nodes run, so that the file loads without them."""

from __future__ import annotations

from functools import cache
from typing import Any

import msgspec

from crdtsync.errors import ConfigError
from crdtsync.hub.spec import HubConfig, Table

# No connection can be made with these.  They say why, since a connector's error quotes them.
NOWHERE = "/dev/null/only-its-own-node-has-the-settings"
_MYSQL = {"url": f"mysql://nobody@localhost/nothing?socket={NOWHERE}"}
DATABASES = {"postgres": {"dsn": f"host={NOWHERE}"}, "mysql": _MYSQL, "mariadb": _MYSQL, "sqlite": {"path": NOWHERE}}

_fields_of = cache(msgspec.structs.fields)  # which evaluates the annotations, and would do so for each site


def with_stand_ins(table: dict[str, Any], settings: type[Table]) -> dict[str, Any]:
    """Return a system's table in a form that can be read.  A value with an unset variable is NOWHERE in it.

    Such a text stays, since what a connector can do may depend on which keys it has.  Other types get their defaults.
    """
    table = table | DATABASES.get(str(table.get("type")), {})
    for field in _fields_of(settings):
        if NOWHERE in str(value := table.get(field.encode_name)):
            try:
                msgspec.convert(value, field.type, strict=False)
            except msgspec.ValidationError:
                del table[field.encode_name]
    return table


@cache
def unchecked(settings: type[Table]) -> type[Table]:
    """Return a connector's settings without its own checks of their values."""
    return msgspec.defstruct(settings.__name__, [], bases=(settings,), namespace={"__post_init__": lambda _: None})  # type: ignore[return-value]


def suits_no_node(config: HubConfig) -> bool:
    """Return whether every node that runs a system would lack some settings, as in a cluster that only fails over."""
    lacking = {node for name in config.without_settings for node in config.systems[name].nodes}
    return all(system.nodes and lacking.issuperset(system.nodes) for system in config.systems.values())


def require_settings(config: HubConfig, node: str) -> None:
    """Raise ConfigError if a node may have to run a system whose settings it lacks."""
    for name, reason in config.without_settings.items():
        if name in config.systems and node in (config.systems[name].nodes or [node]):
            raise ConfigError(reason, changed="")
