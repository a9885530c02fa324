"""What a flow asks of the rows of one file: which columns, a key that no other row has, and numbers that are clear."""

from __future__ import annotations

import logging
from collections.abc import Generator, Iterable
from contextlib import closing
from typing import Any

import jmespath

from crdtsync.files import Layout, Reading, Row, Table
from crdtsync.files.grid import TOTALS
from crdtsync.files.keys import KeyIndex
from crdtsync.files.notation import Ambiguous, Notation
from crdtsync.hub.kit import expressions, jsontext
from crdtsync.hub.spec import Flow

log = logging.getLogger("crdtsync.hub.files")

TRUE, FALSE = {"true", "1", "yes", "y", "x"}, {"false", "0", "no", "n", "", "none"}


class RowRules:
    """Checks the rows of a file for one flow."""

    def __init__(self, flow: Flow) -> None:
        options, movements = flow.options, flow.movements
        self._options, self._transformed = options, bool(flow.transform)
        self._where = expressions.predicate(flow.where) if flow.where else None
        # A second row of a document would replace its first, so for movements the document is what must be unique.
        self._paths = flow.row_paths
        self._getters = [expressions.getter(path) for path in self._paths]
        sources = {field: path for field, path in flow.map.items() if field not in flow.write_only}
        numeric = {
            name for name, field in flow.fields.items()
            if field.type in ("integer", "float", "decimal") or field.merge in ("ledger", "sum")
        }  # fmt: skip
        self.mapped = _columns(sources.values())
        self._numeric = (
            _columns(path for field, path in sources.items() if field in numeric) if flow.map else [*numeric]
        )
        dates = {name for name, field in flow.fields.items() if field.type in ("date", "datetime")}
        self._dates = _columns(path for field, path in sources.items() if field in dates) if flow.map else [*dates]
        used = [*flow.key_paths, *sources.values(), "" if expressions.FUNCTION.fullmatch(flow.where) else flow.where]
        if movements:
            used += [*flow.row_paths, *movements.document_paths, *movements.line_paths]
            self._numeric += _columns([movements.count or movements.amount])
        names = [name for path in used if path for name in _names(jmespath.compile(path).parsed)]
        self.layout = Layout(
            columns=[*names, *(() if flow.map else flow.fields), *filter(None, [options.deleted_column])],
            required=[] if flow.transform else _columns(self._paths),
            encoding=options.encoding,
            delimiter=options.delimiter,
            sheet=options.sheet,
            loads=jsontext.loads,
        )

    def apply(self, table: Table, label: str) -> Generator[tuple[Row, bool], None, None]:
        """(row, whether it is a deletion).  `label` names the file in the log."""

        def on_skip(reason: str, number: int) -> None:
            if reason == TOTALS:
                log.warning("%s, %s %d is %s, and is skipped.", label, table.unit, number, reason)

        options, policy = self._options, self._options.duplicates
        notation = Notation(
            table, self.layout.option, options.decimal_mark, options.date_order, self._numeric, self._dates
        )
        with closing(KeyIndex()) as keys:
            for row in table.rows() if policy == "last" else ():
                keys.take(self._identity(row)[0], row.number)
            for row in table.rows(Reading(on_skip=on_skip)):
                key, error = self._identity(row)
                if key and (winner := keys.claim(key, row.number)[0]) != row.number:
                    if policy != "error":
                        continue
                    error = (
                        f"The row has the same `{'`, `'.join(self._paths)}` as {table.unit} {winner}, which is "
                        'used. Remove one, or set duplicates = "first" or "last".'
                    )
                elif error and not row.error and table.key_advice:
                    error += f" {table.key_advice}"
                if table.not_a_number:
                    row.data.update({name: None for name in self._numeric if row.data.get(name) == table.not_a_number})
                done, deleted = (row._replace(error=error), False) if error else self._finished(row, notation)
                yield done._replace(data=_plain(done.data)) if table.format == "xlsx" else done, deleted
        for sentence in table.warnings():
            log.warning("%s, %s", label, sentence)

    def _identity(self, row: Row) -> tuple[str, str]:
        """(the key, or nothing if the row does not compete with others; an error)."""
        if row.error:
            return "", row.error
        try:
            if self._where is not None and not self._where(row.data):
                return "", ""
            values = [get(row.data) for get in self._getters]
        except Exception:  # the hub evaluates the same expressions, and reports their failure
            return "", ""
        for path, value in zip(self._paths, values, strict=True):
            if value is None or value is expressions.MISSING or value == "":
                return "", "" if self._transformed else f"The row has no value for `{path}`."
        texts = [str(value).removesuffix(".0") if type(value) is float else str(value) for value in values]
        return repr(texts), ""

    def _finished(self, row: Row, notation: Notation) -> tuple[Row, bool]:
        data, options, deleted = row.data, self._options, False
        if column := options.deleted_column:
            flag = str(data.get(column)).lower()
            if flag not in TRUE and flag not in FALSE:
                return row._replace(error=f"`{column}` must be true, false, 1, 0, yes, no or empty."), False
            data.pop(column, None)
            deleted = flag in TRUE
        for names, read, given in (
            (self._numeric, notation.number, options.decimal_mark),
            (self._dates, lambda text: _iso(text, notation), options.date_order),
        ):
            for name in names if given or not self._transformed else ():  # a transform may expect the raw text
                try:
                    if isinstance(data.get(name), str) and data[name]:
                        data[name] = read(data[name])
                except ValueError as error:
                    if given or isinstance(error, Ambiguous):  # otherwise the hub reports it, or `map` has a use for it
                        return row._replace(error=f"`{name}` is {error}."), False
        return row, deleted


def _iso(text: str, notation: Notation) -> str:
    return text if text[4:5] == "-" and text[7:8] == "-" else notation.moment(text).isoformat()


def _plain(value: Any) -> Any:
    """Without the class that marks the numeric cells of a sheet, which the store does not hold."""
    if isinstance(value, dict):
        return {name: _plain(item) for name, item in value.items()}
    return list(map(_plain, value)) if isinstance(value, list) else value and str(value)


def _columns(paths: Iterable[str]) -> list[str]:
    """The columns that plain paths start at."""
    return [path[0] for path in map(expressions.plain_path, paths) if path]


def _names(tree: Any) -> list[str]:
    """All names in a JMESPath expression."""
    if not isinstance(tree, dict):
        return []
    return (
        [tree["value"]] if tree["type"] == "field" else [name for child in tree["children"] for name in _names(child)]
    )
