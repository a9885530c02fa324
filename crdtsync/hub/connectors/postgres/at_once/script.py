"""The statements of one transaction, which are sent together with its COMMIT.

The client library returns only the last result of a request.  So each earlier one is kept in a setting of the session,
and a query after the COMMIT fetches them all.  No lock is then held while they travel.
"""

from __future__ import annotations

import json
from typing import Any

import psycopg2
from psycopg2 import errors

from crdtsync.hub.connectors.postgres.database import REFUSALS, Database
from crdtsync.hub.connectors.postgres.delivery_numbers import storing_sql
from crdtsync.hub.connectors.sql.single_requests import log_refusal, require_sendable

LOCKED = (errors.LockNotAvailable, errors.DeadlockDetected)
UNEXPECTED = "crdtsync has met something unexpected, and repeats its delivery step by step"  # for the server's log


def requirement(condition: str) -> str:
    """Return an expression that fails unless the condition is true."""
    return f"(CASE WHEN {condition} THEN '0' ELSE '{UNEXPECTED}' END)::int"


class Script:
    def __init__(self, db: Database) -> None:
        self._db = db
        self.checks: list[str] = []  # these run first, while no row is locked
        self.statements: list[str] = []
        self._answers: dict[str, list[Any]] = {}  # by the name of their setting

    def keeping(self, answer: list[Any], item: str) -> str:
        """Return an aggregate that collects an expression.  After the commit, its values are appended to `answer`."""
        self._answers[name := f"crdtsync.answer_{len(self._answers)}"] = answer
        kept = f"set_config('{name}', coalesce(json_agg({item}), '[]')::text, false)"
        return f"length(convert_to({kept}, 'UTF8'))"  # a text that cannot be sent must fail before the commit

    def commit(self) -> bool:
        """Return False if the server has refused it.  Raises NeedsSteps, and the errors of locks and connections."""
        db, body = self._db, "; ".join(["BEGIN", "SET CONSTRAINTS ALL DEFERRED", *self.checks, *self.statements])
        require_sendable(body)
        names = f"unnest('{{{','.join(self._answers)}}}'::text[]) name"
        fetch = f"SELECT name, current_setting(name), set_config(name, '', false) FROM {names}"
        db.fence.require_term()
        try:
            with db.numbers.sender.committing() as numbers:
                rows = db.query("; ".join([body, *map(storing_sql, numbers), "COMMIT", fetch]))
        except psycopg2.Error as error:
            if is_before_commit := db.in_transaction:
                db.query("ROLLBACK")
            if isinstance(error, LOCKED) or not (is_before_commit or (error.pgcode or "").startswith(REFUSALS)):
                raise
            log_refusal(db.fence.system, error.pgcode)
            return False
        for name, text, _ in rows:
            self._answers[name] += json.loads(text)
        return True
