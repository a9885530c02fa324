"""Makes the links that a record takes along or leaves behind when it changes its key."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from crdtsync.hub.store.links.edit import EXISTS, NEVER, Edit, Time, Version, after_deletion
from crdtsync.hub.store.links.link import Link


def vacated(link: Link, version: Version, time: Time) -> Link:
    """Return the link of a key that the row has left.

    It is as after a deletion, so that neither a late event nor the echo of a write brings the old key back.
    """
    written = {name: replace(each, value=None, stored=None) for name, each in link.written.items()}
    return Link(version, {EXISTS: False}, {EXISTS: Edit(time, False, True, NEVER)}, written=written)


def without_row(link: Link) -> Link:
    """Return the link of a deleted record whose row is removed elsewhere, so that a new row can have its key."""
    return Link(link.version, {EXISTS: False}, after_deletion(link.edits, None, {}), written=dict(link.written))


def with_edits(link: Link, edits: Mapping[str, Edit]) -> Link:
    """Return a link with the edits of another key.  A history would compute the old ones again, so it starts anew."""
    return replace(link, edits=dict(edits), history=None) if edits or link.edits else replace(link)
