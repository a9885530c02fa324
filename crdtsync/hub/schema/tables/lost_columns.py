"""Prepares the return of a column that a two-way copy has dropped, while its model still has it.

The hub adds such a column again if it has created the table, and otherwise a person may.  The links have to forget the
former values first, or the empty column would read as an edit of every row.  They do so once the log has no more rows
from before the drop.  By then a table without a key is held instead; see `rules/migrations/keyless_copies.py`.
"""

from __future__ import annotations

import logging

from msgspec.structs import replace

from crdtsync.hub.connectors import sql
from crdtsync.hub.schema.tables.known import Known
from crdtsync.hub.schema.tables.look import Look
from crdtsync.hub.stages.inbound.log_waits import has_read_until

log = logging.getLogger("crdtsync.hub")


class LostColumns:
    def __init__(self) -> None:
        self._noticed_at: dict[tuple[str, ...], float] = {}  # by a flow with its lost fields

    def prepare(self, look: Look) -> None:
        """Take the tables with such columns out of the look.  Call it before any column is added."""
        earlier, self._noticed_at = self._noticed_at, {}
        for each in look.present():
            flow, known = each.flow, Known.load(look.store, each.flow)
            if not (known.lost and look.config.two_way(flow)):
                continue
            if fields := [field for field in known.lost if flow.column_for(field) in each.names().values()]:
                look.likenesses.remove(each)
                look.unsettled.add(flow.entity)
                look.is_unfinished = True
                key = flow.name, *fields
                since = self._noticed_at[key] = earlier.get(key, look.store.clock.time())
                if not has_read_until(look.copies.worker.context, flow.system, since):
                    continue
            for field in () if flow.is_keyless else sql.fields_from(flow, list(map(flow.column_for, fields))):
                look.copies.note_altered(flow, field)
                log.info("%s: fills the field %s of %s once it is back", flow.system, field, flow.resource)
            replace(known, lost=[]).save(look.store, flow)
