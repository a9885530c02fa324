"""Keeps writes away from the rows of other keys that a table takes for the same.

An integer or char(n) column converts a key, and the result is known without the server.  With citext or a
nondeterministic collation only the server can compare, so it is asked for the keys that it has.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from crdtsync.hub._native import column_values, plain_numbers
from crdtsync.hub.connector import Result, Write
from crdtsync.hub.connectors.postgres.relations import Column, Relation
from crdtsync.hub.connectors.sql.row_owners import RowOwners

INTEGER = re.compile(r"\s*[-+]?[0-9]{1,100}\s*")


class SimilarKeys:
    def __init__(self, table: Relation, keys: list[str], owners: RowOwners, *, is_read: bool) -> None:
        self._keys, self._columns = keys, [table.columns[name] for name in keys]
        self._owners, self._is_read = owners, is_read
        self.needs_lookup = any(column.lenient for column in self._columns)

    def converted(self, writes: Sequence[Write]) -> dict[int, Result]:
        """By index, the results of the writes whose keys become those of other records."""
        if self._are_all_unchanged(writes):
            return {}
        results = {}
        for index, write in enumerate(writes):
            given = self._given(write)
            stored = self._stored_forms(given)
            if not self._owners.allow(write, given, stored, is_converted=True):
                results[index] = self._owners.refusal(write)
            elif write.deleted:
                self._owners.release(stored)
        return results

    def vacated(self, write: Write) -> None:
        """The write's row has left the key `previous`."""
        old = self._stored_forms([str((write.previous or {})[name]) for name in self._keys])
        if old != self._stored_forms(self._given(write)):
            self._owners.release(old)

    def _are_all_unchanged(self, writes: Sequence[Write]) -> bool:
        """Whether the table stores each key as it is given.  This decodes no packed write."""
        if self._owners.has_claims:
            return False
        for name, column in zip(self._keys, self._columns, strict=True):
            if column.fixed_length or (column.parser is int and plain_numbers(writes, name) is None):
                texts = set(map(str, column_values(writes, name)))
                if any(self._stored_form(column, text) != text for text in texts):
                    return False
        return True

    def compared(self, writes: Sequence[Write], found: list[Sequence[str]], *, deletes: bool) -> dict[int, Result]:
        """The same for the rows that the server has `found`: each is the index of a write, and then a row's key.

        `deletes`: the batch's deletions remove their rows before the other writes.
        """
        rows = [(int(index), tuple(key)) for index, *key in found]
        leaving = {key for index, key in rows if deletes and writes[index].deleted and self._is_own(writes[index], key)}
        others = {
            index
            for index, key in rows
            if not self._is_own(writes[index], key) and (writes[index].deleted or key not in leaving)
        }
        return {index: self._owners.refusal(writes[index]) for index in others}

    def _given(self, write: Write) -> list[str]:
        return [str(write.key_data[name]) for name in self._keys]

    def _is_own(self, write: Write, key: Sequence[str]) -> bool:
        parts = zip(self._columns, self._stored_forms(self._given(write)), self._stored_forms(key), strict=True)
        return all(given == stored for column, given, stored in parts if column.lenient)

    def _stored_forms(self, texts: Sequence[str]) -> tuple[str, ...]:
        return tuple(map(self._stored_form, self._columns, texts))

    def _stored_form(self, column: Column, text: str) -> str:
        if column.parser is int and INTEGER.fullmatch(text):
            return str(int(text))
        if length := column.fixed_length:  # the hub reads the padding, but few sources have it
            return text.rstrip(" ").ljust(length if self._is_read else 0)
        return text
