"""What `crdtsync hub check` finds in a MySQL system.  A finding ends with the SQL that fixes it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress

import pymysql

from crdtsync.hub.connector import Problem, Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.mysql import cascades, horizon, marks, requirements
from crdtsync.hub.connectors.mysql.binlog import BinaryLog, NotInLog
from crdtsync.hub.connectors.mysql.database import DENIED, Ignoring, error_number, quote, text_literal
from crdtsync.hub.connectors.mysql.horizon import LogStatus
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.snapshot import paging_key
from crdtsync.hub.connectors.mysql.tables import Name, Relation, qualified
from crdtsync.hub.connectors.sql import checks, fences, hub_marks
from crdtsync.hub.connectors.sql.tables import MissingTable, NoTable
from crdtsync.hub.spec import Flow

TYPES = checks.Types(text="TEXT", key="VARCHAR(255)", serial="SERIAL", moment="DATETIME(6)", now="NOW(6)")


class Checker:
    """It finds missing privileges by trying statements that cannot change anything, so roles count too."""

    def __init__(self, schema: Schema) -> None:
        self._db, self._tables, self._flows = schema.db, schema.tables, schema.flows
        self._reader = schema.reader
        user, _, host = self._reader.user().rpartition("@")
        self._user = f"{text_literal(user)}@{text_literal(host)}"
        self._status: LogStatus | None = None

    def problems(self) -> Iterator[Problem]:
        if any(flow.inbound for flow in self._flows):
            yield from self._log()
        if marks.are_needed(self._flows):
            yield from self._marks()
        self._reader.expect([_prepared(each) for flow in self._flows for each in self._trials_for(flow)])
        for flow in self._flows:
            yield from self._flow(flow)

    def _trials_for(self, flow: Flow) -> Iterator[str]:
        """Yield the statements that `_flow` is going to try."""
        if flow.may_create_table:
            yield _creation(self._tables.name_of(flow.resource))
        with Ignoring(*DENIED), suppress(NoTable):
            table = self._tables.require(flow.resource)
            yield from _trials(checks.privileges(flow), table.sql, next(iter(table.columns))).values()

    def fence_problems(self) -> Iterator[Problem]:
        if grant := self._grant_for_own_table(fences.TABLE, "token"):
            yield Problem(f"The user cannot store the tokens of leases in {fences.TABLE}. Run: {grant}", key="url")

    def mark_problems(self) -> Iterator[Problem]:
        if grant := self._grant_for_own_table(hub_marks.TABLE, "counter"):
            yield Problem(f"{hub_marks.UNMARKED} Run: {grant}", key="url")

    def _grant_for_own_table(self, resource: str, column: str) -> str:
        """What the user lacks to keep a table of the hub's, or an empty string."""
        name = self._tables.name_of(resource)
        lacking = self._lacking(["SELECT", "INSERT", "UPDATE"], qualified(name), column)
        if not lacking and (self._tables.find(name) is not None or self._may_create(name)):
            return ""
        return self._grant("CREATE, SELECT, INSERT, UPDATE", qualified(name))

    def _may(self, statement: str) -> bool:
        """The server checks the privileges of a statement as it prepares it."""
        try:
            self._reader.rows(_prepared(statement))
        except pymysql.MySQLError as error:
            return error_number(error) not in DENIED
        return True

    def _lacking(self, privileges: list[str], table: str, column: str) -> list[str]:
        """Those of some privileges on a table that the user does not have."""
        return [privilege for privilege, trial in _trials(privileges, table, column).items() if not self._may(trial)]

    def _grant(self, privileges: str, on: str) -> str:
        return f"GRANT {privileges} ON {on} TO {self._user};"

    # -- the server

    def _log(self) -> Iterator[Problem]:
        obstacles = list(requirements.server_obstacles(self._reader))
        yield from (Problem(obstacle, key="url") for obstacle in obstacles)
        if not self._db.one("SELECT @@log_bin"):
            return
        with Ignoring(*DENIED):
            self._status = horizon.log_status(self._reader)
        if self._status is None or self._is_refused_the_log():
            grant = self._grant("REPLICATION SLAVE, REPLICATION CLIENT", "*.*")
            yield Problem(f"The user cannot read the binary log. Run: {grant}", key="url")
        if message := requirements.short_retention(self._db, self._user):
            yield Problem(message, key="url", warning=True)

    def _is_refused_the_log(self) -> bool:
        try:
            with closing(BinaryLog(self._db, horizon.logged(self._db), follows=False)) as log:
                next(log.to_the_end(), None)
        except NotInLog:
            return False
        except Unavailable as error:
            if "denied" not in str(error):
                raise
            return True
        return False

    def _marks(self) -> Iterator[Problem]:
        name = self._tables.name_of(marks.TABLE)
        if grant := self._grant_for_own_table(marks.TABLE, "writes"):
            yield Problem(f"The user cannot mark the hub's own writes in {marks.TABLE}. Run: {grant}", key="url")
        if self._status is not None and (obstacle := requirements.filter_obstacle(name[0], self._status)):
            yield Problem(obstacle, key="url")

    def _may_create(self, name: Name) -> bool:
        return self._may(_creation(name))

    # -- a flow

    def _flow(self, flow: Flow) -> Iterator[Problem]:
        name = self._tables.name_of(flow.resource)
        if flow.may_create_table and not self._may_create(name):
            grant = self._grant("ALL", f"{quote(name[0])}.*")
            yield Problem(f"The user cannot create tables in {name[0]}. Run: {grant}", flow, "table_like")
        create = f"CREATE TABLE IF NOT EXISTS {qualified(name)} {checks.new_table(flow, TYPES, quote)};"
        try:
            table = self._tables.require(flow.resource)
        except MissingTable as error:
            yield Problem(f"{error} Choose the types, then run: {create}", flow, "resource")
            return
        except Unavailable as error:
            yield Problem(str(error), flow, "resource")
            return
        except pymysql.MySQLError as error:
            if error_number(error) not in DENIED:
                raise
            grant = self._grant(", ".join(checks.privileges(flow)), qualified(name))
            fix = f"Choose the types if it is missing, then run: {create} {grant}"
            yield Problem(f"The table {flow.resource} is missing, or hidden from the user. {fix}", flow, "resource")
            return
        if lacking := self._lacking(checks.privileges(flow), table.sql, next(iter(table.columns))):
            grant = self._grant(", ".join(lacking), table.sql)
            yield Problem(f"The user lacks privileges on {table.name}. Run: {grant}", flow, "resource")
        if flow.outbound and (obstacle := requirements.engine_obstacle(table, flow)):
            yield Problem(obstacle, flow, "resource")
        given = (column for column in table.columns.values() if not (column.is_numbered or column.generated))
        required = [column.name for column in given if not column.nullable and column.default is None]
        yield from checks.server_column_problems(flow, table, TYPES, required)
        if set(sql.key_columns(flow)) <= table.columns.keys():
            yield from _key(flow, table)
        if flow.inbound:
            yield from self._readable(flow, table)

    def _readable(self, flow: Flow, table: Relation) -> Iterator[Problem]:
        if self._status is not None and (obstacle := requirements.table_obstacle(table, self._status)):
            yield Problem(obstacle, flow, "resource")
        for name, parent in cascades.ancestry(self._tables, [table]).items():
            if parent is None and not self._may(f"SELECT * FROM {qualified(name)}"):
                message = (
                    f"Changes of {name[1]} cascade to {table.name}. The hub cannot see whether those of other "
                    f"tables cascade to {name[1]}. Run: {self._grant('SELECT', qualified(name))}"
                )
                yield Problem(message, flow, "resource", warning=True)


def _prepared(statement: str) -> str:
    return f"PREPARE crdtsync FROM {text_literal(statement)}"


def _creation(name: Name) -> str:
    return f"CREATE TABLE {qualified(name)} (id INT)"


def _trials(privileges: list[str], table: str, column: str) -> dict[str, str]:
    """Return a statement that needs each privilege."""
    statements = {
        "SELECT": f"SELECT * FROM {table}",
        "INSERT": f"INSERT INTO {table} () VALUES ()",
        "UPDATE": f"UPDATE {table} SET {quote(column)} = NULL",
        "DELETE": f"DELETE FROM {table}",
    }
    return {privilege: statements[privilege] for privilege in privileges}


def _key(flow: Flow, table: Relation) -> Iterator[Problem]:
    keys, order = sql.key_columns(flow), paging_key(table)
    alter, index = f"ALTER TABLE {table.sql}", f"({table.quoted(keys)});"
    long = [key for key in keys if table.columns[key].type.endswith("text")]
    shorten = "".join(f"MODIFY {quote(key)} {TYPES.key} NOT NULL, " for key in long)
    fixes = f"{alter} {shorten}ADD UNIQUE {index}", f"{alter} ADD INDEX {index}"
    orders_rows = bool(order) and table.columns[order[0]].is_numbered
    yield from checks.server_key_problems(flow, table, *fixes, orders_rows=orders_rows)
