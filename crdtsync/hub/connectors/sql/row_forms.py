"""Tells apart the rows of a table without a key that have one name; see `row_names`.

A name is alike in every kind of database, so it ignores the *form* of a value: whether it is NULL or JSON's null, how a
document is spelled, and how a text spells a time.  An update of only that keeps the row's record, and changes a field.

A record has one form for all its copies.  So a row whose copies have several forms is refused until they have one.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from crdtsync.hub.connectors.sql.dialect import Row, SqlRows
from crdtsync.hub.connectors.sql.row_names import CLOCK, MOMENT
from crdtsync.hub.kit.json_null import JsonText, loads_exactly, parsed
from crdtsync.hub.spec import Flow


class RowForms:
    def __init__(self, db: SqlRows[Any], flow: Flow, table: Any) -> None:
        self._db, self._flow, self._table = db, flow, table
        self._json = db.json_columns(table)
        self.columns = [  # whose values may have several forms.  "other" includes char(n) and citext
            name
            for name, column in table.columns.items()
            if not column.generated and (name in self._json or db.kind_of(table, name) in ("text", "other"))
        ]

    def of(self, data: Mapping[str, Any]) -> str:
        """Return a text that is the same for the copies of a row which have the same form."""
        return repr([data.get(name) for name in self.columns])

    def may_vary(self, data: Mapping[str, Any]) -> bool:
        """Return whether another copy of a row could have another form."""
        texts = (value for name in self.columns if type(value := data.get(name)) is str)
        return bool(self._json) or any(MOMENT.fullmatch(text) or CLOCK.fullmatch(text) for text in texts)

    def lacking(self, row: Row, written: Mapping[str, Any]) -> dict[str, Any]:
        """Return the values of a write that a row with the write's name has in another form."""
        if not (names := [name for name in self.columns if name in written]):
            return {}
        raw = dict(zip(self._table.columns, row, strict=True))
        data = self._db.data(self._table, self._flow.resource, row)
        return {name: written[name] for name in names if self._differs(name, raw[name], data[name], written[name])}

    def _differs(self, name: str, raw: Any, found: Any, written: Any) -> bool:
        """The `raw` value decides about JSON, since a table that is only written is not read as exact text."""
        if name not in self._json:
            return type(found) is type(written) is str and found != written
        if written is None:  # a column that cannot be NULL gets JSON's null for it
            return raw is not None and self._table.columns[name].nullable
        if raw is None:
            return True
        if self._json[name] and self._flow.keeps_json_text and type(raw) in (str, bytes):
            text = raw if type(raw) is str else raw.decode(errors="replace")
            return bool(text != written.text if type(written) is JsonText else loads_exactly(text) != written)
        return bool(parsed(found) != parsed(written))
