"""Stores the answers to the question whether a column is a counter, and gives the hub file with those counters.

As with the other additions, the file is never rewritten, and a `merge` that it states comes first.
"""

from __future__ import annotations

import dataclasses
import re

from msgspec.structs import replace

from crdtsync.hub.config.described import sources_of
from crdtsync.hub.config.ids import match_fields, path_of
from crdtsync.hub.kit.catalogue import TableDefinition
from crdtsync.hub.spec import Field, Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

ANSWERS = state.ROOT + "counter-answers"  # by entity and field, whether a person has called it a counter
REFERRING = state.ROOT + "referring/"  # + entity: the fields whose columns are in a foreign key of its table
ID_NAME = re.compile(r"(_id|_ID|[a-z]Id|[a-z]ID)$")
NUMBER_TYPES = ("", "integer", "float", "decimal")


def answer_for(store: State, entity: str, name: str) -> bool | None:
    """Return None if nobody has answered."""
    answer: bool | None = store.rows.get(ANSWERS, {}).get(entity, {}).get(name)
    return answer


def store_answer(store: State, entity: str, name: str, *, is_counter: bool) -> None:
    answers = store.rows.get(ANSWERS, {})
    answers.setdefault(entity, {})[name] = is_counter
    store.rows.put(ANSWERS, answers)


def note_references(config: HubConfig, store: State, flow: Flow, table: TableDefinition) -> None:
    """A file need not list a table's foreign keys, and cannot list those with several columns."""
    columns = {column for key in table.foreign_keys for column in key.columns}
    names = sorted(name for name, column in sources_of(config, flow, table).items() if column in columns)
    if names != store.rows.get(REFERRING + flow.entity, []):
        store.rows.put(REFERRING + flow.entity, names)


def is_reference(store: State, entity: str, name: str) -> bool:
    """Return whether a field's table or its name shows that it refers to another row."""
    return bool(ID_NAME.search(name)) or name in store.rows.get(REFERRING + entity, ())


def may_be_counter(config: HubConfig, entity: str, name: str) -> bool:
    """Return whether the file leaves it open that a field is a counter.  A key or a reference never is one."""
    spec, flows = config.entities[entity], config.flows_about(entity)
    field = spec.fields.get(name, Field())
    if (entity, name) in config.stated_policies or field.merge != "lww" or field.type not in NUMBER_TYPES:
        return False
    if field.pii or field.references or field.review_above is not None or spec.writer:
        return False
    if name in (*spec.foreign_keys, *spec.loose_keys, *match_fields(spec)):
        return False
    if any(flow.restriction and flow.restriction.purposes and config.two_way(flow) for flow in flows):
        return False  # the removal of a withheld row would take its part out of the total
    return not any(flow.is_keyless or path_of(config, flow, name) in flow.key_paths for flow in flows)


def with_counters(config: HubConfig, store: State) -> HubConfig:
    """Return a whole file in which the fields with the answer yes are counters."""
    counters = [
        (entity, name)
        for entity, answers in store.rows.get(ANSWERS, {}).items()
        for name, is_counter in answers.items()
        if is_counter and entity in config.entities and may_be_counter(config, entity, name)
    ]
    if not counters:
        return config
    entities = dict(config.entities)
    for entity, name in counters:
        fields = entities[entity].fields
        counter = replace(fields.get(name, Field()), merge="sum", start="shared")
        entities[entity] = replace(entities[entity], fields=fields | {name: counter})
    # A flow has all columns while its entity lists no field, and the first listed field must not end that.
    unmapped = (flow for flow in config.flows if not (flow.map or flow.all_columns))
    widened = {flow.name for flow in unmapped if entities[flow.entity].fields and not flow.fields}
    flows = [
        replace(flow, fields=entities[flow.entity].fields, all_columns=flow.all_columns or flow.name in widened)
        for flow in config.flows
    ]
    widened, original = widened | config.widened_flows, config.without_additions
    return dataclasses.replace(config, entities=entities, flows=flows, widened_flows=widened, original=original)
