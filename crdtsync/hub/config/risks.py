"""Settings that lose, double or leak data.  They are refused, except a sum outside a shop, of which the hub warns."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit import expressions
from crdtsync.hub.spec import Flow, HubConfig


def risks(config: HubConfig) -> Iterator[tuple[str, str]]:
    """(`file:line`, message)."""
    for index, flow in enumerate(config.flows):
        for key, message in _of_reader(config, flow):
            yield config.where("flows", index, key), f"{flow.name}: {message}"


def mistakes(config: HubConfig, flow: Flow) -> Iterator[tuple[str, str]]:
    """(key, message)."""
    for key, message in _of_reader(config, flow):
        if key != "map" or connector_class(config.systems[flow.system].type).is_shop:
            yield key, message
    for name in _personal_parts_of_key(flow):
        reason = f"`{name}` is personal data, but a key is never encrypted."
        advice = "Choose another `key`, such as an id, or remove pii = true from the field."
        yield "key", f"{reason} {advice} If the hub has run with this flow, also give the entity a new name."


def _personal_parts_of_key(flow: Flow) -> Iterator[str]:
    if not flow.inbound or flow.movements or flow.is_keyless:
        return
    with suppress(ValueError):  # `checks.py` reports an expression that is not valid
        key = set(map(expressions.plain_path, flow.key_paths)) - {None}
        for name in (name for name, field in flow.fields.items() if field.pii and name in (flow.map or flow.fields)):
            if (expressions.plain_path(flow.map[name]) if flow.map else (name,)) in key:
                yield name


def _fields(flow: Flow, policy: str, without: list[str]) -> set[str]:
    names = flow.fields.keys() & (flow.map or flow.fields).keys()
    return {name for name in names if flow.fields[name].merge == policy and name not in without}


def _of_reader(config: HubConfig, flow: Flow) -> Iterator[tuple[str, str]]:
    sums, counts = _fields(flow, "sum", flow.write_only), _fields(flow, "ledger", flow.write_only)
    if not flow.inbound or flow.dry_run or flow.movements or not (sums or (counts and flow.counts)):
        return
    connector = connector_class(config.systems[flow.system].type)
    others = [each for each in config.flows_of(flow.system) if each.entity == flow.entity and not each.dry_run]
    writers = [each for each in others if each.outbound and each.link == flow.link]
    if sums and (connector.coarse_versions or (writers and not connector.marks_own_writes)):
        reason = f"{flow.system} does not report every change in order, so one can count twice or not at all"
        yield "map", f'`{min(sums)}` is a sum, but {reason}. Use merge = "ledger", or list it in `write_only`.'
    if not (counts and flow.counts):
        return
    if connector.is_shop and any(each.movements for each in others):
        yield "counts", "Each sale counts twice, as a change of the level and as an order. Set counts = false."
