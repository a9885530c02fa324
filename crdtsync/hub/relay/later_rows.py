"""Finds the rows of the office's own databases that are later than the records of a restored hub.

Such a row may have entered a site's subset since the backup.  The site counts as a holder until the record is decided,
or the office would refuse the site's side of it, and would have to ask a second time.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from crdtsync.hub.records.merged import Merged
from crdtsync.hub.records.stored import read_link, read_merged
from crdtsync.hub.recovery.held_rows import RELEASED, UNDECIDED
from crdtsync.hub.recovery.lost_time import RESTORED
from crdtsync.hub.store.links.edit import Snapshot, fields_of
from crdtsync.hub.store.state import State


class LaterRows:
    def __init__(self, store: State) -> None:
        self._rows = store.rows
        self.links: Mapping[str, Sequence[str]] = {}  # by entity, the prefixes of the office's links

    def among(self, entity: str, records: Mapping[str, bytes | None]) -> Iterator[tuple[str, Snapshot]]:
        """Yield the key and the values of each such row.  `records` are by key."""
        keys = list(records)
        for prefix in self.links.get(entity, ()) if self._is_recovering(entity) else ():
            for key, packed in zip(keys, self._rows.packed(prefix, keys), strict=True):
                if packed is not None and (values := _found_values(packed, read_merged(records[key]))):
                    yield key, values

    def _is_recovering(self, entity: str) -> bool:
        """Return whether the entity has had undecided rows ever since the hub's last restore."""
        rows = self._rows
        return bool(rows.get(UNDECIDED + entity)) and rows.get(RELEASED + entity, 0) < rows.get(RESTORED, 0)


def _found_values(packed_link: bytes, record: Merged) -> Snapshot:
    link = read_link(packed_link, record)
    # RULE: a restored database's row is an earlier one, whose site must not get the present values.
    if link.found is None or link.found.has_gone_back or link.found.id in record.inputs.values():
        return {}
    return fields_of(link.known) if link.exists else {}
