"""The mistakes in a flow's `adapt`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from decimal import ROUND_HALF_UP, Decimal
from typing import Any

from crdtsync.hub.config.ids import column_of, holds_rows
from crdtsync.hub.spec import Adapt, Findings, Flow, HubConfig, Lookup

PLACEHOLDER = re.compile(r"\{(\w+)\}")
HOLDER = re.compile(r"\t#[0-9]+$")


def with_holder(value: str, number: int) -> str:
    """Return a key for the second or a later row that has had a value.  A lookup ignores the number."""
    return f"{value}\t#{number}"


def without_holder(key: str) -> str:
    return HOLDER.sub("", key)


def coded(adapt: Adapt, column: str, value: Any) -> Any:
    """Return the code or the cents that a column has for one of the hub's values.  Any other value stays as it is."""
    if column in adapt.codes:
        code = adapt.codes[column].get(value, value) if isinstance(value, str) else value
        value = Decimal(str(code)) if isinstance(code, float) else code
    if column in adapt.cents and isinstance(value, Decimal):
        return int(value.scaleb(2).to_integral_value(ROUND_HALF_UP))
    return value


def key_lookup(flow: Flow) -> Lookup | None:
    """Return how the records' keys are found, if the flow's table holds the ids of other rows in their place."""
    return flow.adapt.lookups.get(column_of(flow.key_paths[-1])) if flow.adapt else None


def key_owner(flow: Flow, flows: Iterable[Flow]) -> Flow | None:
    """Return the flow that reads the same records from the table in which a flow's keys are looked up."""
    if (lookup := key_lookup(flow)) is None:
        return None
    wanted = flow.system, flow.entity, lookup.table, [lookup.value]
    readers = (each for each in flows if each.inbound and not each.movements)
    found = (e for e in readers if (e.system, e.entity, e.resource, list(map(column_of, e.key_paths))) == wanted)
    return next(found, None)


def problems(config: HubConfig) -> Findings:
    """The flows have no other."""
    for index, flow in enumerate(config.flows):
        for message in _mistakes(config, flow, flow.adapt) if flow.adapt else ():
            yield ("flows", index, "adapt"), message


def _mistakes(config: HubConfig, flow: Flow, adapt: Adapt) -> Iterator[str]:
    is_plain = holds_rows(config, flow) and not flow.table_like and not config.entities[flow.entity].is_partitioned
    if not (is_plain and flow.map and all(map(column_of, flow.key_paths))):
        yield "`adapt` is for an existing table of a database, with a `map`, columns as its key and no partitions."
    if any(other is not flow for other in config.flows_on(flow.link)):
        yield f"{flow.resource} is adapted, so it can have only one flow. Remove the others."
    if flow.inbound and len(flow.key_paths) > 1:
        yield f"With several key columns, an adapted table can only be written. Give {flow.name} the direction `out`."
    if adapt.only and flow.has_local_ids:
        yield f"The rows of {flow.resource} are told apart by their ids. Move the entries of `only` to `defaults`."
    columns = {column_of(path) for path in (*flow.key_paths, *flow.map.values())}
    for column, codes in adapt.codes.items():
        if len(set(codes.values())) < len(codes):
            yield f"Two values have the same code in {flow.resource}.{column}. Give each a code of its own."
    for column, default in adapt.defaults.items():
        names = PLACEHOLDER.findall(default) if isinstance(default, str) and default != "{now}" else []
        for name in (name for name in names if name not in (*columns, "key", "uuid")):
            choices = ", ".join(f"{{{each}}}" for each in ("key", "uuid", *sorted(columns)))
            yield f"The default of {flow.resource}.{column} has {{{name}}}. Write {{now}} alone, or use {choices}."
