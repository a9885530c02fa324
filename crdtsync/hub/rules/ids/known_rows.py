"""Shows the rows of a database as the hub last knew them, for pairing another database's existing rows.

A restore or a failover can take rows from a table, set them back, or give their ids to new ones, while their records
live on.  A copy of such a row has to get that record's key, whether or not the hub has noticed the loss, and whatever
a person answers.  Waiting for the row would not do, since a table that is only read never gets it back.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from crdtsync.hub.mapping.fields import Fields
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.ids.digests import Digests
from crdtsync.hub.rules.ids.keys import Spelling
from crdtsync.hub.rules.ids.matching import Matching
from crdtsync.hub.rules.ids.origins import origins_of
from crdtsync.hub.rules.ids.recorded import record_keys
from crdtsync.hub.spec import Flow, HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import EXISTS, Snapshot
from crdtsync.hub.store.pii import Cipher
from crdtsync.hub.store.state import State


class KnownRows:
    """Reads what the links say about the table of one flow."""

    def __init__(self, config: HubConfig, store: State, flow: Flow) -> None:
        self._config, self._store, self._flow = config, store, flow

    def exist(self) -> bool:
        """Return whether the table has had the row of any living record."""
        return any(self._rows(list))

    def add_to(self, matching: Matching, digests: Digests, taken: Callable[[list[str]], set[str]]) -> None:
        """Complete a comparison that has the table's present rows.  `taken` returns the keys that have their pairs."""
        if not matching.has_unequal_rows():
            return
        config, store, flow = self._config, self._store, self._flow
        fields = Fields(config.entities[flow.entity], Cipher.of(config), store)
        spelling = Spelling(flow.system, origins_of(config, store, flow.entity).first == flow.system)
        for key, row in self._rows(lambda keys: sorted(set(keys) - taken(keys) - matching.keys_of_equal_rows(keys))):
            values = list(fields.unseal({field.name: row.get(field.name) for field in digests.fields}).values())
            matching.add_known(spelling.id_in(key), key, digests.of(values, values))

    def _rows(self, select: Callable[[list[str]], list[str]]) -> Iterator[tuple[str, Snapshot]]:
        """Yield keys with their values.  `select` returns the wanted keys of a page.

        A record that another node has yet to merge has only its link.  So links are listed too, and a key can repeat.
        """
        entity, link_prefix = self._flow.entity, state.link_prefix(self._flow.entity, self._flow.link)
        for prefix in (state.merged_prefix(entity), link_prefix):
            for keys in record_keys(self._store, prefix):
                work = Work(self._store)
                for record in work.records(entity, select(keys)):
                    link = work.link(record, link_prefix)
                    if link.exists or (record.merged.exists and (EXISTS in link.edits or EXISTS in link.written)):
                        yield record.key, record.merged.values | link.known | link.pending
