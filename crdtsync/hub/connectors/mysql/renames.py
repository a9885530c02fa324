"""Gives rows new keys by UPDATE, so that their other columns and the rows that refer to them stay."""

from __future__ import annotations

from urllib.parse import unquote

from crdtsync.hub.connector import Result
from crdtsync.hub.connectors.mysql import keys, values
from crdtsync.hub.connectors.mysql.database import quote
from crdtsync.hub.connectors.mysql.keys import Key
from crdtsync.hub.connectors.mysql.tables import last_id
from crdtsync.hub.connectors.mysql.writer import Writer
from crdtsync.hub.connectors.sql import KEY_TAKEN
from crdtsync.hub.connectors.sql.refusals import Results

SKIPPED_IDS_MAX = 32_767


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
            if self._would_use_up_ids(index):
                refused[index] = Result("rejected", "That key would raise the table's AUTO_INCREMENT counter too far.")
                continue
            assignments = zip(map(quote, self.key.names), self.key.literals(new), strict=True)
            changes = ", ".join(f"{name} = {value}" for name, value in assignments)
            self.db.run([f"UPDATE {self.table.sql} SET {changes} WHERE {self.row_with(old)}"])
            vacated.append(old)
        for old in vacated:
            self.owners.release(keys.texts(old))
        return refused | self.read_back([index for index in batch if index not in refused])

    def _would_use_up_ids(self, index: int) -> bool:
        """A spare key, under which a row only waits, would leave the counter above it.  The hub then tries another."""
        write = self.writes[index]
        if self.key.given(write.key_data) == [unquote(part) for part in write.key.split("/")]:
            return False
        for name, value in zip(self.key.names, self.keys[index], strict=True):
            column = self.table.columns[name]
            is_roomy = values.INTEGERS.get(column.type, 8) > 2
            if column.is_numbered and value > (SKIPPED_IDS_MAX if is_roomy else 0):
                return bool(value > last_id(self.db, self.table))
        return False

    def _old_key(self, index: int) -> Key | None:
        """None if no row can have it."""
        try:
            return self.key.stored(self.writes[index].previous or {})
        except values.Unfit:
            return None
