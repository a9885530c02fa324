"""Takes a site's links into the hub's bucket, unless they are links to records that the site does not hold.

A refused link stays in the site's bucket, and so does its row in the site's database.  It is taken once the record
enters the site's subset, and forgotten once the site has deleted the row.
"""

from __future__ import annotations

from crdtsync.hub.records.stored import read_link, read_merged, read_published, read_record
from crdtsync.hub.relay.copy import Row, SiteCopy, Writes, write
from crdtsync.hub.relay.refusals import Refusals
from crdtsync.hub.store import state
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import LinkInfo, State

REFUSAL = (
    "The office has refused a change that {site} has made to {entity}:{key}, since that key belongs to a row outside "
    "its subset. If the row at {site} is another one, enter it there under a new key. Then delete the refused row."
)


def is_live(row: bytes | None) -> bool:
    """Return whether a record has values.  A withdrawn one has."""
    record = read_published(row)
    return bool(record.exists or record.values)


def link_in(row: bytes | None) -> Link:
    return Link() if row is None else read_link(row, read_merged(None))


def link_of(store: State, entity: str, key: str, prefix: str, info: LinkInfo) -> Link:
    """The record's row has the link if its site has been out of the file for a while."""
    if (own := store.rows.packed(prefix, [key])[0]) is not None:
        return link_in(own)
    return read_record(store.rows.packed(state.merged_prefix(entity), [key])[0])[1].get(info.name, Link())


class Links:
    def __init__(self, hub: State, copy: SiteCopy, refusals: Refusals) -> None:
        self._hub, self._copy, self._refusals = hub, copy, refusals

    def may_change(self, entity: str, key: str) -> bool:
        """Return whether the site holds the record, or no record has this key."""
        name = Row(False, state.merged_prefix(entity) + key)
        return is_live(name.read(self._copy.store)) or not is_live(name.read(self._hub))

    def refused_among(self, prefix: str, keys: list[str]) -> list[str]:
        return [key for key in keys if self.is_refused(prefix, key)]

    def is_refused(self, prefix: str, key: str) -> bool:
        return self._refusals.has(prefix + key)

    def take(self, entity: str, prefix: str, keys: list[str], *, are_members: bool = False) -> None:
        taken: Writes = {}
        forgotten: Writes = {}
        rows = zip(keys, self._copy.store.rows.packed(prefix, keys), self._hub.rows.packed(prefix, keys), strict=True)
        for key, theirs, ours in rows:
            row, has_row = Row(False, prefix + key), link_in(theirs).claims_row  # which also shows that it is a link
            # A deletion of the row that was refused says nothing about the record that has its key.
            if self._refusals.has(row.key) and not has_row:
                self._refusals.remove(row.key)
                forgotten[row] = None
            elif theirs == ours:
                continue
            elif are_members or self.may_change(entity, key) or link_in(ours).may_exist:
                self._refusals.remove(row.key)
                taken[row] = theirs
            elif has_row:
                self._refusals.add(row.key, REFUSAL.format(site=self._copy.name, entity=entity, key=key))
            elif theirs is not None:
                forgotten[row] = None
        write(self._hub, taken)
        self._copy.write(forgotten)
