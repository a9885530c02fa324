"""What the stages know of a record that the hub has deleted in favour of another, which *replaces* it.

No application has asked for that deletion, so it is held until it takes nothing along.  The row stays in use meanwhile,
and its link keeps its edits, which `runtime/duplicates/` forwards to the other record.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.records.duplicates import FORWARDS, forward_of, last_edits_key
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State


def has_replacements(store: State, entity: str) -> bool:
    return next(iter(store.bucket.keys(f"{FORWARDS}{entity}/")), None) is not None


def replacements_of(store: State, entity: str, keys: Iterable[str]) -> dict[str, str]:
    """Return for those of these deleted records that another replaces the key of that one."""
    work = Work(store)
    forwards = (forward_of(work, entity, key) for key in keys) if has_replacements(store, entity) else ()
    return {each.key: each.kept for each in forwards if each is not None}


def is_held(work: Work, record: Record, link: Link) -> bool:
    """Return whether a system still has the row of a replaced record, so that its edits count despite the deletion."""
    return not record.merged.exists and link.claims_row and forward_of(work, record.entity, record.key) is not None


def has_void_edits(work: Work, record: Record, link: Link) -> bool:
    """Return whether a link's edits are those of a row that the record's deletion has ended."""
    return link.created_at <= record.merged.deleted_at and not is_held(work, record, link)


def save_last_edits(record: Record, prefix: str, link: Link) -> None:
    """Call it before a link takes a deletion that was held, at which it forgets its edits."""
    record.rows[last_edits_key(prefix, record.key)] = Link(edits=link.edits.copy()).pack({})
