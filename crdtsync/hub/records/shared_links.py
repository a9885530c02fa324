"""Stores the links of a bulk creation once for a page of records, and not in the row of each.

A creation in a two-way system is noted before it is sent, with its response, and with its echo.  All three say the same
of many records.  So a page of events that creates many records also gets a row of *shared links*.  That has the few
states which their links go through, and for each event one byte that says in which of them its record is.
The records that the page has also updated once, as an order that is paid at once, have a second such row.

A record's row names the page and the event in its correlation id, and one rule gives the shared row its meaning:

    A settled row that lacks a link has the one that its version and its correlation id select, if there is one.

A unit of work adds such a link as it reads the row, so the row has it from its next change on.  Only the compiled
routines put links into a shared row, and only while the hub is alone: a cluster's copies of rows do not include them.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import NamedTuple

from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.records.settled import MARK, Creation, Settled, SettledLink
from crdtsync.hub.store import state
from crdtsync.hub.store.links.edit import Time
from crdtsync.hub.store.state import Rows

SHARED = state.ROOT + "shared/"  # + entity/digest of a `Page`: its `SharedLink`s, by the name of the link
FORMAT = 3  # of the hub's state, from its first such row on
RECORDS_MIN = 20  # for fewer, the shared row costs more than it saves
STATES_MAX = 60  # of one link.  A record whose link would need another gets it in its own row
CORRELATION = re.compile(r"(.*)-([0-9]{1,5})", re.DOTALL)  # the id of a page, and the number of an event

# The choices of a record.  A higher one stands for a state.
NOT_SHARED, NO_LINK, FIRST_STATE = range(3)


class Page(NamedTuple):
    version: int  # of the records that it has created
    id: str


class LinkState(NamedTuple):
    """All that a link has if the system has stored the record unchanged."""

    creation: Creation
    version: bytes  # packed.  The echoes of one transaction all count as its first
    synced: Time


class SharedLink(Struct, array_like=True):
    choices: bytearray  # by the number of the event
    states: list[LinkState] = []

    def state_of(self, number: int) -> LinkState | None:
        choice = self.choices[number] if number < len(self.choices) else NOT_SHARED
        return self.states[choice - FIRST_STATE] if choice >= FIRST_STATE else None

    def choice_for(self, creation: int, version: bytes, synced: Time) -> int:
        """It adds the state if that is new.  NOT_SHARED if there is no room."""
        wanted = LinkState(Creation(creation), version, synced)
        if wanted not in self.states:
            if len(self.states) >= STATES_MAX:
                return NOT_SHARED
            self.states.append(wanted)
        return FIRST_STATE + self.states.index(wanted)


_decode = codec.decoder(dict[str, SharedLink])


class SharedLinks:
    """Holds the shared links of one entity, as far as a unit of work or a tool has read them."""

    def __init__(self, rows: Rows, entity: str) -> None:
        self._rows, self._prefix = rows, f"{SHARED}{entity}/"
        self._pages: dict[Page, dict[str, SharedLink]] = {}
        self._changed: dict[Page, None] = {}

    def of(self, version: int, page_id: str) -> dict[str, SharedLink]:
        page = Page(version, page_id)
        if page not in self._pages:
            self._pages[page] = self._rows.load(self._key(page), _decode) or {}
        return self._pages[page]

    def _key(self, page: Page) -> str:
        return self._prefix + state.digest(*page)

    def begin(self, page: Page, created: bytearray, links: Collection[str]) -> bool:
        """Let the records of a page share these links, if that is worth it.  `created` has their first choices."""
        if not links or created.count(NO_LINK) < RECORDS_MIN or page in self._changed:
            return False
        self._pages[page] = {name: SharedLink(created.copy()) for name in sorted(links)}
        self.note_changed(*page)
        return True

    def note_changed(self, version: int, page_id: str) -> None:
        self._changed[Page(version, page_id)] = None

    def changed_rows(self) -> dict[str, dict[str, SharedLink]]:
        return {self._key(page): self._pages[page] for page in self._changed}

    def add_to(self, settled: Settled) -> bool:
        """Give a record the links that it shares.  Returns whether there are any."""
        if (event := CORRELATION.fullmatch(settled.correlation)) is None:
            return False
        present = {link.name for link in settled.links}
        for name, shared in self.of(settled.version, event[1]).items():
            if name not in present and (found := shared.state_of(int(event[2]))):
                version = codec.unpack(found.version)
                settled.links.append(SettledLink(name, version, found.synced, creation=found.creation))
        return len(settled.links) > len(present)

    def completed(self, row: bytes | None) -> bytes | None:
        """A record's row with the links that it shares."""
        if row is None or not row.startswith(MARK):
            return row
        settled = Settled.unpack(row)
        return settled.pack() if self.add_to(settled) else row
