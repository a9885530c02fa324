"""Commits the numbers of deliveries, and fences them; see `sql/delivery_numbers.py`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress

from psycopg2 import errors

from crdtsync.hub.connectors.sql import delivery_numbers, literal
from crdtsync.hub.kit.delivery_numbers import FENCED, DeliveryNumber, Fenced, Reserve, Sender

MAY_RUN_BLOCKS = "SELECT 1 FROM pg_language WHERE lanname = 'plpgsql' AND has_language_privilege(oid, 'USAGE')"


def storing_sql(number: DeliveryNumber) -> str:
    """Return a statement that fails if the number is fenced, with an error that blames no row."""
    refusal = f"RAISE transaction_rollback USING MESSAGE = {literal(FENCED)}"
    return f"DO $$BEGIN {delivery_numbers.update_sql(number)}; IF NOT FOUND THEN {refusal}; END IF; END$$"


class PostgresNumbers:
    def __init__(self, query: delivery_numbers.Query, on_error: Callable[[], AbstractContextManager[None]]) -> None:
        self._query, self._on_error, self.sender = query, on_error, Sender()

    def read(self, hub: str) -> dict[int, int] | None:
        with self._on_error(), suppress(errors.UndefinedTable, errors.InsufficientPrivilege):
            return delivery_numbers.read(self._query, hub)
        return None

    def fence(self, hub: str, writers: int, reserve: Reserve) -> Fenced | None:
        with self._on_error(), suppress(errors.UndefinedTable, errors.InsufficientPrivilege):
            if self._query(MAY_RUN_BLOCKS):
                return delivery_numbers.fence(self._query, hub, writers, reserve)
        return None
