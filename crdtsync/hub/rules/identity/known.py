"""What the hub stores about who a system is."""

from __future__ import annotations

from random import Random

import msgspec
from msgspec import Struct

from crdtsync.hub.kit.identities import Identity
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

KNOWN = state.IDENTITIES  # + system: a `Known`
RETURNED = state.ROOT + "returned/"  # + system, until the node that replaces its lost one has read its mark
NEIGHBOURS_MAX = 200


class Known(Struct, frozen=True):
    """It is stored as a dict."""

    # `Mark.hub`.  Each system has its own, so that two nodes that start together need not agree on one.
    hub: str
    ids: dict[str, str] = {}  # these four are those of `Identity`
    address: str = ""
    instance: str = ""
    history: str = ""
    counter: int = 0  # no mark of this hub has a higher one
    left: int = 0  # the counter of the last mark that the system has taken; 0 if it has none
    neighbours: list[str] = []  # the other hubs whose marks it has had
    busy: float = 0  # it has had changes after this time.  0 once it has failed

    @staticmethod
    def new(random: Random) -> Known:
        return Known(random.randbytes(8).hex())

    def counter_in(self, found: Identity) -> int:
        """Return the counter of this hub's mark in an identity, or 0."""
        return max((mark.counter for mark in found.marks if mark.hub == self.hub), default=0)

    def updated(self, found: Identity) -> Known:
        """With `found` as the system from now on."""
        counter = self.counter_in(found)
        return msgspec.structs.replace(
            self,
            ids=dict(found.ids),
            address=found.address,
            instance=found.instance,
            history=found.history or self.history,  # a former primary has none while it is a standby
            counter=max(self.counter, counter),
            left=counter,
            neighbours=sorted({mark.hub for mark in found.marks} - {self.hub})[:NEIGHBOURS_MAX],
        )


def load(store: State, system: str) -> Known | None:
    row = store.rows.get(KNOWN + system)
    return None if row is None else msgspec.convert(row, Known)


def load_others(store: State, system: str) -> dict[str, Known]:
    """By name."""
    return {name: msgspec.convert(row, Known) for name, row in store.rows.items(KNOWN) if name != system}


def save(store: State, system: str, known: Known) -> None:
    store.rows.put(KNOWN + system, msgspec.to_builtins(known))
