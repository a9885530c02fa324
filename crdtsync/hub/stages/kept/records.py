"""What a flow would write under a key now, and whether a row has those values."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub.config.routes import Route
from crdtsync.hub.mapping.pages import Invalid
from crdtsync.hub.mapping.sameness import is_stamp, is_stored_form, same
from crdtsync.hub.records.claims import table_id
from crdtsync.hub.records.merged import Published


def writers_by_table(all_routes: Mapping[str, Route], system: str) -> dict[str, Route]:
    """By `table_id`, the flows that keep rows of a system up to date."""
    routes = (route for route in all_routes.values() if route.flow.system == system and route.flow.outbound)
    return {table_id(each.flow): each for each in routes if each.flow.deliver == "state" and not each.flow.dry_run}


def wanted_data(route: Route | None, record: Published) -> dict[str, Any] | None:
    """In the system's shape; None if the system should not have the record, or no flow writes it there."""
    if route is None or not record.exists:
        return None
    mapper = route.mapper
    try:
        if not (route.two_way or mapper.matches(mapper.fields.unseal(record.values))):
            return None
        return mapper.write(mapper.select(record.values), record.values)
    except (Invalid, ValueError):
        return None


def has_values(found: Mapping[str, Any], written: Mapping[str, Any], at: float, now: float) -> bool:
    """Whether a row is as a write at that time has left it.  A write can have only a part of a nested object."""
    for name, value in written.items():
        present = found.get(name)
        if isinstance(value, dict) and isinstance(present, dict):
            if not has_values(present, value, at, now):
                return False
        elif not (same(present, value) or is_stored_form(present, value) or is_stamp(present, value, at, now)):
            return False
    return True
