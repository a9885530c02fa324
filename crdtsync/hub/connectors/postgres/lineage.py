"""Tells whether a server's log continues the one that the hub has read, or has parted from it.

Another system identifier or database is a restore.  A new timeline says where it left the old one.  A snapshot of the
disk keeps both, and its log may have grown past the stored position since.  But it brings the slot back too, and the
slot then shows other transactions before that position than the hub has read.  A backup without the slot
lacks the hub's last witness.
"""

from __future__ import annotations

from typing import NamedTuple

from psycopg2 import errors

from crdtsync.hub.connector import Gap, Unavailable
from crdtsync.hub.connectors.postgres.database import AS_STORED, WITHHELD, Database
from crdtsync.hub.connectors.postgres.pgoutput import BEGIN
from crdtsync.hub.connectors.postgres.position import Commit, Position, Server, Witness
from crdtsync.hub.connectors.postgres.publication import Publication
from crdtsync.hub.connectors.postgres.sessions import PROCESS
from crdtsync.hub.connectors.sql import quote

PROCESS_AND_LSN = f"SELECT *, (pg_current_wal_flush_lsn() - '0/0')::int8 FROM ({PROCESS}) process"
CHECKPOINT_BYTES = 256  # more than a checkpoint's record and a page's header
# Looks at the BEGIN messages that the slot still has, without using them up.  No text needs to be converted for that.
REPLAY = f"""
    {AS_STORED.format(local="true")};
    SELECT coalesce(bool_or((lsn, xid, microseconds) = (%(lsn)s, %(xid)s, %(microseconds)s)), false),
        min(lsn) FILTER (WHERE lsn > %(lsn)s OR microseconds > %(microseconds)s),
        coalesce(bool_or(lsn > %(lsn)s AND lsn < %(stored)s), false)
    FROM (
        SELECT ('x' || encode(substr(data, 2, 8), 'hex'))::bit(64)::int8, xid::text::int8,
            ('x' || encode(substr(data, 10, 8), 'hex'))::bit(64)::int8
        FROM pg_logical_slot_peek_binary_changes(%(slot)s, '0/1'::pg_lsn + %(stored)s, NULL,
            'proto_version', '1', 'publication_names', %(publication)s, 'messages', 'true')
        WHERE get_byte(data, 0) = {BEGIN}
    ) begins (lsn, xid, microseconds)
"""
WENT_BACK = Gap("The server has gone back to an earlier state, as after a restore from a snapshot.", "restored")
SLOT_GONE = Gap("The replication slot was dropped, or has lost its log.")
SLOT_AHEAD = Gap("The replication slot is ahead of the hub's position, as after a restore of the hub's store.")


class Resumption(NamedTuple):
    lsn: int  # from which to read, as far as the slot allows
    gap: Gap | None = None
    parted: bool = False  # LSNs that the hub has seen may be used again


class Lineage:
    """Holds the log history of the server that a connection has reached."""

    def __init__(self, db: Database, publication: Publication) -> None:
        self._db, self._publication = db, publication
        ((database, started, self._end),) = db.query(PROCESS_AND_LSN)
        with db.replication() as cursor:
            cursor.execute("IDENTIFY_SYSTEM")
            system, timeline = cursor.fetchone()[:2]
            self._endings: dict[int, int] = {}  # the LSN at which each earlier timeline was left
            if int(timeline) > 1:
                cursor.execute(f"TIMELINE_HISTORY {int(timeline)}")
                self._endings = _parse_endings(cursor.fetchone()[1])
        self.server = Server(system, int(timeline), self._start_of(int(timeline)), database, started)

    def _start_of(self, timeline: int) -> int:
        return max((lsn for earlier, lsn in self._endings.items() if earlier < timeline), default=0)

    def resume(self, position: Position) -> Resumption:
        """Where the stream goes on after a stored position, and what it has missed.  It changes nothing."""
        before, server, stored = position.server, self.server, position.server_lsn
        if before is None:
            went_back = not 0 <= stored <= self._end  # below 0: `lsn_offset` was raised, as a restore used to need
            return Resumption(0, WENT_BACK, True) if went_back else Resumption(stored, self._slot_gap(stored))
        if (before.system, before.database) != (server.system, server.database):
            reason = "The database is not the one that the hub has read, as after a restore from a dump."
            return Resumption(0, Gap(reason, "restored"), True)
        if (before.timeline, before.branched) != (server.timeline, server.branched):
            return self._on_another_timeline(position, before)
        slot_gap = self._slot_gap(stored)
        if before.started == server.started and stored <= self._end:
            return Resumption(stored, slot_gap)
        if slot_gap is None:
            return self._by_replay(position)
        went_back = stored > self._end or _is_forgotten(self._db, position.witness, stored)
        return Resumption(0, WENT_BACK if went_back or self._started_before(stored) else slot_gap, True)

    def _slot_gap(self, stored: int) -> Gap | None:
        """The hub confirms only what it has stored, so a slot that is ahead of that has skipped changes."""
        slot = self._publication.slot_state()
        if slot is None or slot.lost:
            return SLOT_GONE
        return SLOT_AHEAD if slot.confirmed > stored else None

    def _on_another_timeline(self, position: Position, before: Server) -> Resumption:
        is_ancestor = before.timeline in self._endings and self._start_of(before.timeline) == before.branched
        left_at = self._endings[before.timeline] if is_ancestor else 0
        if _is_forgotten(self._db, position.witness, left_at):  # it was restored first, and has changed timelines since
            return Resumption(0, WENT_BACK, True)
        if left_at >= position.read_until:
            gap = Gap("A standby has been promoted. It had all changes that the hub has read.", "failover")
        else:
            reason = (
                "The server lacks changes that the hub has read, as after the promotion of a standby that lagged "
                "or a recovery to a point in time."
            )
            gap = Gap(reason, "restored")
        return Resumption(min(left_at, position.server_lsn), gap, True)

    def _started_before(self, stored: int) -> bool:
        """A restart leaves a checkpoint at the end of the log.  Until a later one, that shows where the log ended."""
        try:
            checkpoint = self._db.one("SELECT checkpoint_lsn - '0/0' FROM pg_control_checkpoint()")
        except WITHHELD:
            return False
        return bool(checkpoint + CHECKPOINT_BYTES < stored)

    def _by_replay(self, position: Position) -> Resumption:
        stored, last = position.server_lsn, position.last or Commit(position.server_lsn, 0, 0)
        slot = self._publication.slot_state()
        try:
            has_last, first_new, has_unread = self._replay(last, stored)
        except (errors.QueryCanceled, errors.UndefinedObject):  # too much to replay, or another publication
            if stored > self._end:
                return Resumption(0, WENT_BACK, True)
            return Resumption(stored, Gap("The server has restarted, and a restore cannot be ruled out."), True)
        lacks_last = bool(last.xid and slot and slot.confirmed <= last.lsn and not has_last)
        if stored > self._end or lacks_last or has_unread:
            # The transactions before `first_new` were read already, and would now undo later ones.
            return Resumption(min(stored, self._end, first_new or stored), WENT_BACK, True)
        return Resumption(stored)

    def _replay(self, last: Commit, stored: int) -> tuple[bool, int | None, bool]:
        """Whether the slot has `last`, its first transaction that is newer, and whether the hub has skipped one."""
        publication = self._publication
        arguments = {"lsn": last.lsn, "xid": last.xid, "microseconds": last.microseconds, "stored": stored}
        arguments_sql = {**arguments, "slot": publication.slot, "publication": quote(publication.name)}
        statement = REPLAY % {name: self._db.literal(value) for name, value in arguments_sql.items()}
        ((has_last, first_new, has_unread),) = publication.with_slot(lambda: self._db.query(statement))
        return has_last, first_new, has_unread


def new_witness(db: Database) -> Witness:
    xid = db.one("BEGIN; SELECT pg_current_xact_id()::text")
    return Witness(int(xid), int(db.one("ROLLBACK; SELECT pg_current_wal_insert_lsn() - '0/0'")))


def _is_forgotten(db: Database, witness: Witness | None, log_end: int) -> bool:
    """Whether a server that claims to have the hub's log up to `log_end` has never had the witness."""
    if witness is None or witness.lsn > log_end:
        return False
    try:
        return db.one(f"SELECT pg_xact_status('{witness.xid}')") not in ("aborted", None)  # None: too long ago
    except errors.InvalidParameterValue:  # it has not given out that id yet
        return True


def _parse_endings(history: str | memoryview) -> dict[int, int]:
    """A timeline's history file has a line for each ancestor: its number, the LSN at which it was left, and why."""
    endings = {}
    for line in (history if isinstance(history, str) else bytes(history).decode(errors="replace")).splitlines():
        fields = line.split()
        if len(fields) >= 2 and fields[0].isdigit():
            high, low = fields[1].split("/")
            endings[int(fields[0])] = int(high, 16) << 32 | int(low, 16)
    return endings


def is_recognised(db: Database, publication: Publication, position: Position) -> bool:
    """Whether a position's offset holds for the server that `db` has reached, so that scans and writes can use it."""
    before = position.server
    ((database, started, end),) = db.query(PROCESS_AND_LSN)
    if before is None or (database, started) == (before.database, before.started):
        return position.server_lsn <= int(end)
    try:  # the stream may be paused, or the hub stopped, and a plain restart must not hold up the others
        return not Lineage(db, publication).resume(position).parted
    except Unavailable:  # the stream has the slot, and is about to store its verdict
        return False
