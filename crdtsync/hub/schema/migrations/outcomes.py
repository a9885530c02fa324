"""What the changes of a table mean for a flow that reads it.  Nothing here calls a system or the store."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import count

from msgspec.structs import replace

from crdtsync.hub.connectors import sql
from crdtsync.hub.runtime.lifecycle import conditions
from crdtsync.hub.schema.migrations.changes import Change, Kind
from crdtsync.hub.schema.migrations.holds import Hold
from crdtsync.hub.schema.migrations.models import TableModel
from crdtsync.hub.spec import Flow, Naming

# After these, a copy could refuse or delete rows that its model keeps.
FOLLOWED_FIRST = (Kind.LOOSENED, Kind.WIDENED, Kind.COLUMN_DROPPED)


def naming_after(naming: Naming, changes: Sequence[Change], flow: Flow, vetted: Collection[str]) -> Naming:
    """`vetted` are the fields of the flow's model, about which the model's own flow has decided."""
    columns, later = dict(naming.columns), list(naming.later_fields)
    renames = {naming.first_name(each.former): each.name for each in changes if each.kind is Kind.COLUMN_RENAMED}
    columns = {first: name for first, name in columns.items() if name not in renames.values()} | renames
    for change in changes:
        if change.kind is Kind.TABLE_RENAMED:
            naming = naming.with_resource(change.name)
        elif change.kind is Kind.COLUMN_ADDED:
            field = next((first for first, name in columns.items() if name == change.name), change.name)
            if columns.get(field, change.name) != change.name:  # a column that was renamed has had this name
                field = next(name for number in count(2) if (name := f"{change.name}_{number}") not in columns)
                columns[field] = change.name
            is_beside_personal = flow.all_columns and any(each.pii for each in flow.fields.values())
            if is_beside_personal and field not in (*vetted, *later):
                later.append(field)
    return replace(
        naming, columns={first: name for first, name in columns.items() if first != name}, later_fields=later
    )


def hold_after(hold: Hold | None, before: TableModel, now: TableModel, flow: Flow, naming: Naming) -> Hold | None:
    """The hold of a table about which no question is open.  `naming` is that after the changes."""
    key = {naming.columns.get(first, first) for first in sql.key_columns(flow.as_first_named())}
    was_unique = any(set(each) <= set(sql.key_columns(flow)) for each in before.table.keys)
    was_held = hold is not None and hold.condition == conditions.KEY.name
    if flow.movements or not (was_unique or was_held) or any(set(each) <= key for each in now.table.keys):
        return None
    advice = f"Make {', '.join(sorted(key))} unique again, or give [entities.{flow.entity}] the table's new `key`."
    return Hold(conditions.KEY.name, now.name, advice)
