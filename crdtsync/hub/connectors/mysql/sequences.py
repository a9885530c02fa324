"""Reads the server's series of ids.  Reads and sets MariaDB's SEQUENCE objects, which can keep to a range."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Any

from crdtsync.hub.connectors.mysql import queries
from crdtsync.hub.connectors.mysql.database import quote, table_name, unavailable_on_error
from crdtsync.hub.connectors.mysql.reader import Reader
from crdtsync.hub.connectors.mysql.services import how_to_set
from crdtsync.hub.connectors.sequences import Limit, Place, Position, Sequence, Sequences, highest_row_sql
from crdtsync.hub.connectors.series import Series, ServerSeries
from crdtsync.hub.kit.catalogue import OWN_PREFIXES

NEXTVAL = r"nextval\((?:`(?:[^`]|``)+`\.)?{name}\)"
STATE = "next_not_cached_value, start_value, increment, minimum_value, maximum_value"

GALERA_CONTROL = "wsrep_auto_increment_control"


class MySQLSequences(Sequences, ServerSeries):
    """MySQL itself has none.  A position counts the numbers in the server's cache as used."""

    def __init__(self, reader: Reader) -> None:
        self._reader, self._db = reader, reader.db
        self._epochs: dict[str, str] = {}  # by name

    def positions(self, *, is_thorough: bool) -> dict[str, Position]:
        """Listing them opens every table, so a new one shows only if it `is_thorough`."""
        with unavailable_on_error():
            if is_thorough and self._db.server.is_mariadb:
                found = [row for row in self._listed(queries.SEQUENCES) if not row[0].startswith(OWN_PREFIXES)]
                process = self._db.running_process() if found else ""
                self._epochs = {name: f"{process}/{created}" for name, created in found}
        return {
            name: Position(_last(next_, step), self._epochs[name])
            for name, (next_, _, step, *_) in self._states().items()
        }

    def _states(self) -> dict[str, list[int]]:
        """An increment of 0 follows `auto_increment_increment`, which is the user's own way to keep servers apart."""
        selects = [
            f"SELECT {STATE} FROM {quote(name)} WHERE NOT cycle_option AND increment != 0" for name in self._epochs
        ]
        with unavailable_on_error():
            rows = dict(zip(self._epochs, self._reader.fresh_rows(selects), strict=True))
        return {name: list(map(int, found[0])) for name, found in rows.items() if found}

    def described(self) -> list[Sequence]:
        found, uses = [], self._listed(queries.SEQUENCE_USES) if self._epochs else []
        for name, (_, start, step, lowest, highest) in self._states().items():
            sign, call = 1 if step > 0 else -1, NEXTVAL.format(name=re.escape(quote(name)))
            defaults = {Place(table, column): default for table, column, default in uses if re.search(call, default)}
            plain = tuple(place for place, default in defaults.items() if re.fullmatch(call, default))
            padded = ((place, re.search(rf"lpad\({call},(\d+)", default)) for place, default in defaults.items())
            limits = tuple(
                Limit(10 ** int(cut[1]) - 1, f"the default of {'.'.join(place)}") for place, cut in padded if cut
            )
            low, high = sorted((sign * lowest, sign * highest))
            found.append(Sequence(name, "", sign, sign * start, abs(step), low, high, tuple(defaults), plain, limits))
        return found

    def references(self) -> list[tuple[Place, Place]]:
        return []

    def highest_row(self, sequence: Sequence, places: Collection[Place], after: int, until: int) -> int:
        selects = (
            highest_row_sql(sequence, table_name(table), quote(column), after, until) for table, column in places
        )
        return max([after, *(int(value) for query in selects for (value,) in self._query(query) if value is not None)])

    def move(self, sequence: Sequence, last: int, until: int | None) -> None:
        """SETVAL moves it only forward."""
        name, following = quote(sequence.name), sequence.sign * (last + sequence.step)
        if until is not None and (self.positions(is_thorough=False)[sequence.name].last or 0) > until:
            self._query(f"ALTER SEQUENCE {name} RESTART WITH {following}")
        else:
            self._query(f"SELECT SETVAL({name}, {following}, 0)")

    def series(self) -> Series:
        ((step, offset),) = self._query("SELECT @@global.auto_increment_increment, @@global.auto_increment_offset")
        return Series(int(step), int(offset))

    def process(self) -> str:
        with unavailable_on_error():
            return self._db.running_process()

    def how_to_set(self, series: Series) -> str:
        with unavailable_on_error():
            settings = ("auto_increment_increment", series.step), ("auto_increment_offset", series.offset)
            galera = dict(
                self._db.texts(f"SHOW GLOBAL VARIABLES WHERE Variable_name IN ('wsrep_on', '{GALERA_CONTROL}')")
            )
            if galera.get("wsrep_on") == galera.get(GALERA_CONTROL) == "ON":
                advice = how_to_set(self._db, (GALERA_CONTROL, "OFF"), *settings)
                return f"Galera sets both itself. Change that on each of its nodes, and write to only one. {advice}"
            return how_to_set(self._db, *settings, is_ordered=False)

    def _listed(self, query: str) -> list[Any]:
        with unavailable_on_error():
            return self._reader.rows(queries.within(query, self._db.address.database))

    def _query(self, statement: str) -> list[Any]:
        with unavailable_on_error():
            return self._db.texts(statement)


def _last(following: int, step: int) -> int:
    return (following - step) * (1 if step > 0 else -1)
