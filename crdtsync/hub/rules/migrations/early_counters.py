"""Holds the table of an invited site that has added a counter's column again, while its model still lacks it.

Only the office starts such a counter afresh, since a site has only some records and may be out of reach.  That would
discard the changes which it has got by then.  So the site's table is compared afterwards, and a value that is not the
column's default becomes a question about the counter's start; see `stages/edits/openings.py`.
"""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.hub.connectors import sql
from crdtsync.hub.recovery.waits import reason_to_wait
from crdtsync.hub.rules.migrations.changes import Change, Kind
from crdtsync.hub.rules.migrations.holds import Hold
from crdtsync.hub.rules.migrations.models import TableModel, load_model
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import conditions

RETURNS = (Kind.COLUMN_RETURNED, Kind.COLUMN_REPLACED)


class EarlyCounters:
    def __init__(self, config: HubConfig, store: State) -> None:
        self._config, self._store = config, store

    def hold_after(self, earlier: Hold | None, flow: Flow, changes: Sequence[Change], now: TableModel) -> Hold | None:
        """Return the hold of a table that the flow reads."""
        if not self._config.site or (reader := self._config.model_of(flow)) is None:
            return None
        earlier = earlier if _is_such(earlier) else None
        returned = sql.fields_from(flow, [each.name for each in changes if each.kind in RETURNS])
        fields = {name for name in returned if name in flow.fields and flow.fields[name].merge == "sum"}
        fields = fields.union(earlier.lost_fields if earlier else ()).intersection(sql.fields_from(flow, now.columns))
        if not fields or (model := load_model(self._store, reader.system, reader.resource)) is None:
            return None
        if not (early := sorted(fields.intersection(sql.fields_from(reader, model.dropped_columns)))):
            return earlier if reason_to_wait(self._store, "rely on records", [reader]) else None
        columns = ", ".join(map(reader.column_for, early))
        advice = f"Add {columns} in {reader.system} too, or drop it in {flow.system}."
        return Hold(conditions.EARLY_COUNTER.name, now.name, advice, tuple(early))

    def has_ended(self, hold: Hold | None, flow: Flow) -> bool:
        """Return whether this is such a hold, and its cause is gone."""
        own = load_model(self._store, flow.system, hold.table) if hold and _is_such(hold) else None
        return own is not None and self.hold_after(hold, flow, (), own) is None


def _is_such(hold: Hold | None) -> bool:
    return hold is not None and hold.condition == conditions.EARLY_COUNTER.name
