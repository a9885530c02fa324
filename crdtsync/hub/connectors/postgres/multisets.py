"""Writes to a table without a key.  See `connectors/sql/multisets.py`."""

from __future__ import annotations

from functools import partial

from crdtsync.hub.connectors.postgres.database import Transaction
from crdtsync.hub.connectors.postgres.ids import advance_sequences
from crdtsync.hub.connectors.postgres.whole_rows import PostgresRows
from crdtsync.hub.connectors.postgres.writer import Writer
from crdtsync.hub.connectors.sql import quoted
from crdtsync.hub.connectors.sql.dialect import Row
from crdtsync.hub.connectors.sql.multisets import Data, Multiset
from crdtsync.hub.connectors.sql.refusals import Results


class MultisetWriter(Writer):
    def _upsert(self, transaction: Transaction, batch: list[int]) -> Results:
        if self.slot:
            self._mark_all_rows(transaction)
        transaction.query("SELECT")  # which begins it for the statements that do not go through it
        writes = {index: self.writes[index] for index in batch}
        multiset = Multiset(PostgresRows(self.db, [self.flow]), self.flow, self.owners.notes)
        return multiset.write(writes, partial(self._insert_copies, transaction))

    def _insert_copies(self, transaction: Transaction, new: list[tuple[int, Data]]) -> list[Row] | None:
        indexes = [index for index, _ in new]
        advance_sequences(self.db, self.flow, [self.writes[i] for i in indexes], is_two_way=self.reads_back)
        are_final = not (self.table.reactive or self.db.unchecked_codec)
        returning = f" RETURNING {quoted(self.table.columns)}" if are_final else ""
        stored = []
        for rows in self._row_sets(indexes, [row for _, row in new]):
            stored += transaction.query(self._insertion(rows.columns, rows.relation) + returning, as_text=True)
        return stored if are_final else None
