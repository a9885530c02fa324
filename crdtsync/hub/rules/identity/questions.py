"""Asks a person whether a system has moved, in one conflict.  An answer holds only for the identity that was shown."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import suppress

import msgspec
from msgspec import Struct

from crdtsync.errors import BucketNotHeld
from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

QUESTIONS = state.ROOT + "identity-questions/"  # + system: an `Asked`

_asking = threading.Lock()  # the partitions of a hub find the same doubt at the same time


class Asked(Struct):
    """It is stored as a dict."""

    shown: str  # a digest of the identity
    bucket: str  # of the hub or partition that has opened the conflict
    conflict: str


class Question:
    """About one system.  The partitions on a node share it."""

    def __init__(self, store: State, config: HubConfig, system: str) -> None:
        self._store, self._config, self._system, self._key = store, config, system, QUESTIONS + system

    @property
    def is_asked(self) -> bool:
        """It may come from a node that ran the system while this one was cut off."""
        return self._asked(self._store) is not None

    def is_confirmed(self, found: Identity) -> bool:
        """Whether a person has said that the system has moved to `found`."""
        asked = self._asked(self._store)
        if asked is None or asked.shown != _digest(found):
            return False
        return flow_conflicts.winner_of(self._store_of(asked), asked.conflict) == self._system

    def ask(self, found: Identity, reason: str, *, is_renamed: bool = False) -> str:
        """Returns the id of the conflict.  One about another identity lapses."""
        shown = _digest(found)
        with _asking:
            own = self._asked(self._store)
            if own is not None and own.shown == shown and self._stands(own):
                return own.conflict
            self.withdraw("Yet another system answers at the address.")
            shared = (each for each in self._of_partitions() if each.shown == shown and self._stands(each))
            asked = next(shared, None) or Asked(shown, self._store.name, self._open(reason, is_renamed))
            self._store.rows.put(self._key, msgspec.to_builtins(asked))
            return asked.conflict

    def withdraw(self, reason: str) -> None:
        """Two nodes that were cut off from each other may both have asked, and the row names only one conflict."""
        for row in flow_conflicts.open_conflicts(self._store, "identity"):
            if row["sides"][0]["system"] == self._system:
                flow_conflicts.lapse(self._store, row["id"], reason)
        if self._asked(self._store) is not None:
            self._store.rows.delete(self._key)

    def _open(self, reason: str, is_renamed: bool) -> str:
        system = self._system
        setting = "name" if is_renamed else "address"
        advice = f"The hub neither reads nor writes {system}. If the {setting} is wrong, put it back: nothing is lost."
        follow = (
            f"{system} has moved: use what answers there from now on, and compare all its records. The hub takes in "
            "its changes and writes to it, as the flows say."
        )
        if is_renamed:
            follow = f"Take {system} for a new system. Its rows are paired again, and the others are copied again."
        flow = (self._config.flows_of(system) or self._config.whole.flows_of(system))[0]
        return flow_conflicts.open_conflict(self._store, flow, "identity", f"{reason} {advice}", follow=follow)

    def _asked(self, store: State) -> Asked | None:
        row = store.rows.get(self._key)
        return None if row is None else msgspec.convert(row, Asked)

    def _store_of(self, asked: Asked) -> State:
        """This hub's own if the node does not hold the other bucket, as after a takeover.  It then asks by itself."""
        try:
            (store := State(self._store.node, asked.bucket)).rows.get(self._key)
        except BucketNotHeld:
            return self._store
        return store

    def _stands(self, asked: Asked) -> bool:
        store = self._store_of(asked)
        is_open = store.rows.get(state.OPEN_CONFLICTS + asked.conflict) is not None
        return is_open or bool(flow_conflicts.winner_of(store, asked.conflict))

    def _of_partitions(self) -> Iterator[Asked]:
        if (file := self._config.file) is None:
            return
        count = max(entity.partitions for entity in file.entities.values())
        for bucket in (file.hub.bucket, *(state.partition_bucket(file.hub.bucket, number) for number in range(count))):
            with suppress(BucketNotHeld):
                if (asked := self._asked(State(self._store.node, bucket))) is not None:
                    yield asked


def _digest(found: Identity) -> str:
    """Where ids prove little, a restart counts as another system too."""
    instance = "" if found.ids and found.are_ids_unique else found.instance
    return state.digest(sorted(found.ids.items()), found.address, found.history, instance)
