"""Compares a branch's link with the edits of it that the record has taken.

The node that merges learns from that by how much the branch has changed a number, however many edits it has missed.
The branch learns what it may deliver while its own edits are on their way.  If it held the whole record back, a
product that sells all the time would never be written, and other sites' transactions would arrive without it.
"""

from __future__ import annotations

from collections.abc import Container, Mapping

from msgspec.structs import replace

from crdtsync.hub.records.merged import Merged, TakenEdit
from crdtsync.hub.spec import COPIES
from crdtsync.hub.store.links.edit import EXISTS, UNKNOWN, Edit, moved, number_in
from crdtsync.hub.store.links.link import Link


def as_taken(edits: Mapping[str, Edit]) -> dict[str, TakenEdit]:
    return {name: TakenEdit(edit.time, edit.share) for name, edit in edits.items()}


def is_merged(merged: Merged, name: str, link: Link) -> bool:
    """Return whether the record has taken all edits of the link with that name."""
    return link.unmerged in ("", merged.inputs.get(name))


def new_edits(link: Link, taken: Mapping[str, TakenEdit]) -> dict[str, Edit]:
    return {name: edit for name, edit in link.edits.items() if taken.get(name) != TakenEdit(edit.time, edit.share)}


def with_unmerged_edits(merged: Merged, name: str, link: Link, counters: Container[str]) -> Merged | None:
    """Return the record with values that leave a link's unmerged edits in place, or None if only a merge can tell."""
    if merged.taken is None:
        return None
    taken = merged.taken.get(name, {})
    edits, values = new_edits(link, taken), dict(merged.values)
    if not (edits and link.exists) or EXISTS in edits:
        return None
    if merged.exists and not edits.keys() <= values.keys():
        return None
    if not merged.exists and COPIES in edits:  # the merge may ask a person whether the rows stay
        return None
    for field in edits.keys() & values.keys():
        before, total = taken.get(field), number_in(values[field])
        if field in counters and total is not None and (before is None or before.time > merged.deleted_at):
            values[field] = moved(total, before and before.share, edits[field].share)
        elif (present := link.present(field)) is not UNKNOWN:
            values[field] = present
    return replace(merged, values=values)
