"""Holds a two-way copy without a key that has dropped a column which its model keeps.

Its rows are known by their values, so they would replace the model's rows, which would lose that column's values.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from crdtsync.hub.rules.migrations.changes import Change, Kind
from crdtsync.hub.rules.migrations.holds import Hold, load_holds
from crdtsync.hub.rules.migrations.models import TableModel, load_model
from crdtsync.hub.rules.migrations.recopies import is_created_by_hub
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.logs import verifications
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
        if not (flow.is_keyless and flow.table_like) or flow.map:
            return None
        names = [each.name for each in changes if each.kind is Kind.COLUMN_DROPPED]
        if earlier is not None and earlier.condition == conditions.LOST_COLUMN.name:
            if flow.entity in load_holds(self._store, flow.table_like).held:  # it is about to be copied again
                return earlier
            names += [*now.dropped_columns, *now.returned_columns]
        lost = self._kept_by_model(flow, names)
        if not (lost and is_created_by_hub(self._store, flow)):
            return None
        if (gap := verifications.open_gap(self._store, flow.name)) and "restored" in gap.kinds:
            return None  # verification asks about its rows
        advice = (
            f"Drop {', '.join(lost)} in {flow.table_like} too, or else save and drop the table in {flow.system}. "
            "Once the hub has created it again, repeat the edits that it has had since the migration."
        )
        return Hold(conditions.LOST_COLUMN.name, now.name, advice)

    def has_ended(self, hold: Hold | None, flow: Flow) -> bool:
        """Return whether this is such a hold, and its cause is gone."""
        if hold is None or hold.condition != conditions.LOST_COLUMN.name:
            return False
        own = load_model(self._store, flow.system, hold.table)
        return own is not None and self.hold_after(hold, flow, (), own) is None

    def _kept_by_model(self, flow: Flow, names: Iterable[str]) -> list[str]:
        """The hub itself drops a column whose name has returned to the model, so that one is left out."""
        reader = self._config.model_of(flow)
        if reader is None or (model := load_model(self._store, reader.system, reader.resource)) is None:
            return []
        kept = {each.name for each in model.table.columns if not each.computed} - set(model.returned_columns)
        return sorted(kept.intersection(reader.column_for(flow.first_name(name)) for name in names))
