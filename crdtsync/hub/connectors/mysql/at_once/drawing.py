"""Carries out `DrawsAhead.draw_ahead`.

As in `mysql/drawing.py`, a *trial* inserts rows and rolls them back.  Here it must not fail, since that would end the
request.  So the server repeats one sample row for each id, ignores duplicates, and checks no foreign key.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import pymysql

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.mysql.batches import each_raw_result
from crdtsync.hub.connectors.mysql.database import LOCKED, Database, error_number, quote, text_literal
from crdtsync.hub.connectors.mysql.drawing import has_given_sql, has_row_in
from crdtsync.hub.connectors.mysql.literals import literals_of
from crdtsync.hub.connectors.mysql.queries import allows_trial, counter
from crdtsync.hub.connectors.mysql.refusals import PACKET_MARGIN
from crdtsync.hub.connectors.mysql.sessions import PROCESS
from crdtsync.hub.connectors.mysql.tables import Relation
from crdtsync.hub.connectors.numbering import Drawn
from crdtsync.hub.connectors.sql.drawing_ahead import Answers, Counter, Demand, Supply
from crdtsync.hub.connectors.sql.single_requests import (
    BYTES_MAX,
    UNWRITABLE,
    KnownTables,
    log_refusal,
    require_sendable,
)

GIVEN, COUNT, STEP = "@crdtsync_given", "@crdtsync_count", "CAST(@@auto_increment_increment AS SIGNED)"
INSERTING = "EXECUTE crdtsync_trial"


def draw_ahead(
    db: Database, known: KnownTables[Relation], queries: Sequence[str], demands: Sequence[Demand]
) -> Answers | None:
    resources, answers = [demand.flow.resource for demand in demands], None
    try:
        known.learn(resources)
        trials = [_Trial(db, known.tables[demand.flow.resource], demand) for demand in demands]
        with db.held():
            answers = _ask(db, queries, trials)
    except UNWRITABLE:
        pass
    if answers is None or None in answers.supplies:
        known.forget(resources)
    return answers


def _ask(db: Database, queries: Sequence[str], trials: list[_Trial]) -> Answers | None:
    """After an error it still reports the ids that were drawn, so that the steps can use them."""
    statements, ends = [f"{db.row_waits(0)}, lock_wait_timeout = 1, foreign_key_checks = 0", *queries], []
    for trial in trials:
        statements += [*trial.statements(), trial.outcome_sql("LAST_INSERT_ID()"), "ROLLBACK"]
        ends.append(len(statements) - 2)
    results, error = _run(db, statements)
    if error is not None and len(results) <= len(queries):
        if error_number(error) in LOCKED:
            raise error
        return None
    if error is not None and statements[len(results)] == INSERTING:
        results += [[], list(db.raw_rows(trials[ends.index(len(results) + 1)].outcome_sql("0")))]
    supplies = [
        trial.supply(results[end][0]) if end < len(results) else None for trial, end in zip(trials, ends, strict=True)
    ]
    return Answers(results[1 : len(queries) + 1], supplies)


def _run(db: Database, statements: list[str]) -> tuple[list[list[Any]], pymysql.MySQLError | None]:
    """Return the results up to the server's first error, and that error.  The session has its usual settings again."""
    restoring, results = f"{db.usual_waits}, foreign_key_checks = 1", list[list[Any]]()
    require_sendable(text := ";".join([*statements, restoring]), db.server.packet_max - PACKET_MARGIN)
    try:
        results.extend(each_raw_result(db, text))
    except pymysql.MySQLError as error:
        if not db.session.connection.open:
            raise
        try:
            db.run(["ROLLBACK", restoring])
        except pymysql.MySQLError:
            db.session.close()
            raise
        log_refusal(db.fence.system, error_number(error))
        return results, error if len(results) < len(statements) else None
    return results, None


class _Trial:
    def __init__(self, db: Database, table: Relation, demand: Demand) -> None:
        self._db, self._table, self._demand, self._id = db, table, demand, sql.key_columns(demand.flow)[0]
        self._last = counter(table.full_name)

    def statements(self) -> list[str]:
        """Opening the table keeps migrations away.  Raises Unfit."""
        table, sample = self._table, min(map(self._literals, self._demand.samples), key=lambda row: len(str(row)))
        head = f"INSERT IGNORE INTO {table.sql} ({table.quoted(sample)}) VALUES "
        row = f",({','.join(sample.values())})"
        room = min(self._db.server.packet_max - PACKET_MARGIN, BYTES_MAX) - len(head.encode())
        count = self._demand.count_sql(Counter(table.sql, table.sql, quote(self._id), GIVEN, STEP, _count_given))
        insert = f"concat({text_literal(head)}, substr(repeat({text_literal(row)}, {COUNT}), 2))"
        return [
            "START TRANSACTION",
            f"SELECT LAST_INSERT_ID(0) + count(*) INTO @crdtsync_unused FROM {table.sql} WHERE false FOR UPDATE",
            f"SELECT IF({allows_trial(table.full_name, self._id)}, {self._last}, NULL) INTO {GIVEN}",
            f"SELECT CAST({count} AS SIGNED) INTO {COUNT}",
            f"SET {COUNT} = IF({GIVEN} IS NOT NULL AND {COUNT} <= {room // len(row.encode())}, {COUNT}, NULL)",
            f"SET @crdtsync_trial = IF({COUNT} > 0, {insert}, 'DO 0')",
            "PREPARE crdtsync_trial FROM @crdtsync_trial",
            INSERTING,
        ]

    def _literals(self, row: Mapping[str, Any]) -> dict[str, str]:
        columns = [column for name in row if not (column := self._table.columns[name]).generated]
        is_copy = self._demand.flow.copies_table
        literals = {each.name: literals_of(each, [row[each.name]], has_stand_ins=is_copy)[0] for each in columns}
        return literals | {self._id: "NULL"}

    def outcome_sql(self, first_id: str) -> str:
        return f"SELECT {PROCESS} p, {COUNT} c, {GIVEN} g, {STEP} s, {first_id} f, {self._last} l"

    def supply(self, outcome: Sequence[Any]) -> Supply | None:
        """An insert draws the ids of all its rows at once.  It tells the first one only if it has stored a row."""
        if None in outcome:
            return None
        process, (count, given, step, first, last) = outcome[0].decode(), map(int, outcome[1:])
        if first:
            ids = range(first, min(first + count * step, last + 1), step)
            own = range(given + 1 if given < first <= given + step else first, ids.stop)
        else:
            ids, own = range(0), range(given + 1, last + 1)
            if not count or len(own) // step != count or has_row_in(self._db, self._table, self._id, own):
                own = range(last + 1, last + 1)
            elif step == 1:
                ids = own
        return Supply(Drawn(own, self._table.sql, process), ids, has_given_sql(self._table, process, own.stop - 1))


def _count_given(ids: str) -> str:
    return f"INTERVAL({GIVEN}, {ids})"
