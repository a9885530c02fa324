"""Keeps every unit of work from building on a record that another node has written concurrently.

Such a record's row, links and map can each be from either node.  So all of them are joined before a unit starts, and a
unit is given up if rows of its records arrive while it runs.  Rows that arrive after that check are concurrent with
the unit's own, and are joined before the next.  The same goes for the places of renamed records.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.records import rival_places, rivals
from crdtsync.hub.records.places import Places
from crdtsync.hub.records.rival_renames import Replay, find_replays
from crdtsync.hub.records.rivals import Rivals
from crdtsync.hub.records.work import Work
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.stages.commit.batches import REFUSED
from crdtsync.hub.stages.merge.merger import Merger
from crdtsync.hub.stages.merge.place_reunion import reunite_places
from crdtsync.hub.stages.merge.reunion import reunite
from crdtsync.hub.store.logs import verifications
from crdtsync.hub.store.logs.copies import Copies, Fork, Head
from crdtsync.hub.store.state import State

log = logging.getLogger("crdtsync.hub")

RECORDS_AT_ONCE = 250

NewUnit = Callable[[], AbstractContextManager[Work]]


class Forks:
    """Use it under the pipeline's lock."""

    def __init__(
        self, store: State, copies: Copies, mergers: Mapping[str, Merger], config: HubConfig, routes: Iterable[Route]
    ) -> None:
        self._store, self._copies, self._mergers, self._config = store, copies, mergers, config
        self._routes = {route.places: route for route in routes}

    def join(self, heads: Mapping[str, Head], new_unit: NewUnit) -> None:
        """If the other nodes' heads show a fork, join its records.  After a failure, the next call starts again."""
        if (fork := self._copies.follow(heads.values())) is None:
            return
        replays = find_replays(self._store, self._copies, fork)
        behind = {entity: replay for entity, replay in replays.items() if replay.missing}
        self._skip_renames(new_unit, behind.values())
        self._reunite_places(new_unit, fork, behind)
        for entity, found in rivals.find(self._store, self._copies, fork, replays).items():
            if found and entity in self._mergers:
                log.info(
                    "Records of %s that another node has written too, as around a failover: %d", entity, len(found)
                )
                for some in chunks(found.items(), RECORDS_AT_ONCE):
                    self._reunite(new_unit, fork, entity, dict(some))
                # This node may have closed a gap without the records that only the other had.
                for flow in self._config.flows_about(entity):
                    verifications.ensure_pass(self._store, flow)
        self._copies.note_joined(fork)

    def _skip_renames(self, new_unit: NewUnit, replays: Iterable[Replay]) -> None:
        """Make repeats of the former node's renames, since their log is read on from the successor's position."""
        for replay in replays:
            with new_unit() as work:
                for rename in replay.missing:
                    if rename.version is not None and rename.source in self._routes:
                        Places(work, self._routes[rename.source]).note_change(rename.version)

    def _reunite_places(self, new_unit: NewUnit, fork: Fork, replays: Mapping[str, Replay]) -> None:
        for name, disputes in rival_places.find(self._copies, fork, replays).items():
            if (route := self._routes.get(name)) is None:
                continue
            with new_unit() as work:
                Places(work, route).correct_count()
            for dispute in disputes:
                with new_unit() as work:
                    work.joined = fork.joined
                    reunite_places(Places(work, route), dispute)

    def _reunite(self, new_unit: NewUnit, fork: Fork, entity: str, found: Rivals) -> None:
        """A record that the store refuses holds up no other."""
        try:
            with new_unit() as work:
                work.joined = fork.joined
                for record in work.records(entity, [key for key in found if found[key]]):
                    reunite(work, self._mergers[entity], record, found[record.key], self._routes.values())
        except REFUSED as error:
            if len(found) == 1:
                log.error("The hub cannot merge %s:%s: %s", entity, next(iter(found)), error)
                return
            for key in found:
                self._reunite(new_unit, fork, entity, {key: found[key]})

    def check_unaffected(self, work: Work, heads: Mapping[str, Head]) -> None:
        """Call it after a unit's last read, with the other nodes' heads from before its first.  Raises Unavailable."""
        placed = {copy.place.route for copy in work.place_copies.values() if copy.place}
        for node, head in self._copies.other_heads().items():
            known = heads.get(node, {}).get(node, "")
            for copy in self._copies.read(node, known) if head[node] != known else ():
                records = work.entities.get(copy.entity)
                has_record = records is not None and any(key in records.rows for _, key, _ in copy.records())
                if has_record or (copy.place and copy.place.route in placed):
                    raise Unavailable(f"Earlier work of {node} has arrived, so this step is repeated.")
