"""What `crdtsync hub check` finds in a MySQL system.  A finding ends with the SQL that fixes it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pymysql

from crdtsync.hub.connector import Problem, Unavailable
from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.mysql import cascades, horizon, marks, requirements
from crdtsync.hub.connectors.mysql.binlog import BinaryLog, NotInLog
from crdtsync.hub.connectors.mysql.database import DENIED, Ignoring, error_number, quote, quoted, text_literal
from crdtsync.hub.connectors.mysql.horizon import LogStatus
from crdtsync.hub.connectors.mysql.keys import BINARY
from crdtsync.hub.connectors.mysql.schema import Schema
from crdtsync.hub.connectors.mysql.snapshot import paging_key
from crdtsync.hub.connectors.mysql.tables import MissingTable, Name, Relation, qualified
from crdtsync.hub.connectors.sql import fences, table_modes
from crdtsync.hub.spec import Flow

RETENTION_MIN = 86_400  # s
KEY_TYPE = "VARCHAR(255)"
HISTORY_TYPES = {"timestamptz": "DATETIME(6)", "boolean": "BOOLEAN", "bigint": "BIGINT"}


class Checker:
    """It finds missing privileges by trying statements that cannot change anything, so roles count too."""

    def __init__(self, schema: Schema) -> None:
        self._db, self._tables, self._flows = schema.db, schema.tables, schema.flows
        user, _, host = self._db.one("SELECT CURRENT_USER()").rpartition("@")
        self._user = f"{text_literal(user)}@{text_literal(host)}"
        self._status: LogStatus | None = None

    def problems(self) -> Iterator[Problem]:
        if any(flow.inbound for flow in self._flows):
            yield from self._log()
        if marks.are_needed(self._flows):
            yield from self._marks()
        for flow in self._flows:
            yield from self._flow(flow)

    def fence_problems(self) -> Iterator[Problem]:
        if grant := self._grant_for_own_table(fences.TABLE, "token"):
            yield Problem(f"The user cannot store the tokens of leases in {fences.TABLE}. Run: {grant}", key="url")

    def _grant_for_own_table(self, resource: str, column: str) -> str:
        """What the user lacks to keep a table of the hub's, or an empty string."""
        name = self._tables.name_of(resource)
        table = qualified(name)
        statements = [f"SELECT * FROM {table}", f"INSERT INTO {table} () VALUES ()", f"UPDATE {table} SET {column} = 0"]
        if all(map(self._may, statements)) and (self._tables.find(name) is not None or self._may_create(name)):
            return ""
        return self._grant("CREATE, SELECT, INSERT, UPDATE", table)

    def _is_denied(self, statement: str) -> bool:
        try:
            self._db.query(statement)
        except pymysql.MySQLError as error:
            return error_number(error) in DENIED
        return False

    def _may(self, statement: str) -> bool:
        """The server checks the privileges of a statement as it prepares it."""
        return not self._is_denied(f"PREPARE crdtsync FROM {text_literal(statement)}")

    def _grant(self, privileges: str, on: str) -> str:
        return f"GRANT {privileges} ON {on} TO {self._user};"

    # -- the server

    def _log(self) -> Iterator[Problem]:
        obstacles = list(requirements.server_obstacles(self._db))
        yield from (Problem(obstacle, key="url") for obstacle in obstacles)
        if not self._db.one("SELECT @@log_bin"):
            return
        with Ignoring(*DENIED):
            self._status = horizon.log_status(self._db)
        if self._status is None or self._is_refused_the_log():
            grant = self._grant("REPLICATION SLAVE, REPLICATION CLIENT", "*.*")
            yield Problem(f"The user cannot read the binary log. Run: {grant}", key="url")
        query = "SHOW GLOBAL VARIABLES LIKE 'binlog_expire_logs_seconds'"
        for name, seconds in self._db.query(query):
            if 0 < int(seconds) < RETENTION_MIN:
                fix = f"SET {'GLOBAL' if self._db.server.is_mariadb else 'PERSIST'} {name} = {7 * RETENTION_MIN};"
                message = f"The server keeps its log for {seconds} s. A longer stop of the hub is a gap. Run: {fix}"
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
        return self._may(f"CREATE TABLE {qualified(name)} (id INT)")

    # -- a flow

    def _flow(self, flow: Flow) -> Iterator[Problem]:
        name = self._tables.name_of(flow.resource)
        if flow.table_like and not self._may_create(name):
            grant = self._grant("ALL", f"{quote(name[0])}.*")
            yield Problem(f"The user cannot create tables in {name[0]}. Run: {grant}", flow, "table_like")
        try:
            table = self._tables.require(flow.resource)
        except MissingTable as error:
            yield Problem(f"{error} Choose the types, then run: {_create_table(flow, name)}", flow, "resource")
            return
        except Unavailable as error:
            yield Problem(str(error), flow, "resource")
            return
        except pymysql.MySQLError as error:
            if error_number(error) not in DENIED:
                raise
            grant = self._grant(", ".join(_privileges(flow, qualified(name), "id")), qualified(name))
            fix = f"Choose the types if it is missing, then run: {_create_table(flow, name)} {grant}"
            yield Problem(f"The table {flow.resource} is missing, or hidden from the user. {fix}", flow, "resource")
            return
        needed = _privileges(flow, table.sql, next(iter(table.columns)))
        if lacking := ", ".join(privilege for privilege, statement in needed.items() if not self._may(statement)):
            yield Problem(
                f"The user lacks privileges on {name[1]}. Run: {self._grant(lacking, table.sql)}", flow, "resource"
            )
        if flow.outbound and (obstacle := requirements.engine_obstacle(table)):
            yield Problem(obstacle, flow, "resource")
        yield from _columns(flow, table)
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
                    f"Changes of {name[1]} cascade to {table.name[1]}. The hub cannot see whether those of other "
                    f"tables cascade to {name[1]}. Run: {self._grant('SELECT', qualified(name))}"
                )
                yield Problem(message, flow, "resource", warning=True)


def _privileges(flow: Flow, table: str, column: str) -> dict[str, str]:
    """Those that a flow needs, each with a statement that needs it."""
    statements = {"SELECT": f"SELECT * FROM {table}"}
    if flow.outbound and (flow.creates or flow.options.mode == "history"):
        statements["INSERT"] = f"INSERT INTO {table} () VALUES ()"
    if flow.outbound:
        statements["UPDATE"] = f"UPDATE {table} SET {quote(column)} = DEFAULT"
    if flow.outbound and flow.deletes:
        statements["DELETE"] = f"DELETE FROM {table}"
    return statements


def _own_columns(flow: Flow) -> dict[str, str]:
    """The columns that a flow's mode needs, with their types."""
    options = flow.options
    if options.mode == "outbox":
        ordered = {options.order_column: "DATETIME(6) NOT NULL DEFAULT NOW(6)"} if options.order_column else {}
        typed = {options.type_column: "TEXT"} if options.delete_types else {}
        return {**ordered, options.id_column: "SERIAL", **typed}
    history = options.history_columns if options.mode == "history" else {}
    return {name: HISTORY_TYPES[kind] for name, kind in history.items()}


def _create_table(flow: Flow, name: Name) -> str:
    keys = dict.fromkeys(sql.key_columns(flow), KEY_TYPE)
    columns = dict.fromkeys(sql.named_columns(flow), "TEXT") | keys | _own_columns(flow)
    definitions = ", ".join(f"{quote(column)} {kind}" for column, kind in columns.items())
    primary = quoted(table_modes.primary_key(flow))
    return f"CREATE TABLE IF NOT EXISTS {qualified(name)} ({definitions}, PRIMARY KEY ({primary}));"


def _columns(flow: Flow, table: Relation) -> Iterator[Problem]:
    def add_column(name: str, kind: str) -> str:
        return f"ALTER TABLE {table.sql} ADD COLUMN {quote(name)} {kind};"

    own = _own_columns(flow)
    yield from table_modes.column_problems(flow, table.name[1], table.columns, own, add_column)
    required = [
        name
        for name, column in table.columns.items()
        if not (column.nullable or column.default is not None or column.is_numbered or column.is_computed)
    ]
    yield from table_modes.unfilled_columns(flow, table.name[1], [name for name in required if name not in own])


def _key(flow: Flow, table: Relation) -> Iterator[Problem]:
    keys, options, name = sql.key_columns(flow), flow.options, table.name[1]
    for key in (key for key in keys if key in flow.key_paths and flow.inbound and table.columns[key].type in BINARY):
        advice = f"Add a unique column that is generated as HEX({quote(key)}), and read the table by that."
        yield Problem(f"A key must be text or a number, but {name}.{key} is binary. {advice}", flow, "key")
    if options.mode == "outbox":
        order = paging_key(table)
        if flow.backfill and not options.order_column and not (order and table.columns[order[0]].is_numbered):
            message = f"The key of {name} may not order its rows. Set `order_column`, or backfill = false."
            yield Problem(message, flow, "mode", warning=True)
    elif options.mode == "history":
        if table.is_unique(keys):
            message = f"An index of {name} allows only one row for each key. Add {options.valid_from_column} to it."
            yield Problem(message, flow, "key")
        if not any(set(index.columns[: len(keys)]) == set(keys) for index in table.indexes):
            fix = f"ALTER TABLE {table.sql} ADD INDEX ({quoted(keys)});"
            yield Problem(f"Every write would read all of {name}. Run: {fix}", flow, "key", warning=True)
    elif not table.is_unique(keys):
        long = [key for key in keys if table.columns[key].type.endswith("text")]
        steps = [*(f"MODIFY {quote(key)} {KEY_TYPE} NOT NULL" for key in long), f"ADD UNIQUE ({quoted(keys)})"]
        fix = f"ALTER TABLE {table.sql} {', '.join(steps)};"
        message = f"The key of {name} is not unique, so several rows can be one record. Run: {fix}"
        yield Problem(message, flow, "key", warning=not flow.outbound)
