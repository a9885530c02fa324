"""Compares two hub files.  The results are stored in the hub's state, so they name keys and never quote values."""

from __future__ import annotations

import json
import tomllib
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct

from crdtsync.hub.config.file import FILLED_IN
from crdtsync.hub.kit.sentences import listed
from crdtsync.hub.spec import Entity, Flow, HubConfig
from crdtsync.hub.store import state

SENTENCES_MAX = 30


def differences(old: HubConfig, new: HubConfig) -> list[str]:
    """Return one sentence for each kind of change."""
    found = [f"Changed {listed(keys)} in [hub]."] if (keys := _changed_keys(old.hub, new.hub)) else []
    found += _of_tables("system", "systems", old.systems, new.systems)
    if [name for name in old.systems if name in new.systems] != [name for name in new.systems if name in old.systems]:
        found.append("Changed the order of the systems.")
    found += _of_tables("entity", "entities", old.entities, new.entities)
    found += _of_tables("flow", "flows", *({flow.name: flow for flow in each.flows} for each in (old, new)))
    found += _of_tables("saga", "sagas", old.sagas, new.sagas)
    if followed := [name for name in new.systems if old.followed.get(name) != new.followed.get(name)]:
        found.append(f"Changed which new tables of {listed(followed)} follow.")
    if len(found) > SENTENCES_MAX:
        return [*found[:SENTENCES_MAX], f"There are {len(found) - SENTENCES_MAX:,} more kinds of change."]
    return found


def shared_digest(file: HubConfig) -> str:
    """Return a digest of what all nodes must agree on.  That leaves out [hub], and how each reaches the systems.

    It is empty at an invited site, which follows the office by itself.
    """
    if file.site:
        return ""
    file = file.as_loaded
    document = tomllib.loads(file.written.text) if file.written else {}
    document |= {"hub": None, "systems": {name: [each.type, each.nodes] for name, each in file.systems.items()}}
    return state.short_digest(json.dumps(document, sort_keys=True, default=str))


def _of_tables(one: str, many: str, old: Mapping[str, Struct], new: Mapping[str, Struct]) -> Iterator[str]:
    def named(names: Sequence[str]) -> str:
        return f"the {one if len(names) == 1 else many} {listed(names)}"

    if added := [name for name in new if name not in old]:
        yield f"Added {named(added)}."
    if removed := [name for name in old if name not in new]:
        yield f"Removed {named(removed)}."
    by_keys: defaultdict[str, list[str]] = defaultdict(list)
    for name, table in new.items():
        if name in old and (keys := _changed_keys(old[name], table)):
            by_keys[listed(keys)].append(name)
    yield from (f"Changed {keys} of {named(names)}." for keys, names in by_keys.items())


def _changed_keys(old: Struct, new: Struct) -> list[str]:
    before, after = _keys_of(old), _keys_of(new)
    return [f"`{key}`" for key in before | after if before.get(key) != after.get(key)]


def _keys_of(table: Struct) -> dict[str, Any]:
    """Return its keys as the file has them: with those of a connector, and without those that the hub fills in."""
    keys = _values_of(table)
    if isinstance(table, Entity):
        keys["foreign_keys"] = (table.foreign_keys, keys.pop("loose_keys"))
        fields = {f"fields.{name}": field for name, field in table.fields.items()}
        return {key: value for key, value in keys.items() if key not in ("fields", "restriction")} | fields
    of_connector = keys.get("options" if isinstance(table, Flow) else "settings")
    own = {key: value for key, value in keys.items() if key not in FILLED_IN}
    return own if of_connector is None else own | _values_of(of_connector)


def _values_of(table: Struct) -> dict[str, Any]:
    names = zip(table.__struct_encode_fields__, table.__struct_fields__, strict=True)
    return {key: getattr(table, attribute) for key, attribute in names}
