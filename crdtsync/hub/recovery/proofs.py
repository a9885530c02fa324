"""Decides whether a row of a restored or reloaded table is the record that had its key.  Likeness is no proof."""

from collections.abc import Collection, Mapping

from crdtsync.hub.config.ids import match_fields
from crdtsync.hub.spec import Entity


def is_old_record(entity: Entity, has_had: Mapping[str, bool], names: Collection[bool] = ()) -> bool | None:
    """Return None if nothing proves either.  The caller then has to keep both the row and the record.

    `has_had` says by field whether the record has ever had the row's value, and `names` says so of its unique texts.
    """
    if (match := match_fields(entity)) and has_had.keys() >= {*match}:
        return all(has_had[name] for name in match)
    # Sales go on changing a reverted counter, so its total counts only in a row that has nothing else.
    counters = {name for name, field in entity.fields.items() if field.merge == "sum"}
    return any(names) if names else all(has_had[name] for name in has_had.keys() - counters or has_had) or None
