"""Holds a two-way copy without a key that has dropped a column which its model keeps.

Its rows are known by their values, so they would replace the model's rows, which would lose that column's values.

A table that the hub has not created may just be the first to get a migration.  Its hold then ends once the model has
got it too and has been compared.  Its own comparison then finds what it has deleted meanwhile; see `shortened_rows.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from crdtsync.hub.connectors import sql
from crdtsync.hub.recovery.open_gaps import open_gap
from crdtsync.hub.rules.migrations.changes import Change, Kind
from crdtsync.hub.rules.migrations.holds import Hold, load_holds
from crdtsync.hub.rules.migrations.models import TableModel, load_model
from crdtsync.hub.rules.migrations.recopies import is_created_by_hub
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import conditions


def has_lost_column(store: State, flow: Flow) -> bool:
    """Return whether the flow's table has such a hold, so that its latest edits are unread."""
    hold = load_holds(store, flow.system).held.get(flow.entity)
    return hold is not None and hold.condition == conditions.LOST_COLUMN.name


class KeylessCopies:
    def __init__(self, config: HubConfig, store: State) -> None:
        self._config, self._store = config, store

    def hold_after(self, earlier: Hold | None, flow: Flow, changes: Sequence[Change], now: TableModel) -> Hold | None:
        """Return the hold of a table that the flow reads.  A column that is added again is empty, and so ends none."""
        if not flow.is_keyless or (reader := self._config.model_of(flow)) is None:
            return None
        if (model := load_model(self._store, reader.system, reader.resource)) is None:
            return None
        fields = set(sql.fields_from(flow, [each.name for each in changes if each.kind is Kind.COLUMN_DROPPED]))
        if fields and self._is_following(flow):  # the hub itself drops a column whose name has returned to the model
            fields -= set(sql.fields_from(reader, model.returned_columns))
        if earlier is not None and earlier.condition == conditions.LOST_COLUMN.name:
            if flow.entity in load_holds(self._store, flow.table_like).held:  # it is about to be copied again
                return earlier
            fields.update(earlier.lost_fields)
        if not (lost := _columns_of(fields, reader, model)):
            was_held = earlier is not None and earlier.condition == conditions.LOST_COLUMN.name
            return earlier if was_held and open_gap(self._store, reader.name) else None
        if (gap := open_gap(self._store, flow.name)) and "restored" in gap.kinds:
            return None  # verification asks about its rows
        return Hold(conditions.LOST_COLUMN.name, now.name, self._advice(flow, reader, lost), tuple(sorted(fields)))

    def has_ended(self, hold: Hold | None, flow: Flow) -> bool:
        """Return whether this is such a hold, and its cause is gone."""
        if hold is None or hold.condition != conditions.LOST_COLUMN.name:
            return False
        own = load_model(self._store, flow.system, hold.table)
        return own is not None and self.hold_after(hold, flow, (), own) is None

    def _is_following(self, flow: Flow) -> bool:
        """Return whether the hub is repeating a migration in the copy.  That lasts until the stream has seen a drop."""
        revision = load_holds(self._store, flow.table_like).revisions.get(flow.entity, 0)
        followed = load_holds(self._store, flow.system).followed.get(flow.entity, 0)
        return followed < revision and is_created_by_hub(self._store, flow)

    def _advice(self, flow: Flow, reader: Flow, lost: Sequence[str]) -> str:
        maps = " and from each `map`" if flow.map or reader.map else ""
        if is_created_by_hub(self._store, flow) or not flow.follow_renames:
            creation = "Once the hub has created it again,"
        else:
            creation = "Once the status says that it is missing, create it again, empty and with all columns. Then"
        return (
            f"Drop {', '.join(lost)} in {flow.table_like} too{maps}, or else save and drop the table in {flow.system}. "
            f"{creation} repeat the edits that it has had since the migration."
        )


def _columns_of(fields: Collection[str], reader: Flow, model: TableModel) -> list[str]:
    """Return the columns in which the model still stores these fields."""
    stored = (each.name for each in model.table.columns if not each.computed)
    return sorted(name for name in stored if any(field in fields for field in sql.fields_from(reader, [name])))
