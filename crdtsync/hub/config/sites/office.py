"""Adds the sites that have joined to the office's file, and makes the part of that file which they get."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from crdtsync.errors import ConfigError
from crdtsync.hub.config.additions import Document
from crdtsync.hub.config.editor import as_list, literal
from crdtsync.hub.config.file import parse_with_sites
from crdtsync.hub.config.flow_groups import EVERY_ENTITY, for_each_system
from crdtsync.hub.config.sites import allowed
from crdtsync.hub.config.sites.ids import ids_of_systems
from crdtsync.hub.config.sites.text import text_of
from crdtsync.hub.spec import HubConfig, Sites, System
from crdtsync.hub.store import sites
from crdtsync.hub.store.sites import SharedFile, Site
from crdtsync.hub.store.state import State

# A site's flow has these keys of the flow that reads the same table at the office.
MIRRORED = ("entity", "except", "resource", "key", "map", "all_columns", "pii", "read_only", "write_only")
COPYING = {"schema": "whole", "existing": "ask", "follow_renames": True, "follow_drops": True}
FLOWS_MAX = 15_000  # they are described in one compressed row of the store
TWO_WAY = {"direction": "both", "explicit_deletes_share": 0.5}


def with_sites(own: HubConfig, joined: Sequence[Site], nodes: Sequence[str]) -> HubConfig:
    """Return the office's file with a system and flows for each site.  Raises ConfigError.

    A system that lists no `nodes` gets those of the office, so that it never fails over to a site.
    """
    if not joined:
        return own
    if reason := obstacle(own):
        raise ConfigError(reason, changed="")
    assert own.written is not None
    flows = _shared_flows(own, tomllib.loads(own.written.text))
    for site in joined:
        _check(own, site, flows)
    added = text_of(_document_of(joined, flows))
    config = parse_with_sites(f"{own.written.text}\n{added}", Sites(own, [site.system for site in joined]))
    config.hub = own.hub  # which a program may have changed, like the systems
    for name, system in own.systems.items():
        config.systems[name] = system if system.nodes else replace(system, nodes=list(nodes), quorum=False)
    for name, ids in ids_of_systems(own, joined).items():
        config.systems[name] = replace(config.systems[name], ids=ids)
    return config


def check_size(config: HubConfig) -> None:
    """Raise ConfigError if the sites give a file more flows than the hub's description can hold."""
    if config.sites is not None and len(config.flows) > FLOWS_MAX:
        text = f"All sites would have {len(config.flows):,} tables together, and the limit is {FLOWS_MAX:,}."
        raise ConfigError(f"{config.where()}: {text} Leave tables out, or remove a site.", changed="")


def obstacle(config: HubConfig) -> str:
    """Return why a file can have no sites, or an empty text."""
    if config.written is None:
        return "A hub with sites needs a file. Start it with `hub.load` or `hub.parse`."
    if divided := [name for name, entity in config.entities.items() if entity.is_partitioned]:
        place = config.where("entities", divided[0], "partitions")
        return f"{place}: A hub with partitions cannot have invited sites. Connect the branch with `hub init --to`."
    if regional := [name for name, entity in config.entities.items() if entity.regions]:
        place = config.where("entities", regional[0], "regions")
        return f"{place}: A site's node would hold the data of all regions. Connect the branch with `hub init --to`."
    return ""


def _check(own: HubConfig, site: Site, flows: list[Document]) -> None:
    remedy = f"or take the site out first: crdtsync hub remove {own.path} --site {site.name}"
    if site.system in own.systems:
        place = own.where("systems", site.system)
        raise ConfigError(f"{place}: {site.system} is an invited site. Rename this system, {remedy}", changed="")
    if not any(_mirrors(site, flows)):
        text = f"The site {site.name} gets its tables from {site.source}. Keep a flow that reads them as they are"
        raise ConfigError(f"{own.where()}: {text}, {remedy}", changed="")


def _document_of(joined: Sequence[Site], flows: list[Document]) -> Document:
    """Return the systems and the flows of sites.  `flows` are those that the office shares."""
    return {
        "systems": {site.system: _system_of(site) for site in joined},
        "flows": [flow for site in joined for flow in _mirrors(site, flows)],
    }


def _system_of(site: Site) -> Document:
    keys = {"type": site.type, "nodes": [site.name], "guard_triggers": True, "overtake": site.type != "sqlite"}
    return keys | ({"subset": literal(site.where)} if site.where else {})


def _mirrors(site: Site, flows: list[Document]) -> Iterator[Document]:
    """Yield a site's flows.  It can change the tables that the hub also writes at the office."""
    for flow in flows:
        if flow["system"] == site.source and flow["direction"] != "out" and not flow.get("dry_run"):
            keys = {key: flow[key] for key in MIRRORED if key in flow} | COPYING
            keys |= TWO_WAY if flow["direction"] == "both" else {"direction": "out"}
            yield {"system": site.system, "table_like": site.source, **keys}


def _shared_entities(config: HubConfig) -> set[str]:
    """Return the entities that need neither a query nor a section such as [shop]."""
    of_sections = {name for section in config.spelled_out.values() for name in section["entities"]}
    return {name for name, entity in config.entities.items() if not entity.is_computed} - of_sections


def _shared_flows(config: HubConfig, document: Document) -> list[Document]:
    """Return the tables of `[[flows]]` that sites get, each with one system.  A flow is shared whole or not at all."""
    entities, shared = _shared_entities(config), []
    databases = {name for name, system in config.systems.items() if system.type in allowed.DATABASE_TYPES}
    left_out = {name: set(config.entities) - entities for name in databases}
    for flow in (each for table in document.get("flows", ()) for each in for_each_system(table)):
        if flow.get("system") not in databases:
            continue
        names = as_list(flow["entity"])
        if any(allowed.forbidden(flow, allowed.FLOW)):
            left_out[flow["system"]].update(names)
        elif flow["entity"] == EVERY_ENTITY:
            shared.append(flow)
        elif names := [name for name in names if name in entities]:
            shared.append(flow | {"entity": names})
    for flow in shared:
        if flow["entity"] == EVERY_ENTITY and left_out[flow["system"]]:
            flow["except"] = sorted({*flow.get("except", ()), *left_out[flow["system"]]})
    return shared


def shared_part(config: HubConfig) -> SharedFile:
    """Return what the sites get of the file that the office runs."""
    if reason := obstacle(config):
        return SharedFile(obstacle=reason)
    assert config.written is not None
    file, written = config.without_additions, tomllib.loads(config.written.text)
    entities, flows = _shared_entities(file), _shared_flows(file, written)
    document = {
        "hub": written.get("hub", {}),
        "systems": {
            name: _shared_system(system, written.get("systems", {}).get(name, {}))
            for name, system in file.systems.items()
        },
        "entities": {
            name: in_long_form(keys) for name, keys in written.get("entities", {}).items() if name in entities
        },
        "flows": flows,
    }
    withheld = [list(map(str, keys)) for keys in allowed.strip(document) if keys[0] == "entities"]
    has_all_flows = len(flows) == sum(len(for_each_system(table)) for table in written.get("flows", ()))
    is_whole = has_all_flows and entities == set(file.entities) and file.hub.coordination == "majority"
    names = file.sites.names if file.sites else []
    is_partial = bool(withheld) or not is_whole
    return SharedFile(document, config.additions, names, withheld, is_partial, has_equal_ids=file.hub.equal_ids)


def _shared_system(system: System, written: Document) -> Document:
    keys = written | {"type": system.type} if system.type in allowed.DATABASE_TYPES else {"type": allowed.OTHER_TYPE}
    keys |= {"ids": system.ids} if system.ids else {}
    return keys | {"nodes": list(map(literal, system.nodes)), "quorum": system.quorum}


def in_long_form(entity: Document) -> Document:
    """Return an entity's table in which no field is only the name of a policy."""
    fields = entity.get("fields", {}).items()
    return entity | {"fields": {name: {"merge": keys} if isinstance(keys, str) else keys for name, keys in fields}}


def share(config: HubConfig, store: State) -> None:
    """Store the shared part.  Call it once the state is in line with the file.

    A node without TLS can have invited nobody, and is spared the work.
    """
    if config.sites is not None or store.node.tls is not None:
        sites.note_office_node(store)
        sites.save_file(store, shared_part(config))
