"""Makes the updates of a two-way database safe beside the application's own.

A counter is delivered as an increment, which is right whatever the application has added meanwhile.

Any other column is written with the value that it replaces.  If the database has another, it leaves the column alone.
That column waits, without holding up any other, until the log brings the edit and so makes the record due.  If the
log has no such edit, as when that was refused as invalid, the column is overwritten after all.  A stock
column whose changes count as differences goes on waiting, since nothing else has the units that it has gained or lost.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crdtsync.hub.config.routes import Route
from crdtsync.hub.connector import Result, Write
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.edits.differences import booked_fields
from crdtsync.hub.store.links.edit import EXISTS, IGNORED, UNKNOWN, Snapshot, Version, moved
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.state import State
from crdtsync.hub.tasks.steps import Steps

REMEMBERED_MAX = 100_000  # records.  Verification finds one that is forgotten, unless the log brings its edit
RELEASED_AT_ONCE = 1000


class _UnreadEdit(NamedTuple):
    since: Version  # of the link from which the update was planned
    found_at: float
    fields: set[str]


class Updates:
    """Guards the updates of one flow.  Only the task that writes the flow uses it."""

    def __init__(self, store: State, route: Route, has_read_until: Callable[[float], bool]) -> None:
        self._store, self._route, self._has_read_until = store, route, has_read_until
        reader, policies = route.reading.flow, route.rules.policies
        has_plain_columns = not (reader.transform or route.mapper.transforms_out)
        self._is_used = route.exact and has_plain_columns
        self._counters = [name for name, policy in policies.items() if policy == "sum"]
        self._never_overwritten = booked_fields(route)
        # The fields whose changes are no edits, and those whose values the database has failed to recognise.
        self._unguarded = {name for name, policy in policies.items() if policy == IGNORED}
        self._columns: dict[str, str] = {}  # by field
        self._unread: dict[str, _UnreadEdit] = {}  # by key
        self._unexplained: dict[str, Version] = {}  # by key, `since` of the edits that the log has not brought

    def guard(self, items: list[Item]) -> list[Item]:
        """Give the updates their increments and expected values.  Returns the items that need not wait for the log."""
        if not self._is_used:
            return items
        if self._unread:
            items = [item for item in items if not self._awaits_edit(item)]
        for item in items:
            if (intent := item.intent) is not None and EXISTS not in intent.values and not item.error:
                write = item.write
                write.expected = write.known
                if self._counters or self._unguarded:
                    self._set_increments(write, intent)
                if self._unexplained and self._unexplained.pop(write.key, None) == intent.since:
                    kept = {self._column_of(name) for name in self._never_overwritten & intent.known.keys()}
                    write.expected = {column: had for column, had in write.known.items() if column in kept} or None
        return items

    def _awaits_edit(self, item: Item) -> bool:
        unread, intent = self._unread.get(item.write.key), item.intent
        if unread is None or intent is None:
            return False
        return unread.since == intent.since and unread.fields.issuperset(intent.values)

    def _set_increments(self, write: Write, intent: Intent) -> None:
        """Also take the columns out of the expected values that are not compared."""
        expected, increments = dict(write.known), {}
        for name, had in intent.known.items():
            if name in self._counters and intent.adds_to(self._route.rules, name):
                column = self._column_of(name)
                if not isinstance(expected[column], dict):  # otherwise the counter is a part of a JSON column
                    increments[column] = moved(0, had, intent.values[name])
                    del expected[column]
            elif name in self._unguarded:
                expected.pop(self._column_of(name), None)
        write.expected, write.increments = expected or None, increments or None

    def _column_of(self, name: str) -> str:
        if name not in self._columns:
            self._columns[name] = next(iter(self._route.mapper.shape({name: None})))
        return self._columns[name]

    def fields_in(self, intent: Intent, columns: Sequence[str]) -> set[str]:
        """Return the fields of a write that go to these columns."""
        names = intent.values.keys() - {EXISTS} if columns else ()
        return {name for name in names if self._column_of(name) in columns}

    def applied_part(
        self, item: Item, intent: Intent, result: Result, after: Snapshot | None, now: float
    ) -> tuple[Intent, Snapshot | None]:
        """Note the columns that an update has left alone.  Returns its intent and the row `after` it without them."""
        left = self.fields_in(intent, result.left_alone)
        unchanged = {name for name in left if after and after.get(name, UNKNOWN) == intent.known.get(name)}
        self._unguarded |= unchanged
        if left != unchanged and len(self._unread) < REMEMBERED_MAX:
            self._unread[item.write.key] = _UnreadEdit(intent.since, now, left - unchanged)
        applied = replace(intent, values={name: value for name, value in intent.values.items() if name not in left})
        return applied, after and {name: value for name, value in after.items() if name not in left}

    def release_unexplained(self) -> Steps[bool]:
        """Have the records delivered again whose edits the log should have brought by now.  It is a flow's chore."""
        flow, prefix = self._route.flow, self._route.link_prefix
        passed = [key for key, each in self._unread.items() if self._has_read_until(each.found_at)]
        for keys in chunks(passed, RELEASED_AT_ONCE):
            work, edits = Work(self._store), {key: self._unread.pop(key) for key in keys}
            since = {key: each.since for key, each in edits.items() if each.fields - self._never_overwritten}
            versions = {record.key: work.link(record, prefix).version for record in work.records(flow.entity, keys)}
            if unexplained := dict(since.items() & versions.items()):
                earlier = self._unexplained if len(self._unexplained) < REMEMBERED_MAX else {}
                self._unexplained = earlier | unexplained
                queues.put(self._store, queues.outbox(flow.name), {"keys": list(unexplained)}, len(unexplained))
            yield 0
        return False
