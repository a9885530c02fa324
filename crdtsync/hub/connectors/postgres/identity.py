"""Tells who a database is and when it may have lost rows, and leaves the hub's mark in it."""

from __future__ import annotations

import logging
import time
import zlib
from collections.abc import Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import compress
from typing import Any

import msgspec
from psycopg2 import errors

from crdtsync.hub.connector import Notes
from crdtsync.hub.connectors.postgres import shapes
from crdtsync.hub.connectors.postgres.database import PATIENCE, WITHHELD, Database
from crdtsync.hub.connectors.postgres.own_rights import closed
from crdtsync.hub.connectors.postgres.position import SLOT_REPLACED_AT, Position
from crdtsync.hub.connectors.postgres.publication import Publication
from crdtsync.hub.connectors.postgres.reader import aspects
from crdtsync.hub.connectors.postgres.relations import table_name
from crdtsync.hub.connectors.postgres.sessions import PROCESS, ServerInfo
from crdtsync.hub.connectors.postgres.subscribers import Subscribers
from crdtsync.hub.connectors.sql import hub_marks
from crdtsync.hub.connectors.sql.hub_marks import COLUMNS, TABLE
from crdtsync.hub.kit.batching import chunks
from crdtsync.hub.kit.identities import Identity, Mark
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub")

CREATE = f"CREATE TABLE {TABLE} (hub text, system_name text, counter bigint NOT NULL, PRIMARY KEY (hub, system_name))"
UNLOG = f"ALTER TABLE {TABLE} SET UNLOGGED"
LOGGED_IN = f"""
    SELECT nspname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE pg_class.oid = to_regclass('{TABLE}') AND relpersistence = 'p'"""
UPSERT = f"""
    INSERT INTO {TABLE} AS mark ({COLUMNS}) VALUES (%s, %s, %s)
    ON CONFLICT (hub, system_name) DO UPDATE SET counter = greatest(mark.counter, excluded.counter)
"""
SERVER = f"""
    SELECT oid::int8, started, inet_server_port(), pg_is_in_recovery(),
        has_table_privilege(to_regclass('{TABLE}'), 'SELECT') AND NOT (pg_is_in_recovery() AND EXISTS (
            SELECT FROM pg_class c WHERE c.oid = to_regclass('{TABLE}') AND relpersistence = 'u'))
    FROM ({PROCESS}) process (oid, started)
"""
SYSTEM = "SELECT system_identifier::text FROM pg_control_system()"
TIMELINE = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)"
# Seconds since the promotion.  Any role may see the last checkpoint, which is the promotion's own for some minutes.
PROMOTED = (
    "SELECT extract(epoch FROM now() - modification) - 1 FROM pg_stat_file('pg_wal/{timeline:08X}.history', true)",
    "SELECT extract(epoch FROM now() - checkpoint_time) - 1 FROM pg_control_checkpoint() "
    "WHERE timeline_id = {timeline}",
)
SLOTS = "SELECT slot_name, confirmed_flush_lsn - '0/0' FROM pg_replication_slots WHERE database = current_database()"
TABLES_TOGETHER = 500  # in one statement, since a transaction has only so many locks

# The session that answers.  Behind a proxy, that can change although the connection lasts.
SESSION = f"SELECT pg_backend_pid(), oid::int8, started FROM ({PROCESS}) process (oid, started)"
# A crash of one backend empties unlogged tables and resets the statistics, but does not restart the server.
CONTROL = """
    SELECT system_identifier, timeline_id, pg_stat_get_bgwriter_stat_reset_time()::text
    FROM pg_control_system(), pg_control_checkpoint()
"""

# The queries of `identify` that each database has last answered.  A refused one would fail the others too.
_answered: dict[ServerInfo, list[str]] = {}
_reviewed: set[ServerInfo] = set()  # the databases in which this process has seen to the publication of the marks


def identify(db: Database, publication: Publication, flows: Sequence[Flow], stored: Any, notes: Notes) -> Identity:
    """`stored` is the stream's position.  Later connections of `db` have to reach the same running server."""
    with db.unfenced(), db.held(), db.catalog.one_look():
        answers = _ask_server(db)
        ((database, started, port, is_standby, _),) = answers[SERVER]
        db.process = (database, started)
        marks, info = [Mark(*row) for row in answers.get(hub_marks.SELECT, ())], db.server
        system = answers[SYSTEM][0][0] if SYSTEM in answers else None
        timeline = int(answers[TIMELINE][0][0], 16) if TIMELINE in answers else 0
        filled = cache(partial(_tables_with_rows, db, flows))
        ids = {"server": system, "database": str(database)} if system else {"database": str(database)}
        position = Position.load(stored, db.settings.lsn_offset) if stored else None
        read = position.server if position else None
        is_same_log = read is not None and (read.system, read.timeline) == (system, timeline)
        return Identity(
            ids,
            hub_marks.address_of(info.host, info.port, info.database, port),
            marks,
            hub_marks.is_empty(publication.system, flows, marks, lambda resource: resource in filled()),
            are_ids_unique=bool(system),
            renewable_ids=["database"],
            instance=f"{database}/{started}",
            history="" if is_standby else f"{system}/{database}/{timeline}",
            predecessors=[f"{system}/{database}/{earlier}" for earlier in range(1, timeline)],
            promoted=_promoted(db, timeline),
            ids_in_position={"server": read.system, "database": str(read.database)} if read and system else {},
            is_past_position=position is not None
            and is_same_log
            and notes.get(SLOT_REPLACED_AT) != position.lsn
            and (dict(answers.get(SLOTS, ())).get(publication.slot) or 0) > position.server_lsn,
        )


def _ask_server(db: Database) -> dict[str, list[Any]]:
    """Return the rows of the queries that the server allows.  That is one request, or two at first."""
    catalog, answered = db.catalog, _answered.get(db.server)
    with suppress(*WITHHELD, errors.ObjectNotInPrerequisiteState):  # the marks have gone, or it is a standby now
        catalog.together(*answered or ())
    ((*_, is_standby, has_marks),) = catalog.rows(SERVER)
    needed = [SERVER, hub_marks.SELECT] if has_marks else [SERVER]
    optional = [SYSTEM, SLOTS] if is_standby else [SYSTEM, SLOTS, TIMELINE]
    if answered is None:
        with suppress(*WITHHELD):
            catalog.together(*needed, *optional)
    answers = {query: catalog.rows(query) for query in needed}
    for query in optional:
        with suppress(*WITHHELD):
            answers[query] = catalog.rows(query)
    _answered[db.server] = list(answers)
    return answers


def _if_allowed(db: Database, query: str) -> Any:
    with suppress(*WITHHELD):
        return db.one(query)
    return None


def _promoted(db: Database, timeline: int) -> float | None:
    for query in PROMOTED if timeline > 1 else ():
        if (seconds := _if_allowed(db, query.format(timeline=timeline))) is not None:
            return time.time() - float(seconds)
    return None


def _tables_with_rows(db: Database, flows: Sequence[Flow]) -> set[str]:
    """Return their resources, or all if that is unknown: a migration has locked a table, or a policy may hide rows."""
    resources, found = {flow.resource for flow in flows}, set[str]()
    try:
        for some in chunks(sorted(filter(db.oid_of, resources)), TABLES_TOGETHER):
            tests = ", ".join(f"EXISTS (SELECT FROM {table_name(resource)})" for resource in some)
            (answers,) = db.query(f"{PATIENCE}; SET LOCAL row_security = off; SELECT {tests}")
            found.update(compress(some, answers))
    except (errors.LockNotAvailable, *WITHHELD):
        return resources
    return found


def leave_mark(db: Database, mark: Mark) -> bool:
    try:
        if hub_marks.SELECT in _answered.get(db.server, ()):
            if db.server not in _reviewed:
                _review_table(db)
            with suppress(errors.UndefinedTable):
                db.query(UPSERT, mark.hub, mark.system, mark.counter)
                return True
        if not db.one(f"SELECT to_regclass('{TABLE}') IS NOT NULL"):
            with suppress(errors.DuplicateTable, errors.DuplicateObject, errors.UniqueViolation):  # another hub did it
                db.query(closed(creation(db), TABLE))
            _reviewed.add(db.server)
        db.query(UPSERT, mark.hub, mark.system, mark.counter)
    except (errors.ReadOnlySqlTransaction, errors.InvalidSchemaName, errors.RaiseException, *WITHHELD):
        return False
    return True


def creation(db: Database) -> str:
    """Return the SQL that creates the table of marks without stopping a subscriber."""
    return f"{CREATE}; {UNLOG}" if _is_published(db) else CREATE


def _is_published(db: Database, schema: str = "") -> bool:
    """Return whether a logged table of marks would reach others than the hub; see `subscribers.py`."""
    subscribers = Subscribers.of(db)
    names = subscribers.publications(schema)
    return bool(names) and (names != [db.publication] or bool(subscribers.slots()))


def _review_table(db: Database) -> None:
    """A release has made it logged, or the publication has come later.  Subscribers that exist have it, or need it."""
    if (schema := db.one(LOGGED_IN)) and _is_published(db, schema):
        if not Subscribers.of(db).slots():
            with suppress(errors.LockNotAvailable, errors.ObjectNotInPrerequisiteState, *WITHHELD):
                db.query(f"{PATIENCE}; {UNLOG}")
        elif warning := stopped_subscriber(db):
            log.warning("%s: %s", db.fence.system, warning)
    _reviewed.add(db.server)


def stopped_subscriber(db: Database) -> str:
    """Say what to do if the marks may have stopped a subscriber.  Its slot has their rows, so only that helps."""
    subscribers = Subscribers.of(db)
    idle = [name for name, is_read in subscribers.slots().items() if not is_read]
    if not (idle and (schema := db.one(LOGGED_IN)) and (publications := subscribers.publications(schema))):
        return ""
    return (
        f"The publication {publications[0]} has the hub's table {TABLE}, and nothing reads the slot {min(idle)}. "
        f"If its subscriber reports that it lacks this table, run there, in the schema {schema}: {CREATE};"
    )


class Epochs:
    """One changes when a table may have lost rows: another server, a restart or crash, a new file, other columns."""

    def __init__(self, db: Database) -> None:
        self._db, self._reads_control = db, True
        self._session: object = None
        self._session_control: object = None  # a crash or a restart, which changes it, ends the session

    def of(self, resource: str) -> str:
        ((backend, database, started),) = self._db.catalog.rows(SESSION)
        if not (rows := self._db.catalog.about(table_name(resource), aspects.SHAPE)):
            self._db.table(resource)  # raises the reason
        entries = msgspec.convert(rows, list[shapes.Entry])
        storage = [(entry.parts, [each.digest for each in entry.attributes]) for entry in entries]
        if self._session != (session := (backend, database, started)):
            self._session, self._session_control = session, self._control()
        return f"{zlib.crc32(ascii([[(database, started)], self._session_control, storage]).encode()):08x}"

    def _control(self) -> object:
        try:
            return self._db.query(CONTROL) if self._reads_control else None
        except WITHHELD:
            self._reads_control = False
            return None
