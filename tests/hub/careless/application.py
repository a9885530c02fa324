"""Inserts, updates and deletes rows in all sources, and tells the model."""

import random

from tests.hub.careless.databases import insert_rows
from tests.hub.careless.schedule import SOURCES

ROWS = 30  # about as many as a table keeps


class Application:
    """Hold the model's lock for each call."""

    def __init__(self, model, systems, seed):
        self._model, self._systems, self._random = model, systems, random.Random(seed)

    def write(self):
        table = self._random.choice(SOURCES)
        keys, chance = self._model.free_keys(table), self._random.random()
        if not self._systems[table.system].is_open:
            return
        if not keys or chance < (0.2 if len(keys) < ROWS else 0.05):
            self.insert(table)
        elif chance > 0.85:
            self._delete(table, self._random.choice(keys))
        else:
            self._update(table, self._random.choice(keys), self._random.choice(["name", "price"]))

    def insert(self, table, number=1):
        rows = {self._model.new_key(): self._model.new_row() for _ in range(number)}
        with self._systems[table.system].transaction() as run:
            insert_rows(run, table.entity, rows)
        self._model.rows[table.entity] |= rows
        for key, row in rows.items():
            self._model.note(key, f"{table.flow} inserts {row}")

    def _update(self, table, key, field):
        """Another system may be changing the row's other field."""
        row = self._model.rows[table.entity][key]
        new = self._model.changed(row, field)
        statement = f"UPDATE {table.entity} SET {field} = ? WHERE id = ? AND serial = ? AND {field} = ? RETURNING id"
        with self._systems[table.system].transaction() as run:
            is_done = run(statement, getattr(new, field), key, row.serial, getattr(row, field))
        if is_done:
            self._model.rows[table.entity][key] = new
            self._model.note(key, f"{table.flow} sets {field} to {getattr(new, field)}")

    def _delete(self, table, key):
        statement = f"DELETE FROM {table.entity} WHERE id = ? AND serial = ? AND name = ? AND price = ? RETURNING id"
        with self._systems[table.system].transaction() as run:
            is_done = run(statement, key, *self._model.rows[table.entity][key])
        if is_done:
            self._model.remove(table.entity, key)
            self._model.note(key, f"{table.flow} deletes it")
