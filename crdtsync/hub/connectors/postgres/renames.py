"""Gives rows new keys by UPDATE, so that their other columns and the rows that refer to them stay."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from typing import Any
from urllib.parse import unquote

import psycopg2

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.connectors.postgres import values
from crdtsync.hub.connectors.postgres.database import PATIENCE, Transaction, refusal
from crdtsync.hub.connectors.postgres.ids import advance_sequences
from crdtsync.hub.connectors.postgres.pgoutput import MOVE_MARK
from crdtsync.hub.connectors.postgres.writer import Stored, Writer
from crdtsync.hub.connectors.sql import KEY_TAKEN, quote, quoted
from crdtsync.hub.connectors.sql.refusals import Results

# Types that store a key as it is given, and whose equality may ignore more than that.
VERBATIM = ("text", "citext", "character varying")
# Whether a key column cannot be updated, and no other table would notice if its row were inserted again.
IS_FIXED = """
    SELECT EXISTS (SELECT FROM pg_attribute WHERE attrelid = {oid} AND attidentity = 'a' AND attname IN ({names}))
        AND NOT EXISTS (SELECT FROM pg_constraint WHERE confrelid = {oid})
"""
IS_OWNER = "SELECT pg_has_role(relowner, 'USAGE') FROM pg_class WHERE oid = {oid}"
PENDING_TRIGGERS = "55006"  # ALTER TABLE fails with this while a deferred constraint has yet to be checked


def _has_spare_key(write: Write) -> bool:
    """Such a key is near the end of its type, where no sequence must follow."""
    parts = [write.key] if len(write.key_data) == 1 else [unquote(part) for part in write.key.split("/")]
    return sorted(parts) != sorted(map(str, write.key_data.values()))


class Renamer(Writer):
    """Writes a batch in which every write has `previous`.  Refusals are narrowed down as for any other batch."""

    def write(self, writes: Sequence[Write]) -> list[Result]:
        results = super().write(writes)
        for write, result in zip(writes, results, strict=True):
            if result.status == "ok":
                self.similar_keys.vacated(write)
        return results

    def _meeting_other_keys(self, transaction: Transaction, batch: list[int]) -> Results:
        """The row under a key that only compares as equal to the new one may be the very row that moves."""
        return {}

    def _upsert(self, transaction: Transaction, batch: list[int]) -> Results:
        if self.slot:
            self._mark(transaction, batch)
            self._mark_old_keys(transaction, batch)
        names = ", ".join(map(self.db.literal, self.keys))
        copies = not self.reads_back and transaction.query(IS_FIXED.format(oid=self.table.oid, names=names))[0][0]
        lasting = [self.writes[index] for index in batch if not _has_spare_key(self.writes[index])]
        advance_sequences(self.db, self.flow, lasting, is_two_way=self.reads_back)
        with nullcontext() if copies else self._updatable_keys(transaction):
            return self._move(transaction, batch, copies=copies)

    def _mark_old_keys(self, transaction: Transaction, batch: list[int]) -> None:
        """Tell the stream which keys the rows leave; see `partition_moves.py`."""
        keys = [[str((self.writes[index].previous or {})[name]) for name in self.keys] for index in batch]
        transaction.add(self._emission(values.dumps([self.table.oid, self.keys, keys]).decode(), MOVE_MARK))

    def _refusal(self, error: psycopg2.Error) -> Result:
        return refusal(error, PENDING_TRIGGERS) if error.pgcode == PENDING_TRIGGERS else super()._refusal(error)

    @contextmanager
    def _updatable_keys(self, transaction: Transaction) -> Iterator[None]:
        """A key that is GENERATED ALWAYS can be updated within the block.  No other session sees it in that state."""
        fixed = [name for name in self.keys if self.table.columns[name].always_identity]
        if not (fixed and transaction.query(IS_OWNER.format(oid=self.table.oid))[0][0]):
            yield
            return
        altering = [f"ALTER TABLE {self.table.sql} ALTER {quote(name)} SET GENERATED" for name in fixed]
        transaction.add("; ".join([PATIENCE, *(f"{each} BY DEFAULT" for each in altering)]))
        yield
        transaction.add("; ".join(f"{each} ALWAYS" for each in altering))

    def _move(self, transaction: Transaction, batch: list[int], *, copies: bool) -> Results:
        stored: Stored = {}
        results = {}
        for index in batch:
            write = self.writes[index]
            assert write.previous is not None
            old, new = self._has_key("t", write.previous), self._has_key("t", write.key_data)
            transaction.add(self._copy(write) if copies else self._update_key(write))
            rows = f"SELECT {old}, {self.all_columns} FROM {self.table.rows} t WHERE ({old}) OR ({new}) ORDER BY 1"
            found = transaction.query(rows, as_text=True)
            if found and found[-1][0] == "t":
                results[index] = Result("rejected", KEY_TAKEN.format(table=self.flow.resource))
            elif found:
                stored[index] = found[0][1:]
        return results | (self._results(transaction, list(stored), stored) if self.reads_back and stored else {})

    def _update_key(self, write: Write) -> str:
        assignments = ", ".join(f"{quote(name)} = {self._literal(write.key_data, name)}" for name in self.keys)
        return f"UPDATE {self.table.rows} t SET {assignments} WHERE {self._can_move(write)}"

    def _copy(self, write: Write) -> str:
        """For a key that is GENERATED ALWAYS AS IDENTITY."""
        columns = [name for name, column in self.table.columns.items() if not column.generated]
        row = [self._literal(write.key_data, name) if name in self.keys else quote(name) for name in columns]
        return (
            f"WITH old AS (DELETE FROM {self.table.rows} t WHERE {self._can_move(write)} RETURNING *) "
            f"INSERT INTO {self.table.sql} ({quoted(columns)}) OVERRIDING SYSTEM VALUE SELECT {', '.join(row)} FROM old"
        )

    def _can_move(self, write: Write) -> str:
        """The table may have no unique index to see to it that the new key is free."""
        assert write.previous is not None
        other = f"{self._has_key('o', write.key_data)} AND NOT ({self._has_key('o', write.previous)})"
        return f"{self._has_key('t', write.previous)} AND NOT EXISTS (SELECT FROM {self.table.rows} o WHERE {other})"

    def _has_key(self, alias: str, key: dict[str, Any]) -> str:
        conditions = []
        for name in self.keys:
            column, text = f"{alias}.{quote(name)}", self._literal(key, name)
            conditions.append(f"{column} = {text}")
            if self.table.columns[name].type.startswith(VERBATIM):
                conditions.append(f'{column}::text COLLATE "C" = {text}')
        return " AND ".join(conditions)

    def _literal(self, key: dict[str, Any], name: str) -> str:
        """Without a cast, which would cut off a key that is too long."""
        return self.db.literal(str(key[name]))
