"""Says whether a row that has the id of a lost record is that record, or a new one."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from crdtsync.hub.config.ids import match_fields
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connectors import sql
from crdtsync.hub.rules.ids.digests import SERIAL_NUMBER
from crdtsync.hub.spec import Entity

DISTINCT_ROWS_MIN = 10  # a column without a constraint counts as unique if this many rows differ in it, and none agree


def is_old_record(entity: Entity, has_had: Mapping[str, bool], names: Collection[bool] = ()) -> bool | None:
    """Return None if nothing proves either.  The caller then has to keep both the row and the record.

    `has_had` says by field whether the record has ever had the row's value, and `names` says so of its unique texts.
    """
    if (match := match_fields(entity)) and has_had.keys() >= {*match}:
        return all(has_had[name] for name in match)
    if names:
        return any(names)
    # Sales go on changing a counter, so its total counts only in a row that has nothing else.
    counters = {name for name, field in entity.fields.items() if field.merge == "sum"}
    compared = (has_had.keys() - counters) or has_had.keys()
    return True if all(has_had[name] for name in compared) else None


def is_name(value: Any) -> bool:
    """Return whether a unique value names its row, as an e-mail address does.  A restore repeats serial numbers."""
    return isinstance(value, str) and not SERIAL_NUMBER.fullmatch(value)


def distinct_texts(rows: Sequence[Mapping[str, Any]], rows_min: int = DISTINCT_ROWS_MIN) -> set[str]:
    """Return the columns in which each of these rows has another text."""
    texts = (name for name, value in rows[0].items() if isinstance(value, str)) if rows else ()
    distinct = {name for name in texts if len({str(row.get(name)) for row in rows}) == len(rows)}
    return distinct if len(rows) >= rows_min else set()


def key_fields(route: Route) -> set[str]:
    """Return the fields that hold the columns of a flow's key."""
    return set(sql.fields_from(route.flow, route.flow.key_paths))
