"""Finds in the copies of their rows which places several nodes have changed concurrently.

Places refer to each other, so they are disputed in groups.  Two keys are in one group if any side's place for one of
them names the other.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from crdtsync.hub.records.places import Place, read_place
from crdtsync.hub.records.rival_renames import Replay
from crdtsync.hub.store.logs.copies import Copies, Fork


class PlaceWrite(NamedTuple):
    page: str  # the id of its copy's page.  Ids sort by time
    node: str
    key: str
    before: Place
    after: Place

    @property
    def named_keys(self) -> Iterator[str]:
        for place in self.before, self.after:
            yield from filter(None, (*place.records, place.location, place.awaits, place.move.to if place.move else ""))


class RivalPlaces(NamedTuple):
    """One node has done this to a group of places since a fork."""

    writes: list[PlaceWrite]  # in their order
    last_rename: str  # the id of the last page in which a record came to one of the keys or left it, or ""


Dispute = list[RivalPlaces]


def find(copies: Copies, fork: Fork, replays: Mapping[str, Replay]) -> dict[str, list[Dispute]]:
    """Return the disputes, if any, for each `Route.places` under which a node has written since the fork."""
    writes: dict[tuple[str, str], list[PlaceWrite]] = defaultdict(list)  # by entity and route
    renames: dict[str, dict[tuple[str, str], str]] = defaultdict(dict)  # page ids by entity, and by node and key
    for node, common in fork.common.items():
        for page in copies.pages(node, common):
            for copy in copies.read_page(page):
                if copy.entity not in replays or node != replays[copy.entity].successor:
                    renames[copy.entity] |= {(node, key): page.id for key in copy.renamed}
                if place := copy.place:
                    write = PlaceWrite(page.id, node, place.key, read_place(place.before), read_place(place.after))
                    writes[copy.entity, place.route].append(write)
    return {route: _disputes(some, renames[entity]) for (entity, route), some in writes.items()}


def _disputes(writes: list[PlaceWrite], renames: Mapping[tuple[str, str], str]) -> list[Dispute]:
    groups = _groups(writes)
    grouped: dict[str, dict[str, list[PlaceWrite]]] = defaultdict(lambda: defaultdict(list))
    for write in writes:
        grouped[groups[write.key]][write.node].append(write)
    return [
        [RivalPlaces(own, max(renames.get((node, write.key), "") for write in own)) for node, own in by_node.items()]
        for by_node in grouped.values()
        if len(by_node) > 1
    ]


def _groups(writes: Iterable[PlaceWrite]) -> dict[str, str]:
    """Return for each key the first key of its group."""
    neighbours: dict[str, set[str]] = defaultdict(set)
    for write in writes:
        neighbours[write.key].update(write.named_keys)
        for key in write.named_keys:
            neighbours[key].add(write.key)
    groups: dict[str, str] = {}
    for first in neighbours:
        waiting = [first]
        while waiting:
            if (key := waiting.pop()) not in groups:
                groups[key] = first
                waiting += neighbours[key]
    return groups
