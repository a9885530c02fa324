"""The tables of a system that wait because of a migration.  All nodes read this one small row.

- A *held* table is neither read nor written, nor are its copies written.  Its events are dropped, and it is verified
  once the hold has ended.  `Tracker.screen` has one exception.
- Each loosened rule and each other type raises the *revision* of its table.  A copy is not written until it has
  followed that revision.  The revision is stored before the rows that came after the migration.
- A *lost key* is a foreign key or a cascade that the system has given up.  Another system may have it until its own
  migration; see `lost_keys.py`.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import Struct

from crdtsync.hub.kit import codec
from crdtsync.hub.spec import Flow
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.lifecycle import conditions
from crdtsync.hub.tasks.lifecycle.conditions import CONDITIONS, Reason

HOLDS = state.ROOT + "migrations/"  # + system: its `Holds`


class Hold(Struct, frozen=True):
    condition: str  # its name
    table: str
    advice: str  # what a person can do
    lost_fields: tuple[str, ...] = ()  # see `keyless_copies.py` and `early_counters.py`
    interrupted: Hold | None = None  # the hold that the table had when a question arose, which goes on after the answer

    @property
    def reason(self) -> Reason:
        return CONDITIONS.get(self.condition, conditions.MIGRATION).about(self.table)


class Question(Struct, frozen=True):
    """A `Doubt`, with the id of its conflict.  That is empty until the migration has ended."""

    table: str
    column: str
    name: str
    id: str
    is_proposed: bool = True  # False if its conflict proposes the name for another table or column


class Loss(Struct, frozen=True):
    """It is a drop or a conversion about which a copy would ask.  The first fields are those of its `Case`."""

    topic: str
    entity: str
    field: str
    table: str
    column: str
    conflict: str = ""  # the question about renames that covers it
    is_followed: bool | None = None  # the answer to that

    @property
    def subject(self) -> tuple[str, str, str]:
        return self.topic, self.entity, self.field


class LostKey(Struct, frozen=True):
    child: str  # an entity
    fields: tuple[str, ...]
    parent: str  # an entity
    former: str  # its `ON DELETE`
    present: str  # the same.  Empty if there is no foreign key now
    at: float  # when the hub noticed the change
    is_in_copy: bool  # the hub has created the table, so the change follows another system's


class Holds(Struct):
    """It is stored as a dict.  Its own dicts are by entity."""

    held: dict[str, Hold] = {}
    revisions: dict[str, int] = {}
    converted: dict[str, int] = {}  # the last revisions that have changed a type without widening it
    followed: dict[str, int] = {}  # the revisions of their models that this system's copies have followed
    questions: list[Question] = []  # also those that are answered, until their tables have no open one
    losses: list[Loss] = []  # those of the latest migration, and those that a question covers
    began_at: float = 0  # when the hub noticed the first change of the latest migration
    changed_at: float = 0  # and the last one
    lost_keys: list[LostKey] = []
    looks: int = 0  # how many have found a change
    mark: Any = None  # see `Identities`

    def apart_from_questions(self, entity: str) -> Hold | None:
        """Return the entity's hold, or the one that a question has interrupted."""
        hold = self.held.get(entity)
        is_for_question = hold and hold.condition in (conditions.RENAME.name, conditions.EMPTIED_COLUMN.name)
        return hold.interrupted if hold and is_for_question else hold


def load_holds(store: State, system: str) -> Holds:
    return msgspec.convert(store.rows.get(HOLDS + system, {}), Holds)


def store_holds(store: State, system: str, holds: Holds) -> None:
    store.rows.put(HOLDS + system, msgspec.to_builtins(holds))


class HoldReader:
    """Decodes a row only when it has changed.  Any thread may call."""

    def __init__(self, store: State) -> None:
        self._store = store
        self._last: dict[str, tuple[bytes | None, Holds]] = {}  # by system
        self._lost: dict[tuple[str, ...], tuple[list[bytes | None], list[LostKey]]] = {}  # by the systems asked for

    def lost_keys(self, systems: tuple[str, ...]) -> list[LostKey]:
        """Return those of many systems, whose rows it reads at once."""
        rows = self._store.rows.packed(HOLDS, systems)
        if (last := self._lost.get(systems)) is None or last[0] != rows:
            found = (msgspec.convert(codec.unpack(row), Holds) for row in rows if row)
            last = self._lost[systems] = rows, [key for each in found for key in each.lost_keys]
        return last[1]

    def of(self, system: str) -> Holds:
        (packed,) = self._store.rows.packed(HOLDS, [system])
        if (last := self._last.get(system)) is None or last[0] != packed:
            last = self._last[system] = packed, msgspec.convert(codec.unpack(packed) if packed else {}, Holds)
        return last[1]

    def reason_to_wait(self, flow: Flow) -> Reason | None:
        """The check of a flow that writes to a table."""
        own = self.of(flow.system)
        if hold := own.held.get(flow.entity):
            return hold.reason
        if not flow.table_like or flow.dry_run:
            return None
        model = self.of(flow.table_like)
        if hold := model.held.get(flow.entity):
            return hold.reason
        is_behind = model.revisions.get(flow.entity, 0) > own.followed.get(flow.entity, 0)
        return conditions.COPY_SCHEMA.about(flow.table_like) if is_behind else None
