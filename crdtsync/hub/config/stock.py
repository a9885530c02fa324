"""The keys about stock: a ledger's `locations`, and a flow's `movements`, `sells` and `unexplained`."""

from __future__ import annotations

import re
from collections.abc import Iterator

from msgspec.structs import replace

from crdtsync.hub.config.ids import is_database
from crdtsync.hub.connector import Connector
from crdtsync.hub.connectors import connector_class
from crdtsync.hub.kit import expressions
from crdtsync.hub.mapping.offers import ruled_fields
from crdtsync.hub.spec import Field, Flow, HubConfig, Movements, location_field

LOCATION = re.compile(r"\w{1,40}", re.ASCII)
Mistakes = Iterator[tuple[str, str]]  # (key of the flow, message)


def location_fields(name: str, field: Field, fields: dict[str, Field]) -> dict[str, Field]:
    """The ledgers of a field's locations.  `fields` are the entity's others.  Raises ValueError."""
    if field.locations and field.merge != "ledger":
        raise ValueError('`locations` needs merge = "ledger".')
    found: dict[str, Field] = {}
    for location in field.locations:
        if not LOCATION.fullmatch(location):
            raise ValueError(f"Choose another name than {location!r} for a location: up to 40 letters, digits and _.")
        if (own := location_field(name, location)) in found:
            raise ValueError(f"`locations` has {location!r} twice.")
        if own in fields:
            raise ValueError(f"The location {location!r} makes a field `{own}`. Remove or rename the one that exists.")
        found[own] = replace(field, locations=[], min=None)
    return found


def only_ledger(fields: dict[str, Field]) -> str:
    """The name of an entity's ledger, or "" unless it has exactly one, apart from its locations."""
    parts = {location_field(name, each) for name, field in fields.items() for each in field.locations}
    names = [name for name, field in fields.items() if field.merge == "ledger" and name not in parts]
    return names[0] if len(names) == 1 else ""


def stock_flows(config: HubConfig, flow: Flow) -> tuple[Flow, Flow] | None:
    """The flows that read and write a flow's resource, if that is like a shop: its levels change, and do not count."""
    same = [f for f in config.flows_beside(flow) if not f.movements]
    reader, writer = next((f for f in same if f.inbound), None), next((f for f in same if f.outbound), None)
    connector = connector_class(config.systems[flow.system].type)
    is_exact = connector.marks_own_writes and not connector.coarse_versions
    if flow.movements or reader is None or writer is None or reader.counts:
        return None
    return None if is_exact or connector.transaction is not Connector.transaction else (reader, writer)


def mistakes(config: HubConfig, flow: Flow) -> Mistakes:
    if flow.movements:
        yield from (("movements", message) for message in _movement_mistakes(flow, flow.movements))
    elif flow.inbound and flow.counts:
        yield from _counted_totals(flow)
    if flow.counts == "differences" and not is_database(config, flow.system):
        yield "counts", '`counts = "differences"` needs the log of a SQL database. Use true or false.'
    if flow.opening_count and (flow.counts or flow.movements or not (flow.inbound and _has_level(flow))):
        yield "opening_count", "`opening_count` is for a flow with counts = false that reads a ledger's level."
    if flow.sells is not None:
        yield from (("sells", message) for message in _sells_mistakes(config, flow))
    if flow.unexplained in ("adjust", "conflict") and not (stock_flows(config, flow) and _has_level(flow)):
        message = (
            '`unexplained` is for a flow with direction = "both" and counts = false that maps a ledger, such as that '
            "of a shop's products. A database's own change of a level is a count, or is undone."
        )
        yield "unexplained", message


def _has_level(flow: Flow) -> bool:
    return any(field.merge == "ledger" and name in (flow.map or flow.fields) for name, field in flow.fields.items())


def _counted_totals(flow: Flow) -> Mistakes:
    for name, field in flow.fields.items():
        if field.locations and name in (flow.map or flow.fields) and name not in flow.write_only:
            message = (
                f"`{name}` is the total of its locations, so this flow cannot count it. Give the flow a `map` with a "
                f"location's field, such as `{location_field(name, field.locations[0])}`, or list `{name}` in "
                "`write_only`."
            )
            yield "map" if flow.map else "entity", message


def _movement_mistakes(flow: Flow, spec: Movements) -> Iterator[str]:
    field = flow.fields.get(spec.field)
    if flow.direction != "in" or field is None or field.merge != "ledger":
        yield '`movements` needs direction = "in" and a field with merge = "ledger".'
        return
    for path in filter(None, (spec.document, *spec.document_paths, *spec.line_paths, spec.trashed)):
        try:
            expressions.getter(path)
        except ValueError as error:
            yield str(error)
    if bool(spec.source) != bool(spec.to):
        yield "A transfer needs both `from` and `to`. For any other movement use `location`."
    elif spec.to and (spec.location or spec.count or spec.returns):
        yield "A transfer with `from` and `to` takes no `location`, `count` or `returns`."
    if (spec.to or spec.locations) and not field.locations:
        yield f'`{spec.field}` has no locations. Give it some, as in locations = ["berlin", "munich"].'
    elif unknown := [name for name in spec.locations.values() if name and name not in field.locations]:
        yield f"`locations` names {unknown[0]!r}. The locations of `{spec.field}` are {', '.join(field.locations)}."
    if spec.receipts and (spec.count or spec.returns):
        yield "`receipts` takes no `count` or `returns`."
    if spec.count and bool(spec.location) != bool(field.locations):
        yield "A `count` needs a `location` if its ledger has locations, and takes none otherwise."


def _sells_mistakes(config: HubConfig, flow: Flow) -> Iterator[str]:
    assert flow.sells is not None
    name, chosen = flow.sells.field, flow.sells.locations
    field = flow.fields.get(name)
    if field is None or field.merge != "ledger":
        yield f'`sells` needs a field with merge = "ledger" in {flow.entity}. If it has several, name one as `field`.'
        return
    if unknown := [each for each in chosen if each not in field.locations]:
        yield f"`from` names {unknown[0]!r}. The locations of `{name}` are: {', '.join(field.locations) or 'none'}."
    elif len(set(chosen)) < len(chosen):
        yield "`from` names a location twice."
    written = set(flow.map or flow.fields) - set(flow.read_only)
    readers = [f for f in config.flows_about(flow.entity) if f.inbound and f.link == flow.link]
    if not flow.outbound or written.isdisjoint(ruled_fields(flow, flow.fields)):
        yield f"`sells` belongs in the flow that writes `{name}` to the system."
    elif chosen and name not in written:
        yield f"`from` chooses the locations that `{name}` adds up, and this flow does not write `{name}`."
    elif any(each.counts and not each.movements and name not in each.write_only for each in readers):
        yield "What a system may sell is no count of the stock. Set counts = false in the flow that reads it."
