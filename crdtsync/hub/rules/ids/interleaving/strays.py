"""Notices a new row whose generated id is outside its server's series.

A session keeps the settings with which it began, and MariaDB shows them neither to other sessions nor in its log.  So
only the ids tell that an application has not connected again since the server was set.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from crdtsync.hub.config.ids import column_of, counts_in_ranges, interleaves
from crdtsync.hub.connector import Event
from crdtsync.hub.connectors.series import Series
from crdtsync.hub.kit.batching import grouped
from crdtsync.hub.records.generated_keys import has_generated_key
from crdtsync.hub.rules.ids import columns
from crdtsync.hub.rules.ids.interleaving import stored
from crdtsync.hub.rules.ids.keys import Spelling
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

STRAYS = state.ROOT + "stray-ids/"  # + system: its latest `Stray`, as a list
WARNING_MINUTES = 5
RENEWAL_SECONDS = 10.0  # at least between two that are stored


class Stray(NamedTuple):
    time: float  # when the hub has read it
    table: str
    id: int

    def warning(self, system: str, series: Series) -> str:
        return (
            f"A new row of {self.table} in {system} has the id {self.id}, but the ids of {system} are {series}. Unless "
            "the application has chosen that id, its connection is older than the server's auto_increment_increment "
            f"and auto_increment_offset, or has changed them. Restart the applications of {system}, before two rows "
            f"get one id. This warning ends {WARNING_MINUTES} minutes after the last such row."
        )


def trusted_series(store: State, system: str) -> Series | None:
    """Return the system's series, unless the hub knows that it also generates other ids."""
    share = stored.load(store, system)
    return share.series if share and share.is_set and latest(store, system) is None else None


def latest(store: State, system: str) -> Stray | None:
    """None if there has been none lately."""
    stray = Stray(*row) if (row := store.rows.get(STRAYS + system)) else None
    return stray if stray and store.clock.time() < stray.time + 60 * WARNING_MINUTES else None


class StrayFinder:
    """For the stream of one system.  It does nothing unless that is a MySQL server with interleaved ids."""

    def __init__(self, config: HubConfig, store: State, system: str) -> None:
        self._store, self._system = store, system
        flows = [] if counts_in_ranges(config, system) else config.flows_of(system)
        self._flows = {each.resource: each for each in flows if interleaves(config, each) and _id_column(each)}

    def look_at(self, events: Sequence[Event]) -> None:
        """Call it before the events are applied."""
        if not (self._flows and events):
            return
        inserts = [each for each in events if each.type == "insert" and not each.own and each.resource in self._flows]
        share = stored.load(self._store, self._system) if inserts else None
        if share is None or not share.is_set:
            return
        before, now = latest(self._store, self._system), self._store.clock.time()
        if before is not None and now < before.time + RENEWAL_SECONDS:
            return
        for table, some in grouped(inserts, lambda event: event.resource).items():
            if (id := next(self._strays(self._flows[table], some, share.series), None)) is not None:
                self._store.rows.put(STRAYS + self._system, [now, table, id])
                return

    def _strays(self, flow: Flow, inserts: list[Event], series: Series) -> Iterator[int]:
        """An id that the hub knows belongs to a row that was put back, or to a conflict."""
        values = list(columns.values_of(inserts, _id_column(flow)))
        found = [(str(id), id) for id in values if isinstance(id, int)]
        found += Spelling(self._system, is_plain=False).ids_in([key for key in values if isinstance(key, str)])
        ids = {key: id for key, id in found if id > 0 and not series.has(id)}
        if ids and has_generated_key(self._store, flow):
            records = self._store.rows.packed(state.merged_prefix(flow.entity), list(ids))
            yield from (id for id, record in zip(ids.values(), records, strict=True) if record is None)


def _id_column(flow: Flow) -> str:
    """Empty unless the key is one column."""
    return column_of(flow.key_paths[0]) if len(flow.key_paths) == 1 and not flow.is_keyless else ""
