"""Carries out `CanTransact.write_at_once`."""

from __future__ import annotations

from collections.abc import Callable

import pymysql

from crdtsync.hub.connector import Result
from crdtsync.hub.connectors.mysql import locks, queries
from crdtsync.hub.connectors.mysql.at_once.script import Script, requirement
from crdtsync.hub.connectors.mysql.at_once.tables import MultisetScript, TableScript
from crdtsync.hub.connectors.mysql.database import DENIED, LOCKED, error_number, text_literal
from crdtsync.hub.connectors.mysql.marks import Marks
from crdtsync.hub.connectors.mysql.rows import Source
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.connectors.mysql.user_triggers import MySQLTriggers
from crdtsync.hub.connectors.sql.single_requests import UNWRITABLE, KnownTables, NeedsSteps
from crdtsync.hub.kit.delivery_numbers import Sender
from crdtsync.hub.kit.single_requests import SingleRequest
from crdtsync.hub.spec import Flow

MakeWriter = Callable[[type[TableScript], Flow, Source], TableScript]


class SingleRequests:
    def __init__(self, schema: Schema, marks: Marks, make_writer: MakeWriter) -> None:
        self._schema, self._db, self._marks, self._make_writer = schema, schema.db, marks, make_writer
        self.known = KnownTables(self._read_stamps, self._describe)

    def _stamp(self, resource: str) -> str:
        return queries.stamp(self._schema.tables.name_of(resource))

    def _read_stamps(self, resources: list[str]) -> list[str]:
        return list(self._db.texts(f"SELECT {', '.join(map(self._stamp, resources))}")[0])

    def _describe(self, resources: list[str]) -> list[Relation]:
        return list(map(self._schema.tables.require, resources))

    def write(self, request: SingleRequest, sender: Sender) -> list[list[Result]] | None:
        script = Script(self._db, sender)
        try:
            self._marks.prepare()
            self.known.learn(request.resources)
            self._add_checks(script, request)
            lockers = self._add_locks(script, request)
            script.statements += request.preamble.statements(requirement)
            writers = self._add_writes(script, request)
        except (*UNWRITABLE, pymysql.MySQLError) as error:
            if isinstance(error, pymysql.MySQLError) and error_number(error) not in (*DENIED, *LOCKED):
                raise
            self.known.forget(request.resources)
            return None
        try:
            is_committed = script.commit()
        except NeedsSteps:
            return None
        except pymysql.MySQLError as error:
            if error_number(error) in LOCKED and script.failed_at in lockers:
                raise lockers[script.failed_at].blame(error) from None
            raise
        if not is_committed:
            self.known.forget(request.resources)
            return None
        return [writer.results() for writer in writers]

    def _add_checks(self, script: Script, request: SingleRequest) -> None:
        """Opening a table keeps migrations away from it.  Any wait for that comes before the first row's lock."""
        script.checks.append("SET lock_wait_timeout = 1")
        for resource in dict.fromkeys(call.flow.resource for call in request.calls):
            table, stamp = self.known.tables[resource], text_literal(self.known.stamps[resource])
            script.checks.append(f"SELECT count(*) INTO @crdtsync_unused FROM {table.sql} WHERE false FOR UPDATE")
            script.checks.append(requirement(f"{self._stamp(resource)} = {stamp}"))
        if request.triggers is not None:
            script.checks += map(requirement, MySQLTriggers(self._schema).unchanged_since(request.triggers))

    def _add_locks(self, script: Script, request: SingleRequest) -> dict[int, locks.TableLocks]:
        """Returns, by the place of each statement, what it locks."""
        lockers = {}
        for wanted, queues in (request.awaited, True), (request.wanted, False):
            for locker in locks.lockers_of(self._schema, wanted, self.known.tables.get, queues=queues):
                for statement in locker.statements():
                    lockers[len(script.statements)] = locker
                    script.statements.append(statement)
        script.statements.append(self._db.row_waits(1 if request.insists else 0))
        return lockers

    def _add_writes(self, script: Script, request: SingleRequest) -> list[TableScript]:
        writers = []
        for call in request.calls:
            kind, resource = MultisetScript if call.flow.is_keyless else TableScript, call.flow.resource
            writers.append(
                self._make_writer(kind, call.flow, self._schema.source(resource, self.known.tables[resource]))
            )
            script.statements += self._marks.statements(resource)
            writers[-1].add_to(script, call)
        return writers
