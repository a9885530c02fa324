"""Translates writes as `Writer` does, without sending them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

from crdtsync.hub.connector import Connector, Write
from crdtsync.hub.connectors.sql.single_requests import NeedsSteps
from crdtsync.hub.rules.ids.loose import Group, LooseReferences
from crdtsync.hub.rules.ids.pairs import Pairs
from crdtsync.hub.rules.ids.tables import Tables
from crdtsync.hub.rules.ids.writing import Writer
from crdtsync.hub.spec import Flow


class Draft(Writer):
    """Serves the writes of one call whose references name the same entities.  Its methods raise NeedsSteps."""

    def __init__(
        self,
        connector: Connector,
        tables: Tables,
        flow: Flow,
        group: Group,
        loose: LooseReferences,
        excerpt_of: Callable[[str], Pairs | None],
    ) -> None:
        self._excerpt_of, (table, writes) = excerpt_of, group
        super().__init__(connector, tables, flow, table, loose, None, {})
        self._places_in_call = list(writes)
        self._read(list(writes.values()))
        # By key, the places of the rows that may need an id.
        self.new = {key: place for place, key in enumerate(self._own_keys) if _is_new(self._writes[place])}
        if any(write.previous is not None for write in self._writes) or (self.new and not flow.creates):
            raise NeedsSteps

    def _pairs_of(self, entity: str) -> Pairs | None:
        return self._excerpt_of(entity)

    def sample(self, key: str, *, with_references: bool) -> Mapping[str, Any]:
        if with_references:
            self._look_up()
        return self._sample(self.new[key])

    def kept_ids(self, keys: Collection[str], drawn: range) -> dict[str, int]:
        """Return the ids that its new rows among `keys` can keep from another database."""
        assert self._own is not None
        places = [place for key, place in self.new.items() if key in keys]
        return {self._own_keys[place]: id for place, id in self._kept_ids(self._own, places, drawn).items()}

    def translated(self) -> dict[int, Write]:
        """Return the writes by their places in the call.  Call it when all new rows of the delivery have ids."""
        self._look_up()
        places, ids = list(range(len(self._writes))), self._ids[self._flow.entity]
        if not ids.keys() >= set(self._own_keys) or any(map(self._missing, places)):
            raise NeedsSteps
        own_ids = {place: ids[key] for place, key in enumerate(self._own_keys)}
        return dict(zip(self._places_in_call, self._translated(places, own_ids), strict=True))


def _is_new(write: Write) -> bool:
    return (write.is_new or write.only_new) and not (write.deleted or write.only_existing)
