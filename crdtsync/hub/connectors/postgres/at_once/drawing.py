"""Carries out `DrawsAhead.draw_ahead`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import psycopg2

from crdtsync.hub.connectors import sql
from crdtsync.hub.connectors.numbering import Drawn
from crdtsync.hub.connectors.postgres.at_once.requests import KnownTable
from crdtsync.hub.connectors.postgres.database import PATIENCE, WITHHELD, Database
from crdtsync.hub.connectors.postgres.ids import SERVER_START, rows_of_each
from crdtsync.hub.connectors.sql.drawing_ahead import Answers, Counter, Demand, Supply
from crdtsync.hub.connectors.sql.single_requests import UNWRITABLE, KnownTables

REFUSED = (*UNWRITABLE, *WITHHELD, psycopg2.DataError, psycopg2.InternalError)  # the last: a sequence is gone


def draw_ahead(
    db: Database, known: KnownTables[KnownTable], queries: Sequence[str], demands: Sequence[Demand]
) -> Answers | None:
    resources = [demand.flow.resource for demand in demands]
    try:
        known.learn(resources)
        draws = [_Draw(known.tables[demand.flow.resource], demand) for demand in demands]
        answers = rows_of_each(db, [*queries, *(draw.query() for draw in draws)], PATIENCE)
    except REFUSED:
        known.forget(resources)
        return None
    supplies = [draw.supply(rows) for draw, rows in zip(draws, answers[len(queries) :], strict=True)]
    return Answers(answers[: len(queries)], supplies)


class _Draw:
    def __init__(self, table: KnownTable, demand: Demand) -> None:
        self._table, self._column = table.relation, sql.key_columns(demand.flow)[0]
        self._sequence = sequence = table.sequences[self._column]
        self._demand = demand._replace(id_max=min(demand.id_max, sequence.maximum))

    def query(self) -> str:
        """Its row has where the sequence stood, its step, and a text with the server's start and the new ids."""
        oid = self._sequence.oid
        counter = Counter(str(oid), self._table.rows, sql.quote(self._column), "s.given", "s.step", _count_given)
        state = (
            f"SELECT {self._sequence.last_sql}::numeric, seqincrement FROM pg_sequence WHERE seqrelid = {oid} OFFSET 0"
        )
        counted = f"SELECT s.*, {self._demand.count_sql(counter)} wanted FROM ({state}) s (given, step) OFFSET 0"
        ids = f"SELECT string_agg(nextval({oid})::text, ',') FROM generate_series(1, wanted::int)"
        return f"SELECT given, step, concat_ws(',', {SERVER_START}, ({ids})) FROM ({counted}) c WHERE wanted >= 0"

    def supply(self, rows: list[Any]) -> Supply | None:
        if not rows:
            return None
        ((given, step, text),) = rows
        server_start, *numbers = text.split(",")
        ids = sorted(map(int, numbers))
        foreign = last = ids[-1] if ids else int(given)
        for id in reversed(ids):  # a gap shows that somebody else has drawn a number
            if id == foreign:
                foreign -= int(step)
        drawn = Drawn(range(foreign + 1, last + 1), str(self._sequence.oid), server_start)
        return Supply(drawn, ids, self._sequence.has_given_sql(server_start, last))


def _count_given(ids: str) -> str:
    return f"width_bucket(s.given, ARRAY[{ids}]::numeric[])"
