"""Checks the `[sagas.NAME]` tables, and gives each saga the entity of its records and a flow for each system."""

from __future__ import annotations

import re
from typing import NamedTuple

from crdtsync.hub.config.lineage import Lineage
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit import expressions
from crdtsync.hub.kit.units import Seconds
from crdtsync.hub.spec import Entity, Field, FieldType, Findings, Flow, HubConfig, Saga, Step

STEP_NAME = re.compile(r"[A-Za-z][\w-]{0,39}", re.ASCII)
CREDENTIAL = re.compile(r"[?&]([\w-]*(?:key|token|secret|password))=[^{&]+(?:&|$)", re.IGNORECASE)  # in a query
RECORD_FIELDS: dict[str, FieldType] = {
    "state": "string", "step": "string", "reason": "string", "saga": "string", "started": "datetime",
    "updated": "datetime",
}  # fmt: skip
ATTEMPTS = 4  # in a row.  Later batches wait meanwhile, and later attempts hold up nothing
LATENCY_MAX = Seconds(30)


class Relation(NamedTuple):
    """Says how an entry of a step's `related` leads to its records."""

    entity: str
    field: str  # that has the reference
    is_parent: bool  # the saga's record has the field, and not the related ones


def relations_of(config: HubConfig, name: str) -> dict[str, Relation]:
    """Return the relations of all steps of a checked saga, by their entries in `related`."""
    saga = config.sagas[name]
    return {entry: _relation(config, saga.entity, entry) for step in saga.steps for entry in step.related}


def _relation(config: HubConfig, own: str, entry: str) -> Relation:
    """Resolve `ENTITY` or `ENTITY.FIELD`.  Raises ValueError."""
    name, _, field = entry.partition(".")
    if (entity := config.entities.get(name)) is None:
        raise ValueError(f"`related` names {name!r}, which is no entity. The file has: {', '.join(config.entities)}.")
    is_keyless = any(flow.is_keyless for flow in config.flows_about(name))
    if entity.is_partitioned or entity.is_computed or is_keyless:
        raise ValueError(f"`related` needs an entity with a key, and without `sql` or `partitions`, unlike {name}.")
    children = [Relation(name, each, False) for each, to in entity.foreign_keys.items() if to == own]
    parents = [
        Relation(name, each, True) for each, to in config.entities[own].foreign_keys.items() if to == name != own
    ]
    found = [each for each in (*children, *parents) if field in ("", each.field)]
    if not found:
        raise ValueError(f"No foreign key connects {entry} with {own}. Add it to the entity's `foreign_keys`.")
    if len(found) > 1:
        choices = " or ".join(f'"{name}.{each.field}"' for each in found)
        raise ValueError(f"Several foreign keys connect {name} with {own}. Choose {choices}.")
    return found[0]


def flow_name(saga: str, system: str) -> str:
    return f"{system}.{saga}.calls"


def add_entity(config: HubConfig, name: str) -> None:
    fields = {field: Field(type=kind) for field, kind in RECORD_FIELDS.items()}
    config.entities[name] = Entity(name, fields=fields, key="id", saga_of=config.sagas[name].entity)
    config.lines["entities", name] = _line(config, "sagas", name)


def add_flows(config: HubConfig, name: str) -> None:
    """Call it for a saga without `unknown_names`, once the file's own flows are read."""
    saga, options = config.sagas[name], connector_class("http").Options()
    fields, is_personal = config.entities[name].fields, config.entities[saga.entity].has_personal_fields
    for flow in config.flows:
        flow.starts_sagas |= flow.inbound and flow.entity == saga.entity
    for system in saga.systems:
        config.lines["flows", len(config.flows)] = _line(config, "sagas", name)
        flow = Flow(system, name, "out", flow_name(name, system), options=options, fields=fields, is_saga=True)
        flow.batch_size, flow.attempts, flow.latency_max = 8, ATTEMPTS, LATENCY_MAX
        flow.pii, flow.verify, flow.backfill = is_personal, False, False
        config.flows.append(flow)


def _line(config: HubConfig, *keys: str) -> int:
    return config.lines.get(keys) or config.lines.get(keys[:1], 0)


def unknown_names(config: HubConfig, name: str, saga: Saga) -> Findings:
    """The mistakes with which a saga can get no entity and no flows.  Their keys are within its table."""
    if name in config.entities:
        yield (), f"An entity is named {name} too. The saga's records need that name, so give the saga another."
    entities = [each.name for each in config.entities.values() if not each.saga_of]
    if saga.entity not in entities:
        yield ("entity",), f"`entity` must name one that the file defines: {', '.join(entities) or 'none so far'}."
    if not saga.steps:
        yield (), f"Add the steps, each under its own [[sagas.{name}.steps]]."
    services = [each.name for each in config.systems.values() if each.type == "http"]
    advice = f'is no system with type = "http". The file has: {", ".join(services) or "none so far"}.'
    for index, step in enumerate(saga.steps):
        if step.system not in services:
            yield ("steps", index, "system"), f"{step.system!r} {advice}"
    for system in saga.former_systems:
        if system not in services:
            yield ("former_systems",), f"{system!r} {advice}"


def problems(config: HubConfig) -> Findings:
    """(keys, message) for every other mistake."""
    for name, saga in config.sagas.items():
        yield from ((("sagas", name, *keys), message) for keys, message in _saga(config, saga))
    for index, flow in enumerate(config.flows):
        if flow.inbound and config.entities[flow.entity].saga_of:
            yield ("flows", index, "direction"), f'Only the hub changes the saga {flow.entity}. Use direction = "out".'


def _saga(config: HubConfig, saga: Saga) -> Findings:
    if reason := _unfit_entity(config, saga.entity):
        yield ("entity",), reason
    readers = (flow for flow in config.flows_about(saga.entity) if flow.inbound and not flow.movements)
    for flow in (each for each in readers if not (saga.fixed_keys or each.dry_run or _follows_rows(config, each))):
        reason = f"{flow.name} reads a changed key as a deletion and a creation, which would start a second saga."
        yield ("entity",), f"{reason} Choose a key that never changes, and add fixed_keys = true to the saga."
    for key in ("where", "cancel_when"):
        try:
            if condition := getattr(saga, key):
                expressions.predicate(condition)
        except ValueError as error:
            yield (key,), str(error)
    for key in ("timeout", "key_lifetime"):
        if not getattr(saga, key):
            yield (key,), f'`{key}` must be above 0, such as "15min".'
    for index, step in enumerate(saga.steps):
        yield from ((("steps", index, *keys), message) for keys, message in _step(config, saga, index, step))


def _follows_rows(config: HubConfig, flow: Flow) -> bool:
    """Return whether the flow's events show which row has got another key, or the system never changes one."""
    connector = connector_class(config.systems[flow.system].type)
    return not flow.is_outbox and (connector.marks_own_writes or connector.is_shop or connector.has_own_ids(flow))


def _unfit_entity(config: HubConfig, name: str) -> str:
    """A saga has to tell a new record from an old one, by its key and the time of its edit."""
    entity, readers = config.entities[name], [flow for flow in config.flows_about(name) if flow.inbound]
    if entity.sql:
        return f"{name} is derived, so a changed query would start sagas. Name the entity of a table."
    if entity.is_partitioned:
        return f"{name} has partitions, which a saga cannot follow. Name an entity without them."
    if any(flow.is_keyless for flow in readers):
        return f"{name} has no key, so each edit of a row would start another saga. Give its table a key."
    if unread := [flow.name for flow in readers if not flow.backfill]:
        return f"{unread[0]} has backfill = false, so an edit of an old record would start a saga. Remove that key."
    return ""


def _step(config: HubConfig, saga: Saga, index: int, step: Step) -> Findings:
    from crdtsync.hub.connectors.http.steps import parse_step_call  # only a file with sagas loads the connector

    if not STEP_NAME.fullmatch(step.name) or step.name in [each.name for each in saga.steps[:index]]:
        yield ("name",), "Give this step a `name` of its own: up to 40 letters, digits, _ and -."
    for key in ("call", "compensation") if step.compensation else ("call",):
        try:
            parse_step_call(key, getattr(step, key))
        except ValueError as error:
            yield (key,), f"{error}."
        if found := CREDENTIAL.search(getattr(step, key)):
            advice = f"Move `{found[1]}` to `query_keys` in [systems.{step.system}]."
            yield (key,), f"Each saga stores its `{key}`, so that must not have a secret. {advice}"
    for entry in step.related:
        try:
            _relation(config, saga.entity, entry)
        except ValueError as error:
            yield ("related",), str(error)
    if step.pii and Lineage(config.entities, config.flows).is_covered("regions", saga.entity):
        yield ("pii",), f"{saga.entity} is subject to `regions`, which a step does not apply. Remove `pii`."
