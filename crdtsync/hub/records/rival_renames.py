"""Compares the renames that nodes have made concurrently.

A successor reads the same events as the former node, and so makes the same renames.  A join counts only the renames
that one of the two has yet to make.  If the former node's rows arrive before the successor has repeated them all, the
successor is *behind*: its records are the later ones by the clock, but the earlier ones by the log.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from crdtsync.hub.records.merged import is_parking_key
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Version
from crdtsync.hub.store.logs.copies import Copies, Fork, Rename
from crdtsync.hub.store.state import State


class Replay(NamedTuple):
    """How far a successor has repeated the former node's renames of one entity.  Either of them may be ahead."""

    former: str  # the name of that node
    successor: str
    missing: list[Rename]  # those that only the former node has made
    further: list[Rename]  # those that only the successor has made
    own_keys: dict[str, str]  # the successor's for the former node's.  They differ for parked records


def find_replays(store: State, copies: Copies, fork: Fork) -> dict[str, Replay]:
    """Return them by entity."""
    renames: dict[str, dict[str, list[Rename]]] = defaultdict(lambda: defaultdict(list))  # the earlier node first
    pages = (page for node, common in fork.common.items() for page in copies.pages(node, common))
    for page in sorted(pages, key=lambda page: page.id):
        for copy in copies.read_page(page):
            if copy.renames:
                renames[copy.entity][page.node] += copy.renames
    replays = {}
    for entity, by_node in renames.items():
        if len(by_node) == 2:
            (former, made), (successor, repeated) = by_node.items()
            pairs, missing = list(zip(made, repeated, strict=False)), made[len(repeated) :]
            if all(_event(one) == _event(other) for one, other in pairs) and not (missing and _is_read(store, missing)):
                own_keys = {one.new: other.new for one, other in pairs}
                replays[entity] = Replay(former, successor, missing, repeated[len(made) :], own_keys)
    return replays


def _event(rename: Rename) -> tuple[str, Version, list[str]]:
    return rename.source, rename.version, ["" if is_parking_key(key) else key for key in (rename.old, rename.new)]


def _is_read(store: State, renames: Sequence[Rename]) -> bool:
    """Return whether a log was read beyond the renames.  The successor's copies of them have expired then."""
    last = renames[-1]
    stored = store.rows.get(state.KEYS_CHANGED + last.source)
    return stored is not None and last.version is not None and stored > last.version


def former_keys(renames: Sequence[Rename]) -> dict[str, str]:
    """Return the first key of each renamed record by its last, but for those that were created under a vacated key."""
    first: dict[str, str] = {}
    for rename in renames:
        first[rename.new], first[rename.old] = first.get(rename.old, rename.old), ""
    return {key: former for key, former in first.items() if former}
