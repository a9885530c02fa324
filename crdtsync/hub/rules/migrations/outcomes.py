"""What the changes of a table mean for one of its flows.  Nothing here calls a system or the store."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import count

from msgspec.structs import replace

from crdtsync.hub.connectors import sql
from crdtsync.hub.rules.migrations.changes import Change, Kind
from crdtsync.hub.rules.migrations.holds import Hold
from crdtsync.hub.rules.migrations.models import TableModel
from crdtsync.hub.spec import Alteration, Flow, Naming
from crdtsync.hub.tasks.lifecycle import conditions

# After these, a copy could refuse or delete rows that its model keeps, or later rows could replace what only it has.
FOLLOWED_FIRST = (Kind.LOOSENED, Kind.WIDENED, Kind.CONVERTED, Kind.COLUMN_DROPPED, Kind.COLUMN_RETURNED)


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


def with_replacements(naming: Naming, now: TableModel, flow: Flow, others: Sequence[Naming]) -> Naming:
    """A column that was renamed aside and then dropped has been replaced by the one that has its first name now.

    `others` are the namings of the entity's other tables.  If one of them has followed the rename, it has the new
    column under a field of its own, and that stays so.
    """
    columns, takes_all = dict(naming.columns), not flow.map and (flow.all_columns or not flow.fields)
    for first, name in naming.columns.items():
        if name in now.columns or first not in now.columns:
            continue
        field = naming.first_name(first)
        is_personal = field in flow.fields and flow.fields[field].pii
        has_other_parent = flow.foreign_keys.get(field) not in (None, flow.foreign_keys.get(first))
        if not (is_personal or has_other_parent or (takes_all and any(first in each.columns for each in others))):
            columns = {key: column for key, column in columns.items() if key not in (first, field)}
    return replace(naming, columns=columns)


def with_returns(naming: Naming, changes: Sequence[Change], flow: Flow, *, has_copies: bool) -> Naming:
    """Count the columns that return as new ones: all in a table that has copies, and the counters in any other."""
    names = (naming.first_name(each.name) for each in changes if each.kind is Kind.COLUMN_RETURNED and not flow.map)
    counters = [name for name, field in flow.fields.items() if field.merge == "sum" and flow.outbound]
    names = (name for name in names if has_copies or name in counters)
    return replace(naming, returned=naming.returned | {name: naming.returned.get(name, 0) + 1 for name in names})


def with_refills(naming: Naming, columns: Sequence[str], flow: Flow, time: float) -> Naming:
    """These columns were dropped and added again.  They are empty, and that is no edit."""
    for name in sql.fields_from(flow, columns):
        if name in flow.fields and flow.fields[name].merge == "sum":
            naming = replace(naming, returned=naming.returned | {name: naming.returned.get(name, 0) + 1})
        naming = replace(naming, altered=naming.altered | {name: Alteration(time, is_replaced=True)})
    return naming


def with_conversions(
    naming: Naming, changes: Sequence[Change], before: TableModel, now: TableModel, flow: Flow, time: float
) -> Naming:
    """For a table that has copies.  A value that only has another form, such as 7 for '7', is no edit."""
    formers = {each.name: each.former for each in changes if each.kind is Kind.COLUMN_RENAMED}
    for name in (each.name for each in changes if each.kind is Kind.CONVERTED and not flow.map):
        old, new = before.table.column(formers.get(name, name)), now.table.column(name)
        if old and new and (old.kind, old.has_zone) != (new.kind, new.has_zone):
            naming = naming.with_alteration(naming.first_name(name), time, old, new)
    return naming


def repeated_renames(flow: Flow, readers: Sequence[Flow], columns: Collection[str]) -> dict[str, str]:
    """By first name, the new names of the `readers` that a table which is only written has got too.

    `columns` are those of that table.
    """
    wanted = {first: first for first in flow.renamed}
    wanted |= {first: name for each in readers if not each.map for first, name in each.renamed.items()}
    possible = {first: name for first, name in wanted.items() if name in columns and name != flow.column_for(first)}
    users = {flow.column_for(first): first for first in wanted}
    found: dict[str, str] = {}
    for first in (each for each in possible if flow.column_for(each) not in columns):
        chain = [first]  # a name is free only if the field that has had it gets a new one too
        while (user := users.get(possible[chain[-1]])) in possible and user not in chain:
            chain.append(user)
        if user is None:
            found |= {each: possible[each] for each in chain}
    return found


def hold_after(hold: Hold | None, before: TableModel, now: TableModel, flow: Flow, naming: Naming) -> Hold | None:
    """The hold of a table about which no question is open.  `naming` is that after the changes."""
    key = {naming.columns.get(first, first) for first in sql.key_columns(flow.as_first_named())}
    was_unique = any(set(each) <= set(sql.key_columns(flow)) for each in before.table.keys)
    was_held = hold is not None and hold.condition == conditions.KEY.name
    if flow.movements or flow.is_keyless or flow.is_outbox or not (was_unique or was_held):
        return None
    # A `where` chooses among the rows that share a key, such as deleted ones, if another key tells those apart.
    is_chosen = flow.where and now.table.primary_key and not key <= set(now.table.primary_key)
    if is_chosen or any(set(each) <= key for each in now.table.keys):
        return None
    advice = (  # the records cannot move to other keys, so it takes a new entity
        f"Unless the hub copies it again within a minute, make {', '.join(sorted(key))} unique again. Or migrate the "
        f"copies, give [entities.{flow.entity}] another name and the table's new `key`, and reload."
    )
    return Hold(conditions.KEY.name, now.name, advice)
