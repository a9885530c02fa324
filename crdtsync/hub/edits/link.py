"""The sync state of one record in one system: what the system has, what it edited, and what the hub wrote to it.

A system that reports every change with an exact version, and marks the hub's own, needs only the last state.  Any
other keeps a `History`.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from crdtsync.hub import codec
from crdtsync.hub.edits.edit import (
    BLANK,
    EXISTS,
    IGNORED,
    INITIAL,
    NEVER,
    OLD,
    TIME,
    VALUE,
    Edit,
    after_deletion,
    counts,
    next_edit,
)
from crdtsync.hub.edits.snapshots import History, OwnWrite, Snapshot
from crdtsync.hub.state import ROW_BYTES_MAX

UNKNOWN: Any = object()
SHORT_ROW = 4  # version, ref, synced and correlation; see `mirror.py`


class Rules(NamedTuple):
    """How a flow's links are kept."""

    policies: Mapping[str, str]  # by field; see `edits.next_edit` and `edits.counts`
    history: bool


@dataclass(slots=True)
class Intent:
    """A write to a system.  With a history it is stored before it is sent, and repeated until it is answered."""

    id: str
    values: Snapshot  # with EXISTS if it creates or deletes the record
    times: dict[str, float]
    known: Snapshot  # what the system had
    since: float  # the system's version before the write
    failed: bool = False  # an attempt went unanswered
    restored: list[str] = field(default_factory=list)  # fields in which it writes the system's own last edit back
    found: dict[str, list[Any]] = field(default_factory=dict)  # see `OwnWrite.found`

    def to_row(self) -> list[Any]:
        row = [self.id, self.values, self.times, self.known, self.since, self.failed, self.restored]
        return [*row, self.found] if self.found else row

    def note_refusal(self, state: Snapshot) -> None:
        """A repeat was refused.  Note the values in `state` that may have replaced those of an earlier attempt."""
        for name in self.known.keys() & state.keys():
            if state[name] not in (self.known[name], self.values[name]):
                self.found[name] = [self.times[name], *self.found.get(name, [])[1:][-1:], state[name]]

    def obstacles(self, state: Snapshot, rules: Rules) -> Snapshot:
        """The values that made a repeat stale, if the record may hold the stored form of an earlier attempt."""
        found = {name: state[name] for name in self.known if state.get(name, self.values[name]) != self.values[name]}
        if not any(isinstance(value, str) for value in found.values()):
            return {}
        stock = ("ledger", IGNORED)  # an old level is never forced on a system
        return {n: value for n, value in found.items() if value != self.known[n] and rules.policies.get(n) not in stock}


@dataclass(slots=True)
class Link:
    version: float = -math.inf
    known: Snapshot = field(default_factory=dict)
    edits: dict[str, Edit] = field(default_factory=dict)
    ref: Any = None
    synced: float = 0  # when the hub last heard of the record from the system, or wrote it there
    correlation: str = ""  # of the event that brought the last edit
    versions: dict[str, float] = field(default_factory=dict)  # of the fields that the newest event did not send
    # field -> [value, its stored form, its time, the time of the last written value that the log has reached]
    written: dict[str, list[Any]] = field(default_factory=dict)
    pending: Snapshot = field(default_factory=dict)  # written, and the echo has not arrived
    refused: Snapshot = field(default_factory=dict)  # values in a dead letter, which are not sent again
    intent: Intent | None = None
    history: History | None = None
    unmerged: str = ""  # identifies edits that were left to another node to merge; see `Merged.inputs`
    traces: Sequence[str] = ()  # the trace contexts of those edits, while tracing is on

    # -- reading the system

    def observe(
        self, rules: Rules, snapshot: Snapshot, version: float, time: float, *,
        current: bool = False, baseline: bool = False, own: bool = False,
    ) -> list[str] | None:  # fmt: skip
        """Take a snapshot.  Returns the fields whose edits changed, or None if the snapshot adds nothing."""
        if rules.history:
            if not self._history().add(version, time, snapshot, current=current, baseline=baseline):
                return None
            return self._recompute(rules)
        self.history = None
        if version < self.version:
            late = {name: value for name, value in snapshot.items() if self._missed(name, version)}
            self.versions |= dict.fromkeys(late, version)
            return self._compare(rules, late, time, baseline, own) if late else None
        if not snapshot[EXISTS]:
            self.known = {name: value for name, value in self.known.items() if name == EXISTS}
            deletion = self.written.get(EXISTS)
            self.edits = after_deletion(
                self.edits, deletion[2] if own and deletion and deletion[0] is False else None, rules.policies
            )
        if self.versions or not self.known.keys() <= snapshot.keys():
            self.versions = {name: self.versions.get(name, self.version) for name in self.known if name not in snapshot}
        if version == self.version and not self.pending and snapshot.items() <= self.known.items():
            return None
        self.version = version
        return self._compare(rules, snapshot, time, baseline, own)

    def _missed(self, name: str, version: float) -> bool:
        """Whether a late event has the newest value of a field, because later events did not send the field."""
        if not self.known[EXISTS] or self.edits.get(EXISTS, [0, 0, None])[OLD] is False:
            return False  # the event may be from before a deletion
        return name != EXISTS and (name not in self.known or self.versions.get(name, math.inf) < version)

    def _compare(self, rules: Rules, snapshot: Snapshot, time: float, baseline: bool, own: bool) -> list[str]:
        known, edits, edited = self.known, self.edits, []
        revived = known.get(EXISTS) is False
        since = max(edits.get(EXISTS, [NEVER])[TIME], self._given(EXISTS)) if revived else NEVER
        for name, value in snapshot.items():
            old = known.get(name, UNKNOWN)
            if old == value:
                continue
            known[name] = value
            echo = bool(self.pending) and self.pending.pop(name, UNKNOWN) == value and baseline  # a scan marks nothing
            policy = rules.policies.get(name)
            if (own or echo) and (written := self.written.get(name)) and written[1] == value:
                written[3] = written[2]
            if own or echo or not counts(policy, value):
                continue
            at = time
            if old is UNKNOWN:
                old, at = None, time if revived else BLANK if value is None else INITIAL if baseline else time
            seen = max(since, self._given(name)) if self.written else since
            edits[name] = next_edit(policy, edits.get(name), old, value, at, seen)
            edited.append(name)
        if own:
            self.pending = {}
        return edited

    def _given(self, name: str) -> float:
        """An edit that comes before the hub's write in the log was made without seeing the written value."""
        time: float = self.written[name][3] if name in self.written else NEVER
        return time

    def _history(self) -> History:
        if self.history is None:
            self.history = History()
            if self.known:  # the flow has become two-way
                base = self.history.base
                base.version, base.edits = self.version, dict(self.edits)
                base.values = {name: [value] for name, value in self.known.items()}
        return self.history

    def _recompute(self, rules: Rules) -> list[str]:
        history, intent, unanswered = self._history(), self.intent, None
        if intent is not None:
            # While the first attempt is under way, changes of its fields wait for the response to explain them.
            opaque = [name for name in intent.values if not intent.failed or (name == EXISTS and intent.values[name])]
            unanswered = OwnWrite(intent.since, math.inf, intent.values, intent.times, opaque, intent.restored)
            unanswered.low = math.nextafter(intent.since, math.inf) if opaque else intent.since
        history.end_creations()
        history.prune(rules.policies, unanswered)
        summary = history.summary(rules.policies, unanswered)
        edited = [name for name in summary.edits.keys() | self.edits if summary.edits.get(name) != self.edits.get(name)]
        self.version, self.edits = summary.version, summary.edits
        self.known = {name: values[-1] for name, values in summary.values.items()}
        if intent is not None and EXISTS not in intent.values and not self.exists:
            # A repeat of the update would bring deleted data back.
            history.writes.append(OwnWrite(intent.since, self.version, intent.values, {}))
            self.intent = None
        return edited

    # -- writing to the system

    @property
    def exists(self) -> bool:
        return bool(self.pending.get(EXISTS, self.known.get(EXISTS)))

    def has(self, name: str, value: Any) -> bool:
        """Whether the system has this value, or its own form of it."""
        present = self.pending.get(name, self.known.get(name, UNKNOWN))
        written = self.written.get(name)
        if written and written[0] == value and present in (UNKNOWN, written[1]):
            return True
        return bool(present == value) or (present is UNKNOWN and value is None)

    def answered(
        self, rules: Rules, intent: Intent, state: Snapshot | None, version: float | None, time: float, *, applied: bool
    ) -> list[str]:
        """Record the outcome of a write.  `state` is the system's record after it, if the system returned that.

        Unless the write was `applied`, only the values that show in `state` are the hub's.  Returns the edited fields.
        """
        after = state or {}
        if not applied and intent.failed:
            intent.note_refusal(after)
        if not applied and intent.failed and version is not None and (obstacles := intent.obstacles(after, rules)):
            # Only a repeat that is applied shows whether these are edits.  If they are, they are written back then.
            intent.known |= obstacles
            self._history().add_response(version, time, after, None)
            return self._recompute(rules)
        stored = {name: after.get(name, value) for name, value in intent.values.items()}
        if not applied:
            stored = {name: value for name, value in intent.values.items() if after.get(name, UNKNOWN) == value}
        elif after.get(EXISTS) is False and intent.values.get(EXISTS) is not False:
            stored = {}  # the record was deleted meanwhile
        if EXISTS in stored:
            self.written = {}
        for name, value in stored.items():
            given = intent.times[name] if self.known.get(name, UNKNOWN) == value else self._given(name)
            self.written[name] = [intent.values[name], value, intent.times[name], given]
        self.intent, self.synced = None, time
        if rules.history:
            self._note_write(intent, stored, state, version, time)
            return self._recompute(rules)
        if self.version == intent.since:  # otherwise the echo, and an edit after it, may be here already
            self.pending |= stored
        return []

    def _note_write(
        self, intent: Intent, stored: Snapshot, state: Snapshot | None, version: float | None, time: float
    ) -> None:
        """Put a write and its response into the history."""
        history, high = self._history(), max(self.version, 0) if version is None else version
        ours = {**intent.values, **stored}  # even if it was refused: an earlier attempt may have been applied
        if intent.values.get(EXISTS) and state is not None and not state[EXISTS] and version is not None:
            # Whatever an attempt created is gone, so a record that appears after this version is not the hub's.
            history.writes.append(OwnWrite(intent.since, math.nextafter(high, -math.inf), ours, {}))
            history.add_response(high, time, state, {EXISTS: False})
            return
        if stored.get(EXISTS):
            history.writes.append(OwnWrite(intent.since, high, ours, {}, [EXISTS]))
            ours = {**(state or {}), **ours}  # with the defaults that the system has filled in
        times = {name: intent.times[name] for name in stored}
        history.writes.append(OwnWrite(intent.since, high, ours, times, [], intent.restored, intent.found))
        if state is not None and version is not None:
            earlier = {EXISTS: False} if intent.values.get(EXISTS) else {**intent.known, EXISTS: True}
            history.add_response(high, time, state, earlier if len(earlier) > 1 or high <= intent.since else None)
        elif state or stored:
            assumed = stored if stored.get(EXISTS) is False else {**self.known, EXISTS: True, **stored}
            history.add(high, time, state or assumed, current=True, baseline=False)

    def unanswered(self, rules: Rules) -> list[str]:
        """An attempt to send the intent has failed.  Returns the fields whose edits no longer wait for it."""
        if self.intent is None or self.intent.failed:
            return []
        self.intent.failed = True
        return self._recompute(rules)

    def sending(self, rules: Rules, intent: Intent) -> bool:
        """Note a write before it is sent, since its echo can come before its response.  Returns whether to store."""
        if rules.history:
            if intent.values.get(EXISTS):  # a repeat must not overwrite edits of what the first attempt created
                intent.known = {name: value for name, value in intent.values.items() if name != EXISTS}
            intent.restored = [name for name, value in intent.values.items() if self._restores(rules, name, value)]
            self.intent = intent
            return True
        new = intent.values.keys() - self.written.keys()
        self.written |= {name: [None, None, NEVER, NEVER] for name in new}
        if (exists := intent.values.get(EXISTS)) is not None:
            self.written[EXISTS] = [exists, exists, intent.times[EXISTS], self._given(EXISTS)]
        return exists is not None or bool(new)

    def _restores(self, rules: Rules, name: str, value: Any) -> bool:
        """Whether writing a value gives the system its own last edit back."""
        policy = rules.policies.get(name)
        if name not in self.edits or policy == "sum":
            return False
        if policy == "union":  # its edit lists changes, not the value
            return any(each.get(name) == value for moment in self._history().moments[-1:] for each in moment.seen)
        return bool(self.edits[name][VALUE] == value)

    @property
    def deleted_since_creation(self) -> bool:
        """Whether the system has deleted the record, and the hub has not set out to create it again."""
        created = self.written.get(EXISTS)
        deleted_at = self.edits.get(EXISTS, [NEVER])[TIME]
        return self.known.get(EXISTS) is False and not (created and created[0] and created[2] >= deleted_at)

    def assume(self, name: str, value: Any) -> None:
        """Take it that the system had this value before its first snapshot, so that the value is no edit."""
        self.known[name] = value
        if self.history is not None:
            self.history.base.values[name] = [value]

    def erased(self) -> Link:
        """A link without any values, which is enough to delete the record in the system."""
        return Link(self.version, {EXISTS: self.exists}, ref=self.ref if self.exists else None, synced=self.synced)

    # -- storage

    def pack(self, rules: Rules) -> bytes:
        row = [self.version, self.known, self.edits, self.ref, self.synced, self.correlation, self.versions]
        if self.written or self.pending or self.refused or self.intent or self.history or self.unmerged:
            intent = self.intent and self.intent.to_row()
            row += [self.written, self.pending, self.refused, intent, self.history and self.history.to_row()]
            row += [self.unmerged, self.traces] if self.traces else [self.unmerged]
        packed = codec.pack(row)
        if len(packed) > ROW_BYTES_MAX and self.history and self.history.moments:
            self.history.prune(rules.policies, None, keep=len(self.history.moments) // 2)
            return self.pack(rules)
        return packed

    @classmethod
    def unpack(cls, packed: bytes | None, mirrored: dict[str, Edit] | None = None) -> Link:
        """`mirrored` is the record's `Merged.mirrored`.  Without it, a link in the short form has no fields."""
        if packed is None:
            return cls()
        row = codec.unpack(packed)
        if len(row) == SHORT_ROW:
            edits = {name: list(edit) for name, edit in (mirrored or {}).items()}
            return cls(row[0], {EXISTS: True} | {name: edit[VALUE] for name, edit in edits.items()}, edits, *row[1:])
        if len(row) > 7:
            row[10], row[11] = row[10] and Intent(*row[10]), row[11] and History.from_row(row[11])
        return cls(*row)
