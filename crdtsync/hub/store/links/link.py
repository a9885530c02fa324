"""The sync state of one record in one system: what the system has, what it edited, and what the hub wrote to it.

A system with an exact log reports every change in order, and marks the hub's own.  Its link needs only the last state,
and an edit is a difference from that.  The link of any other system keeps a `History` of snapshots.

The answer to an update has a version, which is its place in such a log.  An event with a lower version has not seen the
update, and the first marked one from there on is its echo, whatever their values are.
"""

from __future__ import annotations

import math
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple, replace

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.store.links.edit import (
    ACCUMULATING,
    AS_IT_IS,
    EXISTS,
    INITIAL,
    NEVER,
    REMOVED,
    UNKNOWN,
    Edit,
    Rules,
    Snapshot,
    Time,
    Version,
    after_deletion,
    counts,
    fields_of,
    first_time,
    moved,
    next_edit,
    time_of,
    without_reinsertions,
)
from crdtsync.hub.store.links.intent import Intent, StampedWrite
from crdtsync.hub.store.links.marks import Basis, Mark, packed_edits, unpack_edits
from crdtsync.hub.store.links.snapshots import History, OwnWrite, Summary
from crdtsync.hub.store.state import FORMAT, ROW_BYTES_MAX

TRY_AGAIN = None  # replaces a counter's total in `Link.refused`: the refusal stays reported, but any total is sent
OPTIONAL_FIELDS = 11  # the last ones of a `Link`, which its row has only if they are used


class Written(Struct, array_like=True, gc=False):
    """The hub's last write of one field.  Before the first is answered, it only marks the field as the hub's."""

    value: Any = None
    stored: Any = None  # the system's form of the value, such as "25.00" for "25.0"
    time: Time = NEVER  # of the edit that the value comes from
    seen: Time = NEVER  # the same for the last written value that the system's log has reached


class Link(Struct, array_like=True):
    """It is stored as a list of these fields, so only append."""

    # RULE: the version never falls, and an event below it changes only the fields in `versions`.
    # A row that changes its key takes its link along, so the version under one key may fall.
    version: Version = -math.inf
    # RULE: these are the values that the system had in `version`, whoever wrote them.  After a deletion it has only
    # EXISTS, and the totals that outlast the row.
    known: Snapshot = {}
    # RULE: a write of the hub is here only with a mark, and a counter's edit is the total of the system's own changes.
    # An edit stays when the hub overwrites its value, so the record can always be merged again.
    edits: dict[str, Edit] = {}
    ref: Any = None
    synced: Time = 0  # when the hub last heard of the record from the system, or wrote it there
    correlation: str = ""  # of the event that brought the last edit
    # RULE: none is above `version`.  These fields were not in the newest event, or in any since a gap.
    versions: dict[str, Version] = {}
    # RULE: with an exact log, a field is here before its first write is sent, so that the echo is no trigger's edit.
    written: dict[str, Written] = {}
    # RULE: `known | pending` is what the system has, but for unread edits.  These values are answered, and not echoed.
    # A counter has `known` plus such increments, so the record's total less this is what the system has yet to get.
    pending: Snapshot = {}
    refused: Snapshot = {}  # values in a dead letter, which are not sent again
    # RULE: only a system without an exact log has these two.  Its `known` and `edits` then follow from them.
    intent: Intent | None = None
    history: History | None = None
    # RULE: no write undoes an edit while this differs from `Merged.inputs`.  It names edits that another node merges.
    unmerged: str = ""
    traces: list[str] = []  # the trace contexts of those edits, while tracing is on
    outside: Version = None  # in which the row did not match the flow's filter, unless it has matched since
    doubted: dict[str, Time] = {}  # has only EXISTS, with the time since which the link `is_absent`
    forgotten: dict[str, Time] = {}  # of earlier releases, and empty once unpacked
    stamped_write: StampedWrite | None = None
    only_copied: dict[str, Time] = {}  # likewise
    # RULE: an entry counts only while its field is `pending`.  It is the update's place in the log.
    pending_versions: dict[str, Version] = {}
    skipped: Snapshot = {}  # the counters as of the row's last event, if that was quarantined or filtered
    # RULE: a mark is about the field's edit with its time, which a later one may have replaced.
    marks: dict[str, Mark] = {}
    reverted: Snapshot = {}  # what the row has in place of the `known` counters, while a person decides about a restore
    reverted_digests: dict[str, str] = {}  # the same for its other fields, whose values may be personal or large
    # RULE: these fields still have the `known` values that an update has shown after a gap.  It may have taken back a
    # delivery which the hub has forgotten, and which would have been made before this time.
    restated: dict[str, Time] = {}

    # -- what the system has

    @property
    def exists(self) -> bool:
        return bool(self.pending.get(EXISTS, self.known.get(EXISTS)))

    @property
    def may_exist(self) -> bool:
        """Also until the system's events have shown what became of the hub's creation or deletion of the record."""
        written = self.written.get(EXISTS)
        is_unechoed = self.history is None and written is not None and written.seen != written.time
        is_unanswered = self.intent is not None and self.intent.creates
        return self.exists or bool(self.known.get(EXISTS)) or is_unechoed or is_unanswered

    @property
    def has_lost_row(self) -> bool:
        """Whether the system's events have shown the row's deletion, and the hub has not created it since."""
        return self.known.get(EXISTS) is False and not self.may_exist

    @property
    def created_at(self) -> Time:
        """The time of the last creation or deletion of the record that the system has made or was given."""
        return max(time_of(self.edits.get(EXISTS)), self.written.get(EXISTS, Written()).time)

    @property
    def has_unanswered_creation(self) -> bool:
        """Whether a system with an exact log has neither confirmed nor refused the hub's creation of the record."""
        written = self.written.get(EXISTS)
        return self.may_exist and not (self.exists or self.refused) and written is not None and bool(written.value)

    @property
    def deleted_since_creation(self) -> bool:
        """Whether the system has deleted the record, and the hub has not set out to create it again."""
        written = self.written.get(EXISTS)
        created_again = written is not None and written.value and written.time >= time_of(self.edits.get(EXISTS))
        return self.known.get(EXISTS) is False and not created_again

    @property
    def was_deleted_by_hub(self) -> bool:
        """Whether the hub has set out to delete the record there, and not to create it since."""
        written = self.written.get(EXISTS)
        return written is not None and written.value is False

    @property
    def is_removed(self) -> bool:
        """Whether the hub has set out to delete the row only because the system may not have the record."""
        return self.was_deleted_by_hub and self.written[EXISTS].time == REMOVED

    @property
    def is_returning(self) -> bool:
        """Whether the hub has set out to put a removed row back, and neither an answer nor an echo has confirmed it."""
        written = self.written.get(EXISTS, Written())
        return written.value is True and written.seen == REMOVED and not self.exists

    @property
    def has_refused_creation(self) -> bool:
        """Whether a system with an exact log has refused the record, so that any row under its key is another one."""
        return self.refused.get(EXISTS) is True and self.history is None and not self.exists

    def present(self, name: str) -> Any:
        """Return the value that the system has unless it has made an unread edit, or UNKNOWN."""
        return self.pending.get(name, self.known.get(name, UNKNOWN))

    def is_written_after(self, name: str, version: Version) -> bool:
        """Return whether the log has a pending update of the field after this version."""
        return name in self.pending and version < self.pending_versions.get(name, -math.inf)

    def has(self, name: str, value: Any) -> bool:
        """Whether the system has this value, or its own form of it."""
        present = self.present(name)
        written = self.written.get(name)
        if (
            written is not None
            and equal(written.value, value)
            and (present is UNKNOWN or equal(present, written.stored))
        ):
            return True
        return equal(present, value) or (present is UNKNOWN and value is None)

    def has_never_seen(self, name: str) -> bool:
        """Whether the system has the record, and the hub has neither read nor written this field of it."""
        return self.exists and not (name in self.known or name in self.pending or name in self.written)

    @property
    def is_absent(self) -> bool:
        """Whether a verification has missed the row and asked a person, and the system has not shown it since."""
        return EXISTS in self.doubted

    def basis(self, name: str, time: Time) -> Basis:
        """Return what the field's edit of that time rests on."""
        mark = self.marks.get(name)
        return mark.basis if mark is not None and mark.time == time else Basis.REPORTED

    def last_certain(self, name: str) -> Time:
        """Return the time of the latest edit of a field that the system has certainly made or got."""
        edit = self.edits.get(name)
        is_found = edit is not None and self.basis(name, edit.time) is Basis.FOUND
        return max(self._seen(name), edit.after if edit and is_found else time_of(edit))

    def _seen(self, name: str) -> Time:
        """An edit that comes before the hub's write in the log was made without seeing the written value."""
        return self.written[name].seen if name in self.written else NEVER

    # -- reading the system

    def observe(
        self,
        rules: Rules,
        snapshot: Snapshot,
        version: Version,
        time: Time,
        *,
        current: bool = False,
        baseline: bool = False,
        own: bool = False,
    ) -> list[str] | None:
        """Take a snapshot.  Returns the fields whose edits changed, or None if the snapshot adds nothing.

        `current`: it was just read from the system.  `baseline`: a backfill found it.  `own`: the hub wrote it.
        """
        if self.doubted and version >= self.version:
            self.doubted.pop(EXISTS, None)
        if rules.history:
            is_new = self._history().add(version, time, snapshot, current=current, baseline=baseline)
            return self._recompute(rules) if is_new else None
        self.history = None
        if version < self.version:
            late = {name: value for name, value in snapshot.items() if self._missed(name, version)}
            self.versions |= dict.fromkeys(late, version)
            return self._compare(rules, late, version, time, baseline, own) if late else None
        is_known_deletion = version == self.version and self.known == {EXISTS: False}  # an echo is observed twice
        if not (snapshot[EXISTS] or is_known_deletion):
            self._forget_fields(rules, version, own)
        if self.versions or not self.known.keys() <= snapshot.keys():
            self.versions = {name: self.versions.get(name, self.version) for name in self.known if name not in snapshot}
        if version == self.version and not self.pending and snapshot.items() <= self.known.items():
            return None
        self.version = version
        return self._compare(rules, snapshot, version, time, baseline, own)

    def _missed(self, name: str, version: Version) -> bool:
        """Whether a late event has the newest value of a field, because later events did not send the field."""
        existence = self.edits.get(EXISTS)
        if not self.known.get(EXISTS) or (existence is not None and existence.old is False):
            return False  # the event may be from before a deletion
        return name != EXISTS and (name not in self.known or self.versions.get(name, math.inf) < version)

    def _forget_fields(self, rules: Rules, version: Version, own: bool) -> None:
        """The record was deleted in the system."""
        for name in () if own else self.known.keys() & self.pending_versions.keys():
            self._note_foreign_change(rules, name, self.known[name], None, version)
        self.known = {name: value for name, value in self.known.items() if name == EXISTS}
        self.reverted, self.reverted_digests, self.restated = {}, {}, {}
        written = self.written.get(EXISTS)
        deleted_by_hub_at = written.time if own and written is not None and written.value is False else None
        self.edits = after_deletion(self.edits, deleted_by_hub_at, rules.policies)

    def _compare(
        self, rules: Rules, snapshot: Snapshot, version: Version, time: Time, baseline: bool, own: bool
    ) -> list[str]:
        """Take over the values that differ from the known ones.  Returns the fields in which that is an edit."""
        edited = []
        revived = self.known.get(EXISTS) is False
        deleted_at = max(time_of(self.edits.get(EXISTS)), self._seen(EXISTS)) if revived else NEVER
        for name, value in snapshot.items():
            old = self.known.get(name, UNKNOWN)
            if old is value or equal(old, value):
                continue
            self.known[name] = value
            if self.reverted_digests:
                self.reverted_digests.pop(name, None)
            if self.restated:
                self.restated.pop(name, None)
            if own and self.is_written_after(name, version):  # it is the echo of an earlier write
                continue
            if own or (baseline and self._is_scanned_write(name, old, value)):
                self._end_pending(name, is_echoed=own)
                self._note_echo(name, value)
                continue
            self._note_foreign_change(rules, name, None if old is UNKNOWN else old, value, version)
            if counts(policy := rules.policies.get(name), value):
                is_first = old is UNKNOWN and not revived
                edited_at = first_time(value, self._after_return(time), baseline=baseline) if is_first else time
                seen = max(deleted_at, self._seen(name))
                old = None if old is UNKNOWN else old
                self.edits[name] = next_edit(
                    policy, self.edits.get(name), old, value, edited_at, seen, at_branch=rules.at_branch
                )
                edited.append(name)
                if is_first and self.marks:
                    self.marks.pop(name, None)
        for name in list(self.pending) if own else ():
            if not self.is_written_after(name, version):
                self._end_pending(name, is_echoed=name in snapshot)
        return edited

    def _end_pending(self, name: str, *, is_echoed: bool) -> None:
        self.pending.pop(name, None)
        if self.pending_versions.pop(name, None) is not None and is_echoed and name in self.written:
            self.written[name].seen = self.written[name].time

    def _note_foreign_change(self, rules: Rules, name: str, old: Any, new: Any, version: Version) -> None:
        """Correct what the hub expects of a field that the application has changed."""
        is_counter = rules.policies.get(name) == "sum"
        if is_counter and name in self.written:
            self.deny_rounding(name)
        if is_counter and name in self.refused:  # this change may have caused the refusal, so any total is tried again
            self.refused[name] = TRY_AGAIN
        if not self.is_written_after(name, version):
            self._end_pending(name, is_echoed=False)
        elif is_counter:
            self.pending[name] = moved(self.pending[name], old, new)
        elif equal(self.pending[name], new):
            self._expect_no_echo(name)

    def _expect_no_echo(self, name: str) -> None:
        """The system had an update's value before it.  The update may thus have changed nothing, and not be logged."""
        self._end_pending(name, is_echoed=False)
        if name in self.written:
            self.written[name].time = self.written[name].seen

    def _is_scanned_write(self, name: str, old: Any, value: Any) -> bool:
        """Return whether a scan, which has no marks, shows a write of the hub that no echo has shown.

        Such a write is no longer pending if the file left the column out at the time that the echo was read.
        """
        if equal(self.pending.get(name, UNKNOWN), value):
            return True
        written = self.written.get(name)
        if name == EXISTS or old is UNKNOWN or written is None or written.stored != value:
            return False
        return written.time > max(written.seen, time_of(self.edits.get(name)))

    def _after_return(self, time: Time) -> Time:
        """An event after the record's second creation is not dated before that, or the deletion would undo it."""
        existence = self.edits.get(EXISTS)
        return max(time, existence.time) if existence is not None and existence.old is False else time

    def note_event(self, received: Time, version: Version = -math.inf, ref: Any = None) -> None:
        """Note that the system has reported the record.  An event that is not late gives it the system's reference."""
        self.synced = received
        if ref is not None and version >= self.version:
            self.ref = ref

    def advance_to(self, version: Version) -> None:
        """Note that the system's log has reached a version without a change of any field."""
        self.version = max(self.version, version)

    def note_filter(self, version: Version, *, matches: bool) -> None:
        """Note whether the row has matched the flow's filter in a version."""
        self.outside = None if matches else version

    @contextmanager
    def still_awaiting(self, certain: Container[str]) -> Iterator[None]:
        """Keep the fields pending that are not in the `certain` part of an echo, so that they are not written again."""
        values = {name: value for name, value in self.pending.items() if name not in certain}
        versions = {name: version for name, version in self.pending_versions.items() if name in values}
        yield
        self.pending |= values
        self.pending_versions |= versions

    def take_echo(self, name: str, value: Any) -> None:
        """The system has a value from the hub, although no echo has said so."""
        if self.restated and self.known.get(name, UNKNOWN) != value:
            self.restated.pop(name, None)
        self.known[name] = value
        if equal(self.pending.get(name, UNKNOWN), value):
            self._end_pending(name, is_echoed=True)
        self._note_echo(name, value)

    def take_removal(self, version: Version) -> None:
        """The row is gone, and its record lives on.  So the system's edits stay, with its share of each counter."""
        self.rewind(AS_IT_IS, {EXISTS: False})
        self.version, self.written = version, {EXISTS: Written(False, False, REMOVED, REMOVED)}

    def _note_echo(self, name: str, value: Any) -> None:
        written = self.written.get(name)
        if written is not None and equal(written.stored, value):
            written.seen = written.time

    def _history(self) -> History:
        if self.history is None:
            self.history = History()
            if self.known or self.edits:  # the flow has become two-way, or the edits are from another key
                base = self.history.base
                base.version, base.edits = self.version, dict(self.edits)
                base.values = {name: [value] for name, value in self.known.items()}
        return self.history

    def _recompute(self, rules: Rules) -> list[str]:
        """Derive the known values and the edits from the history.  Returns the fields whose edits changed."""
        history, intent = self._history(), self.intent
        unanswered = None if intent is None else OwnWrite.unanswered(intent)
        history.end_creations()
        history.prune(rules.policies, unanswered)
        summary = history.summary(rules.policies, unanswered)
        edited = [name for name in summary.edits.keys() | self.edits if summary.edits.get(name) != self.edits.get(name)]
        self.version, self.edits = summary.version, summary.edits
        self.known = summary.likeliest()
        if intent is not None and EXISTS not in intent.values and not self.exists:
            # A repeat of the update would bring deleted data back.
            history.writes.append(OwnWrite(intent.since, self.version, intent.values, {}, until=intent.until))
            self.intent = None
        return edited

    def rewind(self, rules: Rules, snapshot: Snapshot) -> None:
        """Take what the system has, or nothing if it lacks the record, as no edit.  Its earlier edits stay."""
        for name in self.pending.keys() & self.written.keys():
            if rules.policies.get(name) == "sum":  # without an echo, the answer's total is not known to be a rounding
                self.written[name].stored = self.written[name].value
        # If the record returns, only the change of a sum or a union counts.
        totals = {name: value for name, value in self.known.items() if rules.policies.get(name) in ACCUMULATING}
        self.known, self.pending, self.versions, self.intent = totals | snapshot, {}, {}, None
        self.doubted.pop(EXISTS, None)
        self.stamped_write, self.pending_versions, self.skipped, self.reverted = None, {}, {}, {}
        self.reverted_digests, self.restated = {}, {}
        if rules.history:
            values = {name: [value] for name, value in self.known.items()}
            self.history = History(Summary(self.version, values, dict(self.edits)))

    # -- correcting what the events have shown

    def take_edit(self, name: str, edit: Edit) -> None:
        """Give the system an edit that no event has shown as such.  It replaces the field's last one."""
        self.edits[name] = edit

    def drop_edits(self, names: Iterable[str]) -> None:
        """Take back the system's edits of these fields."""
        for name in list(names):
            self.edits.pop(name, None)

    def date_edit(self, name: str, time: Time, *, after: Time | None = None) -> None:
        """Move the field's last edit to the time at which it has to count, and correct `Edit.after` if it is given."""
        edit = self.edits[name]
        edit.time, edit.after = time, edit.after if after is None else after

    def mark(
        self, name: str, basis: Basis, time: Time | None = None, *, share: Any = None, setback: Any = None
    ) -> None:
        """Say what the field's last edit rests on, and give it another time if that follows.  See `Mark`."""
        edit = self.edits[name]
        edit.time = edit.time if time is None else time
        self.marks[name] = Mark(basis, edit.time, share, setback)

    def mark_cascade(self, name: str) -> None:
        """Say that the field's last edit has only followed another row to its new key."""
        edit, earlier = self.edits[name], self.marks.get(name)
        followed = earlier.followed if earlier is not None and earlier.time == edit.after else None
        self.marks[name] = Mark(Basis.REPORTED, edit.time, followed=followed or (edit.after, edit.old))

    def attribute_edits(self, correlation: str) -> None:
        """Name the event that has brought the last edits."""
        self.correlation = correlation

    def await_merge(self, id: str, traces: Sequence[str] | None = None) -> None:
        """Leave the edits, under a new id, to the node that merges.  An empty id says that none is left to it."""
        self.unmerged = id
        if traces is not None:
            self.traces = list(traces)

    def take_found_level(self, name: str, level: int, time: Time) -> None:
        """Take one stock level of a row whose other fields wait for a person."""
        self.edits[name] = next_edit("ledger", self.edits.get(name), self.known.get(name), level, time, NEVER)
        self.known[name] = level
        self._end_pending(name, is_echoed=False)
        self.mark(name, Basis.FOUND)

    def repeat_edit(self, rules: Rules, name: str, time: Time) -> None:
        """Take a field's present value as an edit, because the application has entered it again."""
        value, written = self.known[name], self.written.get(name)
        if written is not None and equal(written.stored, value):  # the system's form must not replace the original
            value = written.value
        previous = self.edits.get(name)
        self.edits[name] = next_edit(
            rules.policies.get(name), previous, value, value, time, self._seen(name), at_branch=rules.at_branch
        )
        if name == EXISTS:  # see `is_reinsertion`
            self.edits[name].after = time_of(without_reinsertions(previous))

    def assume(self, name: str, value: Any) -> None:
        """Take it that the system had this value before its first snapshot, so that the value is no edit."""
        self.known[name] = value
        if self.history is not None:
            self.history.base.values[name] = [value]

    def pass_over(self, values: Snapshot) -> None:
        """Take these values as the known ones, so that the event which is about to show them has no edit of them."""
        self.known |= values

    def assume_substitutes(self, rules: Rules, intent: Intent, created: Snapshot) -> None:
        """Take a creation that was refused in part.  What the system has in place of a refused value is no edit."""
        if intent.failed:  # somebody may have edited what an earlier attempt created
            return
        for name in self.refused.keys() & created.keys():
            if name != EXISTS and created[name] is not None and rules.policies.get(name, "lww") == "lww":
                self._history().base.values[name] = [created[name]]

    def assume_form(self, name: str, value: Any, stored: Any, time: Time) -> None:
        """Take it that the hub has written `value`, and that `stored` is the system's form of it."""
        self.assume(name, stored)
        self.assume_written(name, Written(value, stored, time, time))

    def assume_written(self, name: str, written: Written | None) -> None:
        """Correct the note of the hub's last write of a field.  With None, the field is no longer the hub's."""
        if written is None:
            del self.written[name]
        else:
            self.written[name] = written

    def deny_rounding(self, name: str) -> None:
        """Take it that another change, and no rounding, explains the total in the answer to a counter's last write."""
        self.written[name].stored = self.written[name].value

    def assume_edit(self, rules: Rules, name: str, edit: Edit) -> list[str]:
        """Take it that the system made an edit before the snapshots in its history.  Returns the edited fields."""
        self._history().base.edits[name] = edit
        return self._recompute(rules)

    # -- writing to the system

    def sending(self, rules: Rules, intent: Intent) -> bool:
        """Note a write before it is sent, since its echo can come before its response.  Returns whether to store."""
        if rules.history:
            if intent.creates:  # a repeat must not overwrite edits of what the first attempt created
                intent.known = fields_of(intent.values)
            intent.restored = [name for name, value in intent.values.items() if self._restores(rules, name, value)]
            self.intent = intent
            return True
        first_written = intent.values.keys() - self.written.keys()
        self.written |= {name: Written() for name in first_written}
        if EXISTS in intent.values:
            exists = intent.values[EXISTS]
            self.written[EXISTS] = Written(exists, exists, intent.times[EXISTS], self._seen(EXISTS))
        return EXISTS in intent.values or bool(first_written)

    def _restores(self, rules: Rules, name: str, value: Any) -> bool:
        """Whether writing a value gives the system its own last edit back."""
        policy = rules.policies.get(name)
        if name not in self.edits or policy == "sum":
            return False
        if policy == "union":  # its edit lists changes, not the value
            return any(each.get(name) == value for moment in self._history().moments[-1:] for each in moment.seen)
        return bool(self.edits[name].value == value)

    def expect_stamps(self, write: StampedWrite | None) -> None:
        """Note a write whose answer will show what a trigger has set.  With None, no such answer will come."""
        self.stamped_write = write

    def take_back_creation(self) -> None:
        """Forget the hub's creation of the record, which the system has certainly not applied."""
        self.written = {}

    def note_missed_deletion(self) -> None:
        """Take it that the row is still there, because it had left the key under which the hub has deleted it."""
        if self.pending.get(EXISTS) is False:
            del self.pending[EXISTS]

    def note_refusals(self, values: Snapshot) -> None:
        """Replace the values that are not sent again, because they are in a dead letter."""
        self.refused = values

    def unanswered(self, rules: Rules) -> list[str]:
        """An attempt to send the intent has failed.  Returns the fields whose edits no longer wait for it."""
        if self.intent is None or self.intent.failed:
            return []
        self.intent.failed = True
        return self._recompute(rules)

    def answered(
        self,
        rules: Rules,
        intent: Intent,
        state: Snapshot | None,
        version: Version | None,
        time: Time,
        *,
        applied: bool,
        overtaken: bool = False,
        foreign: Container[str] = (),
        ref: Any = None,
    ) -> list[str]:
        """Record the outcome of a write.  `state` is the system's record after it, if the system returned that.

        Unless the write was `applied`, only the values that show in `state` are the hub's.  Returns the edited fields.
        If it was `overtaken`, the other values there are edits that came after it.
        The `foreign` fields have texts that no attempt of this write can have left.  `ref` is the system's
        reference to the record, if the answer has one.
        """
        after = state or {}
        if ref is not None:
            self.ref = ref
        if not applied and intent.failed:
            intent.note_refusal(after)
            if version is not None and (obstacles := intent.obstacles(after, rules, foreign)):
                # Only a repeat that is applied shows whether these are edits.  If they are, they are written back then.
                intent.pass_obstacles(obstacles, version, foreign)
                self._history().add_response(version, time, after, None)
                return self._recompute(rules)
        stored = _stored_values(intent, after, applied)
        if EXISTS in stored:
            self.written = {}
        has_place = not rules.history and version is not None and EXISTS not in intent.values
        for name, value in stored.items():
            echoed = not has_place and equal(self.known.get(name, UNKNOWN), value)
            seen = intent.times[name] if echoed else self._seen(name)
            self.written[name] = Written(intent.values[name], value, intent.times[name], seen)
        self.intent, self.stamped_write, self.synced = None, None, time
        if rules.history:
            times = {name: intent.times[name] for name in (intent.values if overtaken else stored)}
            self._add_write_to_history(intent, stored, times, state, version, time)
            return self._recompute(rules)
        if has_place:
            for name in stored:
                self._place_update(rules, intent, name, version)
        elif self.version == intent.since:  # otherwise the echo, and an edit after it, may be here already
            self.pending |= stored
            self.pending_versions = {name: each for name, each in self.pending_versions.items() if name not in stored}
        return []

    def _place_update(self, rules: Rules, intent: Intent, name: str, version: Version) -> None:
        """Note the place in the log of an update that has just been answered."""
        written, is_increment = self.written[name], intent.adds_to(rules, name)
        if is_increment and self.version != intent.since:  # the answer may include edits that have been read since
            written.stored = written.value
        reached = self.versions.get(name, self.version)
        if reached >= version and reached > intent.since:  # the echo has overtaken the answer
            written.seen = written.time
        elif is_increment:
            present = self.pending.get(name, self.known.get(name))
            self.pending[name] = moved(present, intent.known[name], written.value)
            self.pending_versions[name] = version
        elif not equal(self.present(name), written.stored) or name in self.pending:
            self.pending[name], self.pending_versions[name] = written.stored, version
        elif self.version == intent.since:  # the system has rounded or ignored the value
            written.seen = written.time
        else:
            self._expect_no_echo(name)

    def _add_write_to_history(
        self,
        intent: Intent,
        stored: Snapshot,
        times: dict[str, Time],
        state: Snapshot | None,
        version: Version | None,
        time: Time,
    ) -> None:
        history = self._history()
        high = max(self.version, 0) if version is None else version
        ours = {**intent.values, **stored}  # even if it was refused: an earlier attempt may have been applied
        if intent.creates and state is not None and not state[EXISTS] and version is not None:
            # Whatever an attempt created is gone, so a record that appears after this version is not the hub's.
            history.writes.append(OwnWrite(intent.since, math.nextafter(high, -math.inf), ours, {}))
            history.add_response(high, time, state, {EXISTS: False})
            return
        if stored.get(EXISTS):
            history.writes.append(OwnWrite(intent.since, high, ours, {}, opaque=[EXISTS]))
            ours = {**(state or {}), **ours}  # with the defaults that the system has filled in
        history.writes.append(
            OwnWrite(intent.since, high, ours, times, [], intent.restored, intent.found, intent.until)
        )
        if state is not None and version is not None:
            earlier = {EXISTS: False} if intent.creates else {**intent.known, EXISTS: True}
            recognisable = len(earlier) > 1 or high <= intent.since
            history.add_response(high, time, state, earlier if recognisable else None)
        elif state or stored:
            assumed = stored if stored.get(EXISTS) is False else {**self.known, EXISTS: True, **stored}
            history.add(high, time, state or assumed, current=True, baseline=False)

    def erased(self, *, assume_row: bool = False) -> Link:
        """Return a link without any values, which is enough to delete the record in the system.

        With `assume_row` it is deleted there even if the system has not reported it.
        """
        exists = assume_row or self.exists
        ref = self.ref if exists else None
        refused = {EXISTS: False} if self.refused.get(EXISTS) is False else {}  # or it would be sent without end
        return Link(self.version, {EXISTS: exists}, ref=ref, synced=self.synced, refused=refused)

    # -- its rules

    def broken_rules(self, accumulating: Container[str], before: Link | None = None) -> Iterator[str]:
        """Yield the rules that the link breaks, also as the successor of the stored one if that is given.

        `accumulating` has at least the fields that merge by sum or union.  Under test, each commit calls this.
        """
        if before is not None and self.version < before.version:
            yield f"a link's version never falls, but it goes from {before.version} to {self.version}"
        if late := [name for name, version in self.versions.items() if version > self.version]:
            yield f"no field has a later version than its link, but {late} have"
        existence = [each[EXISTS] for each in (self.known, self.pending) if EXISTS in each]
        existence += [self.edits[EXISTS].value] if EXISTS in self.edits else []
        if any(type(each) is not bool for each in existence):
            yield f"a row exists or does not, but the link has {existence} for that"
        left = fields_of(self.known) if self.known.get(EXISTS) is False and self.history is None else {}
        if kept := [name for name, value in left.items() if name not in accumulating and value is not None]:
            yield f"a deleted row keeps only its totals, but it has values of {kept}"
        if early := [name for name, edit in self.edits.items() if INITIAL < edit.time < edit.after]:
            yield f"an edit is not dated before what its author had seen, but those of {early} are"
        if self.intent is not None and (undated := sorted(self.intent.values.keys() - self.intent.times.keys())):
            yield f"a stored write has the time of each value, but it lacks those of {undated}"
        if self.history is not None:
            yield from self.history.broken_rules(self.version)
            if self.pending:
                yield f"only an exact log has pending values, but this link has a history and {list(self.pending)}"

    # -- storage

    def pack(self, policies: Mapping[str, str], format: int = FORMAT) -> bytes:
        """The link's row, in a format of the hub's state.  A history that does not fit into a row is shortened."""
        packed = self._packed(format)
        while len(packed) > ROW_BYTES_MAX and self.history and self.history.moments:
            self.history.prune(policies, None, keep=len(self.history.moments) // 2)
            packed = self._packed(format)
        return packed

    def _packed(self, format: int) -> bytes:
        """A hub of format 1 refuses a row with an optional field, or with the last of `Intent` or `OwnWrite`."""
        stored = replace(self, edits=packed_edits(self.edits, self.marks)) if self.marks else self
        stored = stored if format >= 2 else stored._in_format_1()
        if not stored.pending_versions.keys() <= stored.pending.keys():
            versions = {name: each for name, each in stored.pending_versions.items() if name in stored.pending}
            stored = replace(stored, pending_versions=versions)
        fields = list(astuple(stored))
        for _ in range(OPTIONAL_FIELDS):
            if fields[-1] not in (None, {}):
                break
            fields.pop()
        return codec.pack(fields)

    def _in_format_1(self) -> Link:
        intent, history = self.intent, self.history
        return replace(
            self,
            edits={name: Edit(edit.time, edit.value, edit.old, edit.after) for name, edit in self.edits.items()},
            marks={},
            reverted={},
            reverted_digests={},
            restated={},
            stamped_write=None,
            pending_versions={},
            skipped={},
            intent=intent and astuple(intent)[:-1],
            history=history and replace(history, writes=[astuple(write)[:-1] for write in history.writes]),
        )

    @staticmethod
    def unpack(packed: bytes) -> Link:
        link = _decode_link(packed)
        unpack_edits(link.edits, link.marks)
        if link.doubted or link.forgotten or link.only_copied:
            link.marks |= {name: Mark(Basis.ECHOED, time) for name, time in link.forgotten.items()}
            link.marks |= {name: Mark(Basis.FOUND, link.doubted.pop(name)) for name in fields_of(link.doubted)}
            link.forgotten, link.only_copied = {}, {}
        return link


_decode_link = codec.decoder(Link)


def _stored_values(intent: Intent, after: Snapshot, applied: bool) -> Snapshot:
    """The values of a write that the system has taken, in the system's form.  `after` is its record after the write."""
    shown = {name: value for name, value in intent.values.items() if after.get(name, UNKNOWN) == value}
    if not applied:
        return shown
    if after.get(EXISTS) is False and not intent.deletes:
        return {}  # the record was deleted meanwhile
    return shown | {name: after.get(name, value) for name, value in intent.sent(intent.values).items()}
