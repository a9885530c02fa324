"""Gives rows new keys by UPDATE, so that their other columns and the rows that refer to them stay."""

from __future__ import annotations

from crdtsync.hub.connector import Result
from crdtsync.hub.connectors.mysql import keys, values
from crdtsync.hub.connectors.mysql.database import quote
from crdtsync.hub.connectors.mysql.keys import Key
from crdtsync.hub.connectors.mysql.writer import Results, Writer
from crdtsync.hub.connectors.sql import KEY_TAKEN


class Renamer(Writer):
    """Writes a batch in which every write has `previous`.  Refusals are narrowed down as for any other batch."""

    def apply(self, batch: list[int]) -> Results:
        refused, vacated = {}, []
        for index in batch:
            old, new = self._old_key(index), self.keys[index]
            if old is None or old == new or old not in self.lock([old]):
                continue
            if self.lock([new]) - {old}:  # the row under a key that only compares as equal may be the one that moves
                refused[index] = Result("rejected", KEY_TAKEN.format(table=self.flow.resource))
                continue
            assignments = zip(map(quote, self.key.names), self.key.literals(new), strict=True)
            changes = ", ".join(f"{name} = {value}" for name, value in assignments)
            self.db.run([f"UPDATE {self.table.sql} SET {changes} WHERE {self.row_with(old)}"])
            vacated.append(old)
        for old in vacated:
            self.owners.release(keys.texts(old))
        return refused | self.read_back([index for index in batch if index not in refused])

    def _old_key(self, index: int) -> Key | None:
        """None if no row can have it."""
        try:
            return self.key.stored(self.writes[index].previous or {})
        except values.Unfit:
            return None
