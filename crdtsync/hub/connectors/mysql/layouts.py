"""How to read the rows of each table that matters.  The log describes a table again in every transaction."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from crdtsync.hub.connectors.mysql import declared_types, marks, table_maps
from crdtsync.hub.connectors.mysql.cascades import Cascades
from crdtsync.hub.connectors.mysql.migrations import Step, is_replaced, present_names
from crdtsync.hub.connectors.mysql.row_events import TABLE_NUMBER, RowReader
from crdtsync.hub.connectors.mysql.rows import Source
from crdtsync.hub.connectors.mysql.statements import Renaming
from crdtsync.hub.connectors.mysql.table_maps import NAME_AT, Unreadable
from crdtsync.hub.connectors.mysql.tables import Name
from crdtsync.hub.connectors.mysql.transactions import Tally
from crdtsync.hub.connectors.mysql.watch import Watch

LAYOUTS_MAX = 10_000


@dataclass(slots=True)
class Layout:
    """A table at this point of the log."""

    name: Name
    sources: list[Source]
    reader: RowReader | None  # None if its rows cannot be read
    fault: str = ""  # then, why
    is_marks: bool = False
    cascades: bool = False  # it takes part in foreign keys that change followed rows
    is_plain: bool = False  # each of its rows is one event, as it stands


class Layouts:
    def __init__(self, watch: Watch, cascades: Cascades, tally: Tally) -> None:
        self._watch, self._cascades, self._tally = watch, cascades, tally
        self.steps: Sequence[Step] = ()  # the renames that lie ahead in the log
        self._by_description: dict[bytes, Layout | None] = {}
        self.by_number: dict[bytes, Layout | None] = {}  # as the events of the present transaction name the tables

    def forget(self) -> None:
        """The followed tables have changed."""
        self._by_description.clear()

    def name_now(self, name: Name) -> Name:
        """Return the present name of the table that had this name at this point of the log."""
        if not self.steps:
            return name
        tables = self._watch.schema.tables
        present = tables.name_of(present_names(self.steps, self._tally.done.count, tables.resource_of(name), ())[0])
        matters = present in self._watch.names.values() or present in self._cascades.tables
        return present if matters or is_replaced(present) else name

    def follow_renames(self, renaming: Renaming) -> None:
        """Keep the types of the columns that a statement at this point of the log renames."""
        schema = self._watch.schema
        for source in self._watch.sources.get(self.name_now(schema.tables.folded(renaming.table)), ()):
            declared_types.follow_renames(schema.notes(), source, renaming.columns)

    def take(self, table_map: bytes) -> None:
        description = table_map[NAME_AT:]
        if description not in self._by_description:
            if len(self._by_description) > LAYOUTS_MAX:
                self.forget()
            self._by_description[description] = self._layout(table_map)
        self.by_number[table_map[TABLE_NUMBER]] = self._by_description[description]

    def _layout(self, event: bytes) -> Layout | None:
        """None for a table that does not matter."""
        schema = self._watch.schema
        logged = schema.tables.folded(table_maps.name_in(event))
        name = self.name_now(logged)
        layout = Layout(name, self._watch.sources.get(name, []), None)
        layout.is_marks, layout.cascades = name == schema.tables.name_of(marks.TABLE), name in self._cascades.tables
        if not (layout.sources or layout.is_marks or layout.cascades):
            return None
        first = layout.sources[0] if layout.sources else None
        layout.is_plain = len(layout.sources) == 1 and layout.sources[0].plain
        compared = {key for source in layout.sources for key in source.keys} | self._cascades.columns_of(name)
        compared.update(first.locator if first else (), *(source.key_inputs for source in layout.sources))
        try:
            table, json_nulls = (first.table, first.json_nulls) if first else (self._cascades.tables.get(name), {})
            columns = table_maps.columns_in(event, schema.db.server, table)
            names = [column.name for column in columns]
            _, names = present_names(self.steps, self._tally.done.count, schema.tables.resource_of(logged), names)
            for column, present in zip(columns, names, strict=True):
                column.name = present
            counters = {name for source in layout.sources for name in source.counters}
            former = declared_types.of_former_columns(schema.notes(), first) if first else {}
            if first:
                json_nulls = {**json_nulls, **schema.json_nulls(first.resource, former)}
            reader = RowReader(columns, table, schema.charsets, json_nulls, compared, counters, former)
            if absent := {key for source in layout.sources for key in source.keys} - reader.names:
                raise Unreadable(f"it had no column {min(absent)}")
            layout.reader = reader
        except Unreadable as error:
            layout.fault = str(error)
        return layout
