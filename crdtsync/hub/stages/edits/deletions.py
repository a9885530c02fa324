"""Notes which of the other systems' edits a row had when its application deleted it.

The hub does not write a value that a system has come by itself, as through a cascade or by making the same edit.  The
link forgets the row's values with the deletion, so `merge/voided_edits.py` would take such an edit for a lost one.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.hub.kit.equality import equal
from crdtsync.hub.store.links import assumptions
from crdtsync.hub.store.links.edit import EXISTS, REPLACING, Rules, is_dated
from crdtsync.hub.store.links.link import Link, Written


def note_equal_edits(link: Link, rules: Rules, others: Iterable[Link]) -> None:
    """Call it before the link takes the deletion."""
    for name, edit in (each for other in others for each in other.edits.items()):
        is_unseen = is_dated(edit.time) and edit.time > link.last_seen(name) and name not in link.pending
        is_plain = name != EXISTS and rules.policies.get(name, "lww") in REPLACING
        if is_unseen and is_plain and name in link.known and equal(link.known[name], edit.value):
            assumptions.assume_written(link, name, Written(edit.value, edit.value, edit.time, edit.time))
