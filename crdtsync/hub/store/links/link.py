"""Holds the sync state of one record in one system: what the system has, what it edited, and what the hub wrote to it.

A system with an exact log reports every change in order, and marks the hub's own.  Its link needs only the last state,
and an edit is a difference from that.  The link of any other system keeps a `History` of snapshots.

This module has the fields, the questions that they answer, and their stored form.  The other modules of the package
change them.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple, replace

from crdtsync.hub.kit import codec
from crdtsync.hub.kit.equality import equal
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.links.edit import (
    EXISTS,
    NEVER,
    REMOVED,
    UNKNOWN,
    Edit,
    Snapshot,
    Time,
    Version,
    fields_of,
    time_of,
)
from crdtsync.hub.store.links.intent import Intent, StampedWrite
from crdtsync.hub.store.links.marks import Basis, Mark, packed_edits, unpack_edits
from crdtsync.hub.store.links.snapshots import History
from crdtsync.hub.store.state import ROW_BYTES_MAX

TRY_AGAIN = None  # replaces a counter's total in `Link.refused`: the refusal stays reported, but any total is sent
OPTIONAL_FIELDS = 14  # the last ones of a `Link`, which its row has only if they are used


class Written(Struct, array_like=True, gc=False):
    """Describes the hub's last write of a field.  Until the first is answered, it only marks the field as the hub's."""

    value: Any = None
    stored: Any = None  # the system's form of the value, such as "25.00" for "25.0"
    time: Time = NEVER  # of the edit that the value comes from
    seen: Time = NEVER  # the same for the last written value that the system's log has reached


class Finding(Struct, array_like=True, gc=False):
    """Says that a comparison has changed a link's known values, and that those changes are no edits."""

    id: str
    base: Snapshot  # the values that they have replaced
    has_gone_back: bool  # the table may show an earlier state, or the row may have missed a change of key
    knows_base: bool = False  # the hub has kept its state, so `base` is what it had given the system


class Link(Struct, array_like=True):
    """A link is stored as a list of these fields, so add new ones only at the end."""

    # RULE: the version never falls, and an event below it changes only the fields in `versions`.
    # A row that changes its key takes its link along, so the version under one key may fall.  So does one that was
    # a time in the future when it arrived; see `History.postdated`.
    version: Version = -math.inf
    # RULE: these are the values that the system had in `version`, whoever wrote them.  After a deletion it has only
    # EXISTS, and the totals that outlast the row.
    known: Snapshot = {}
    # RULE: a write of the hub is here only with a mark, and a counter's edit is the total of the system's own changes.
    # An edit stays when the hub overwrites its value, so the record can always be merged again.
    edits: dict[str, Edit] = {}
    ref: Any = None  # of a deleted row without a key, the key of the record that an update has turned it into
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
    reverted: Snapshot = {}  # these three are of earlier releases, and empty once unpacked
    reverted_digests: dict[str, str] = {}
    restated: dict[str, Time] = {}
    # RULE: it is None or at least 2.  So many creations and deletions, which alternate, await their echoes.
    unechoed: int | None = None
    # RULE: the row gets no write until the record has noted a decision about this.  See `recovery/held_rows.py`.
    found: Finding | None = None
    # RULE: only a deleted row has these.  They are the times of the system's updates of it, whose `edits` are gone.
    last_updates: dict[str, Time] = {}

    # -- what the system has

    @property
    def exists(self) -> bool:
        return bool(self.pending.get(EXISTS, self.known.get(EXISTS)))

    @property
    def claims_row(self) -> bool:
        """Return whether the row exists, or its deletion has had no echo."""
        return self.exists or bool(self.known.get(EXISTS))

    @property
    def may_exist(self) -> bool:
        """Return whether the row exists, or the system has yet to show what became of its creation or deletion."""
        written = self.written.get(EXISTS)
        is_unechoed = self.history is None and written is not None and written.seen != written.time
        is_unanswered = self.intent is not None and self.intent.creates
        return self.exists or bool(self.known.get(EXISTS)) or is_unechoed or is_unanswered

    @property
    def has_lost_row(self) -> bool:
        """Return whether the system's events have shown the row's deletion, and the hub has not created it since."""
        return self.known.get(EXISTS) is False and not self.may_exist

    @property
    def has_missed_row(self) -> bool:
        """Return whether a comparison has missed a row that the system had, and no write has followed."""
        return self.found is not None and bool(self.found.base.get(EXISTS)) and not self.may_exist

    @property
    def created_at(self) -> Time:
        """Return the time of the last creation or deletion of the record that the system has made or was given."""
        return max(time_of(self.edits.get(EXISTS)), self.written.get(EXISTS, Written()).time)

    @property
    def has_unanswered_creation(self) -> bool:
        """Return whether a system with an exact log has neither confirmed nor refused the hub's creation of the row."""
        written = self.written.get(EXISTS)
        return self.may_exist and not (self.exists or self.refused) and written is not None and bool(written.value)

    @property
    def deleted_since_creation(self) -> bool:
        """Return whether the system has deleted the record, and the hub has not set out to create it again."""
        written = self.written.get(EXISTS)
        created_again = written is not None and written.value and written.time >= time_of(self.edits.get(EXISTS))
        return self.known.get(EXISTS) is False and not created_again

    @property
    def was_deleted_by_hub(self) -> bool:
        """Return whether the hub has set out to delete the record there, and not to create it since."""
        written = self.written.get(EXISTS)
        return written is not None and written.value is False

    def stays_deleted(self, record_deleted_at: Time) -> bool:
        """Return whether somebody else has deleted the row, which is newer than the last deletion of the record."""
        return self.known.get(EXISTS) is False and not self.was_deleted_by_hub and self.created_at > record_deleted_at

    def may_get_row(self, flow: Flow, record_deleted_at: Time) -> bool:
        """Return whether a flow creates the row of a record that exists, and that the system lacks."""
        is_left_out = flow.local_deletes and self.stays_deleted(record_deleted_at)
        may_return = flow.deletes or not self.known or (flow.restriction is not None and self.was_deleted_by_hub)
        return flow.creates and may_return and not is_left_out

    @property
    def is_removed(self) -> bool:
        """Return whether the hub has set out to delete the row only because the system may not have the record."""
        return self.was_deleted_by_hub and self.written[EXISTS].time == REMOVED

    @property
    def is_returning(self) -> bool:
        """Return whether the hub has set out to put a removed row back, and no answer or echo has confirmed that."""
        written = self.written.get(EXISTS, Written())
        return written.value is True and written.seen == REMOVED and not self.exists

    @property
    def has_refused_creation(self) -> bool:
        """Return whether a system with an exact log has refused the record, so that a row with its key is another."""
        return self.refused.get(EXISTS) is True and self.history is None and not self.exists

    def present(self, name: str) -> Any:
        """Return the value that the system has unless it has made an unread edit, or UNKNOWN."""
        return self.pending.get(name, self.known.get(name, UNKNOWN))

    def is_written_after(self, name: str, version: Version) -> bool:
        """Return whether the log has a pending update of the field after this version."""
        return name in self.pending and version < self.pending_versions.get(name, -math.inf)

    def has(self, name: str, value: Any) -> bool:
        """Return whether the system has this value, or its own form of it."""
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
        """Return whether the system has the record, and the hub has neither read nor written this field of it."""
        return self.exists and not (name in self.known or name in self.pending or name in self.written)

    @property
    def is_absent(self) -> bool:
        """Return whether a verification has missed the row and asked a person, and no event has shown it since."""
        return EXISTS in self.doubted

    def basis(self, name: str, time: Time) -> Basis:
        """Return what the field's edit of that time rests on."""
        mark = self.marks.get(name)
        return mark.basis if mark is not None and mark.time == time else Basis.REPORTED

    def last_certain(self, name: str) -> Time:
        """Return the time of the latest edit of a field that the system has certainly made or got."""
        edit = self.edits.get(name)
        is_found = edit is not None and self.basis(name, edit.time) is Basis.FOUND
        return max(self.last_seen(name), edit.after if edit and is_found else time_of(edit))

    def last_seen(self, name: str) -> Time:
        """Return the time of the last written value that the log has reached.  An edit has not seen later ones."""
        return self.written[name].seen if name in self.written else NEVER

    def last_edited(self, name: str) -> Time:
        """Return the time of the system's last edit of a field.  Of a deleted row, only updates are remembered."""
        return max(time_of(self.edits.get(name)), self.last_updates.get(name, NEVER))

    def last_had(self, name: str) -> Time:
        """Return the time of the latest edit of a field that the system has made or was sent."""
        return max(self.last_edited(name), self.written.get(name, Written()).time)

    def erased(self, *, assume_row: bool = False) -> Link:
        """Return a link without any values, which is enough to delete the record in the system.

        With `assume_row` it is deleted there even if the system has not reported it.
        """
        exists = assume_row or self.exists
        ref = self.ref if exists else None
        refused = {EXISTS: False} if self.refused.get(EXISTS) is False else {}  # or it would be sent without end
        return Link(self.version, {EXISTS: exists}, ref=ref, synced=self.synced, refused=refused)

    # -- storage

    def pack(self, policies: Mapping[str, str]) -> bytes:
        """Return the link's row.  A history that does not fit is shortened."""
        packed = self._packed()
        while len(packed) > ROW_BYTES_MAX and self.history and self.history.moments:
            self.history.prune(policies, None, keep=len(self.history.moments) // 2)
            packed = self._packed()
        return packed

    def _packed(self) -> bytes:
        stored = replace(self, edits=packed_edits(self.edits, self.marks)) if self.marks else self
        if not stored.pending_versions.keys() <= stored.pending.keys():
            versions = {name: each for name, each in stored.pending_versions.items() if name in stored.pending}
            stored = replace(stored, pending_versions=versions)
        fields = list(astuple(stored))
        for _ in range(OPTIONAL_FIELDS):
            if fields[-1] not in (None, {}):
                break
            fields.pop()
        return codec.pack(fields)

    @staticmethod
    def unpack(packed: bytes) -> Link:
        link = _decode_link(packed)
        unpack_edits(link.edits, link.marks)
        if link.doubted or link.forgotten or link.only_copied:
            link.marks |= {name: Mark(Basis.ECHOED, time) for name, time in link.forgotten.items()}
            link.marks |= {name: Mark(Basis.FOUND, link.doubted.pop(name)) for name in fields_of(link.doubted)}
            link.forgotten, link.only_copied = {}, {}
        if link.reverted or link.reverted_digests or link.restated:  # their gap is open, and is compared again
            link.reverted, link.reverted_digests, link.restated = {}, {}, {}
        return link


_decode_link = codec.decoder(Link)
