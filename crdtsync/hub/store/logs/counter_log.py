"""The counter log: the recent transactions that have moved a counter, and that another site may have made too.

A link has only the total of its system's changes, and the change log lacks what a branch has done between two merges.
So the node that reads a database appends a row for each page that has such transactions.  The node that merges compares
them, and removes the rows once every database has received their changes.  Other values than amounts are only digests.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Any

from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Time, Version, moved
from crdtsync.hub.store.state import State

ROOT = state.ROOT + "counter-log/"
PAGES = ROOT + "pages/"  # + system/id: a list of `Transaction`
UNFINISHED = ROOT + "unfinished/"  # + system: what is known of a transaction that goes on in the next page
COMPARED = ROOT + "compared"  # by system, the key of the last page about which questions have been asked
# + entity.field: a person's answer that equal results in this column are coincidences.  With `units`, only small ones.
ACCEPTED = ROOT + "accepted/"
RECEIPTS = ROOT + "receipts/"  # + entity/system: the system has updated the table together with a new row in another
NOTED = ROOT + "noted/"  # + entity.field: the `time` and `cause` of the latest equal results that raised no question

ABSENT, PRESENT = "absent", "present"  # the values in a step that deletes or inserts a row


class Manner(IntEnum):
    """Says how a transaction has moved a counter."""

    ACCOMPANIED = 0  # together with something that explains it, as in a sale
    ALONE = 1  # by an update that came with nothing else, so it may have set the counter
    REPLACED = 2  # by inserting the row again, which does set it
    RECREATED = 3  # likewise, but the hub had taken the row's deletion, so the move has no old value


class Step(Struct, array_like=True, gc=False):
    """Describes what one event has done to one field."""

    entity: str
    key: str
    field: str
    old: Any
    new: Any
    time: Time  # no later than that of its edit
    seen: Time  # of the last edit of the field that its database had received

    @property
    def amount(self) -> Any:
        """Return by how much it has moved a counter."""
        return moved(0, self.old, self.new)

    def is_concurrent_with(self, other: Step) -> bool:
        return self.seen < other.time and other.seen < self.time


class Move(Step, gc=False):
    """This step is a counter's.  Its values are numbers."""

    version: Version
    manner: Manner = Manner.ACCOMPANIED


class Transaction(Struct, array_like=True, gc=False):
    moves: list[Move]
    changes: list[Step]  # its other steps that can identify it.  Their values are digests


decode_page = codec.decoder(list[Transaction])


def page_keys(store: State, system: str, after: str = "") -> list[str]:
    """Return the keys of a system's pages, oldest first."""
    return list(store.bucket.keys(f"{PAGES}{system}/", after))
