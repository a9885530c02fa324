"""The rows by which the office and its branches agree on a change of key.

Only the office moves a record, and only a branch moves its own link.

1. A site whose row has got a new key stores a `Request`.  Its record keeps the old key meanwhile.
2. The office renames the record, and leaves a `Notice` for each branch.  Under both keys, `Merged.stand_ins` replace
   the branch's links from then on.
3. The branch takes its notices in order.  One batch moves the link, advances its position, and stores a `Receipt`.
4. The position ends the stand-ins, and the receipt has the office merge the link with all that it has gained.

A new row can take a key before the office has freed it.  Its link then gets a *provisional key*, under which nothing is
merged, and a request for the real one.  The office answers once that key is free, and creates the record there.

Any hub stores a request, too, for a change of key that touches a held row.  It waits until that row is released.
"""

from __future__ import annotations

from msgspec import Struct

from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import NEVER, Time, Version
from crdtsync.hub.store.state import State

NOTICES = state.ROOT + "renames/notices/"  # + system/number
LAST_NOTICE = state.ROOT + "renames/last/"  # + system: the number of its latest notice
FOR_OFFICE = state.ROOT + "renames/office/"
POSITIONS = FOR_OFFICE + "positions/"  # + system: the number of the last notice that it has taken
RECEIPTS = FOR_OFFICE + "receipts/"  # + system/number
REQUESTS = FOR_OFFICE + "requests/"  # + digest of link and key


class KeyEdit(Struct, array_like=True, frozen=True):
    """Says who has given a record its key, and when."""

    system: str
    time: Time
    is_undated: bool = False  # it may be older than its time; see `recovery/undated_keys.py`

    def overrules(self, time: Time) -> bool:
        """Return whether it has certainly followed a change of this time."""
        return time < self.time and not self.is_undated


class Request(Struct, array_like=True, frozen=True):
    """A system has the row of the record `key` under `to`.  Only that system's node writes the request."""

    id: str
    link: str  # its prefix
    key: str
    to: str
    time: Time
    version: Version  # in which the row left the record's key
    correlation: str
    transaction: str
    unseen: KeyEdit | None = None  # the record's last rename, if the row had not got it


class Notice(Struct, array_like=True, frozen=True):
    """A record has moved.  `to` is `key` if a request has changed nothing, and empty if a parked record is gone."""

    key: str
    to: str
    time: Time = NEVER
    source: str = ""  # the prefix of the link whose system has changed the key
    answers: str = ""  # the id of a request
    free_since: Time = NEVER  # when the last record under `to` was deleted
    link: str = ""  # the prefix of the link that has to follow
    inherited: bytes | None = None  # that link, if it had no row of its own
    # After a long absence rows arrive in any order, so a notice waits for the previous one and for these versions.
    number: int = 0
    previous: int = 0
    versions: dict[str, int] = {}
    renamed_by: str = ""
    is_undated: bool = False

    @property
    def key_edit(self) -> KeyEdit:
        return KeyEdit(self.renamed_by, self.time, self.is_undated)


class Receipt(Struct, array_like=True, frozen=True):
    system: str
    number: int
    entity: str
    keys: list[str]


def request_key(link: str, key: str) -> str:
    return REQUESTS + state.digest(link, key)


def numbered(prefix: str, system: str, number: int) -> str:
    return f"{prefix}{system}/{number:016x}"


def position(store: State, system: str) -> int:
    return int(store.rows.get(POSITIONS + system, 0))
