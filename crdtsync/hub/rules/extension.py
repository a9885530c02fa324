"""The points at which a feature extends the hub's core.  `commerce/` uses them, and the core does not import it.

Every `HubConfig` has an `Extension`, and each stage asks it for what a flow needs beyond the plain behaviour.
`config/extension.py` has the points for reading the file, which the stages build on.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any, Protocol, cast

from crdtsync.hub.config.extension import FileExtension, Shorthand, Traits
from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Connector, Event, Result, Write
from crdtsync.hub.mapping.pages import Arrival, Finding, Reading
from crdtsync.hub.records.record import Record
from crdtsync.hub.records.work import Work
from crdtsync.hub.rules.ids.pairs import Pairs
from crdtsync.hub.spec import HubConfig
from crdtsync.hub.store.links.edit import Snapshot
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.state import State

__all__ = [
    "BulkReader", "Extension", "LevelPlanner", "Levels", "PageReader", "Reader", "RecordFollower", "RowMatcher",
    "Shortcut", "Shorthand", "Traits", "extension_of",
]  # fmt: skip

Levels = dict[str, int | None]  # by field, the level to write in place of the record's, or None for no write


class Reader(Protocol):
    """Finds the edits in the readings of one flow."""

    def take(self, work: Work, reading: Reading) -> Finding: ...


class Shortcut(Protocol):
    """Takes the usual readings of one flow, until the unit of work is flushed."""

    def take(self, reading: Reading) -> Finding | None:
        """None leaves the reading to the flow's reader."""


class BulkReader(ABC):
    """A `Reader` whose readings have no keys, so that it has to load their records itself."""

    @abstractmethod
    def begin(self, work: Work, readings: Sequence[Reading]) -> Shortcut | None:
        """Read the store once for these readings of its flow."""


class PageReader(Protocol):
    """Sees each page of one system's events after the flows' readers have, under the pipeline's lock."""

    flows: set[str]  # those that it maps itself

    def page_size(self, events: Sequence[Event], usual: int) -> int: ...

    def finish(self, work: Work, arrivals: Sequence[Arrival], findings: list[Finding]) -> list[Finding]:
        """Returns all findings, in the order of the arrivals."""


class RecordFollower(Protocol):
    """Sees each unit of work between its merge and its commit."""

    entities: set[str]  # whose records it reads, so that they are never settled

    def note(self, work: Work) -> None: ...


class RowMatcher(Protocol):
    """Recognises the rows of one table with local ids as records that came from elsewhere."""

    def meet(
        self, events: Sequence[Event], locked: Callable[[], AbstractContextManager[None]], *, is_log: bool
    ) -> None:
        """Pair the rows of events that do not have the hub's keys yet.  `locked` is a transaction that may do so."""

    def find_rows(self, writes: Sequence[Write]) -> tuple[dict[str, int], dict[str, Result]]:
        """For the new records that are not to be inserted: by key, the ids of their rows, and the results of others."""

    def substitutes(self, keys: set[str]) -> dict[str, int]:
        """The ids to which references point in place of records that can get no row."""


class LevelPlanner(Protocol):
    """Decides which levels a two-way flow writes, where those differ from the record's."""

    def plan(self, work: Work, record: Record, link: Link) -> Levels: ...

    def confirm(
        self, work: Work, record: Record, link: Link, intent: Intent, result: Result, after: Snapshot | None
    ) -> None: ...


@dataclass(frozen=True)
class Extension(FileExtension):
    # -- from an event to a record
    reader: Callable[[HubConfig, Route, Sequence[Route]], Reader | None]  # None: the flow reads records
    page_reader: Callable[[HubConfig, Sequence[Route], Mapping[str, Reader]], PageReader]  # for a system's routes
    record_follower: Callable[[HubConfig, Mapping[str, Route]], RecordFollower]
    follow_rename: Callable[[Work, Route, Record, Record], None]  # a link has moved from one record to the other
    # Returns a test for the rows under `state.DOCUMENTS` that may be deleted, if what is from before a time is old.
    old_documents: Callable[[State, Mapping[str, Route], float], Callable[[Any], bool]]
    # -- from a record to a write.  `FlowParts` in `stages/outbound/delivery.py` has the rest
    level_planner: Callable[[Route], LevelPlanner]
    # The references of the rows that a shop deletes together with those of these records, by their route.
    doomed_parts: Callable[
        [HubConfig, Mapping[str, Route], Work, Route, list[Record]], Iterable[tuple[Route, list[Any]]]
    ]
    document_parts: Callable[[HubConfig, State, str], set[str]]  # the entities that are written with one's records
    equip: Callable[[HubConfig, State, Connector], None]  # gives a new connector what it needs of the hub
    # -- local ids
    paired_entities: Callable[[HubConfig], set[str]]  # whose tables need pairs even if they are only read
    row_matchers: Callable[[HubConfig, State], dict[str, Callable[[Pairs], RowMatcher]]]  # by entity


def extension_of(owner: HubConfig | Route) -> Extension:
    """Return the extension with its full type, which `HubConfig` and `Route` cannot name since it builds on them."""
    return cast(Extension, owner.extension)
