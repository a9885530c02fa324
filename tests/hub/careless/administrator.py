"""What the administrator does to the systems and the hub.  Each action takes a `Step`, and tells the model."""

import random
import time
from contextlib import contextmanager

from tests.hub.careless.databases import insert_rows, read_rows
from tests.hub.careless.model import DELETES_MAX
from tests.hub.careless.schedule import tables_of

MOMENT = 0.3  # s between the two halves of a migration


class Administrator:
    def __init__(self, model, systems, hub, seed):
        self._model, self._systems, self._hub, self._random = model, systems, hub, random.Random(seed)
        self._backup = {}  # its rows by entity

    @contextmanager
    def _closed(self, name):
        """The application goes on writing to the other systems."""
        system = self._systems[name]
        with self._model.lock:
            system.is_open = False
        yield system
        system.is_open = True

    def _some_latest(self, table, rows, number):
        """Keys of rows that a source may change, because it shows their latest state."""
        latest = self._model.rows[table.entity]
        keys = [key for key in self._model.free_keys(table) if rows.get(key) == latest[key]]
        return self._random.sample(keys, min(number, len(keys)))

    # -- losses, which find all systems equal

    def back_up(self, step):
        if step.how == "snapshot":
            with self._closed(step.system) as database:
                self._backup = database.back_up(step.how)
        else:
            self._backup = self._systems[step.system].back_up(step.how)

    def restore(self, step, decision):
        with self._closed(step.system) as database:
            database.restore(step.how)
            with self._model.lock:
                for table in tables_of(step.system):
                    self._model.note_loss(table, self._backup[table.entity], decision)

    def lose_rows(self, step, decision):
        """Enough of the rows stay lost, whatever the application writes in other systems, that a person is asked."""
        table, database = step.table, self._systems[step.system]
        with self._model.lock, database.unwatched(table.entity) as run:
            self._model.resting[table.entity] = set(self._model.free_keys(table)[: DELETES_MAX + 1])
            database.truncate(run, table.entity, is_read=True)
            self._model.note_loss(table, {}, decision)

    # -- servers

    def kill_hub(self, step):
        self._hub.kill()

    def start_hub(self, step):
        self._hub.start()

    def promote_standby(self, step):
        self._systems[step.system].add_standby()
        with self._closed(step.system) as database:
            database.promote_standby()

    def drop_slot(self, step):
        self._systems[step.system].drop_slot()

    def drop_triggers(self, step):
        self._systems[step.system].drop_triggers()

    def flush_cache(self, step):
        with self._model.lock:
            self._systems[step.system].flush()
            for table in tables_of(step.system):
                self._model.own[table] = {}

    def delete_index(self, step):
        with self._model.lock:
            self._systems[step.system].delete_index()
            self._model.own[step.table] = {}
            if step.how:
                self._systems[step.system].create_index()

    # -- tables

    def truncate(self, step):
        database = self._systems[step.system]
        with self._model.lock, database.unwatched(step.entity) as run:
            database.truncate(run, step.entity, is_read=False)
            self._model.own[step.table] = {}

    def truncate_and_reload(self, step):
        """In a two-way table it is one transaction: a deletion that the hub made in between would be loaded again."""
        table, database = step.table, self._systems[step.system]
        with self._model.lock:
            with database.unwatched(table.entity) as run:
                rows = self._revised(table, read_rows(run, table.entity))
                database.truncate(run, table.entity, is_read=table.is_read)
                if table.direction == "both":
                    insert_rows(run, table.entity, rows)
                    return
            time.sleep(MOMENT)
            with database.transaction(table.entity) as run:
                insert_rows(run, table.entity, rows)

    def swap_table(self, step):
        database = self._systems[step.system]
        with self._model.lock, database.transaction(step.entity) as run:
            database.swap_table(run, step.entity, self._revised(step.table, read_rows(run, step.entity)))

    def _revised(self, table, rows):
        """A table's rows with a few left out and a few changed.  That counts in a source, but not in a target."""
        model = self._model
        if table.is_read:
            keys = self._some_latest(table, rows, 5)
        else:
            keys = self._random.sample(sorted(rows.keys() - model.own[table].keys()), min(5, len(rows) // 2))
        for key in keys[:2]:
            del rows[key]
            if table.is_read:
                model.remove(table.entity, key)
                model.note(key, f"{table.flow} is loaded without it")
        for key in keys[2:]:
            rows[key] = model.changed(rows[key], "name")
            if table.is_read:
                model.rows[table.entity][key] = rows[key]
                model.note(key, f"{table.flow} is loaded with {rows[key]}")
        return rows

    def alter(self, step):
        alterations = {
            "add a column": self._add_column,
            "rename a column": self._rename_column,
            "replace a column": self._replace_column,
            "rewrite": self._rewrite,
        }
        with self._model.lock:
            alterations[step.how](step.table, self._systems[step.system])

    def _add_column(self, table, database):
        """And drop it again."""
        for change in ("ADD COLUMN note text DEFAULT 'none'", "DROP COLUMN note"):
            with database.transaction(table.entity) as run:
                run(f"ALTER TABLE {table.entity} {change}")
            time.sleep(MOMENT)

    def _rename_column(self, table, database):
        """And take it back."""
        for old, new in (("price", "cost"), ("cost", "price")):
            with database.transaction(table.entity) as run:
                run(f"ALTER TABLE {table.entity} RENAME COLUMN {old} TO {new}")
            time.sleep(MOMENT * (old == "price"))

    def _replace_column(self, table, database):
        with database.transaction(table.entity) as run:
            run(f"ALTER TABLE {table.entity} DROP COLUMN price")
            run(f"ALTER TABLE {table.entity} ADD COLUMN price integer DEFAULT 0")
        self._model.own[table] = {key: row._replace(price=0) for key, row in self._model.own[table].items()}

    def _rewrite(self, table, database):
        """A change of type that changes values, without an event for any row."""
        model = self._model
        with database.transaction(table.entity) as run:
            rows = read_rows(run, table.entity)
            changed = {key: model.changed(rows[key], "price") for key in self._some_latest(table, rows, 10)}
            cases = "".join(f"WHEN '{key}' THEN {row.price} " for key, row in changed.items())
            database.rewrite_prices(run, table.entity, f"CASE id WHEN '' THEN 0 {cases} ELSE price END")
        model.rows[table.entity] |= changed
        for key, row in changed.items():
            model.note(key, f"{table.flow} is rewritten with {row}")

    # -- rows

    def change_keys(self, step):
        table, model = step.table, self._model
        with model.lock, self._systems[step.system].transaction(table.entity) as run:
            keys = self._some_latest(table, read_rows(run, table.entity), 4)
            if step.how == "rename":
                moves = [(key, model.new_key()) for key in keys]
            else:  # each row takes the key of the one before it
                free = model.new_key()
                moves = list(zip(keys, [free, *keys], strict=False))
                moves += [(free, keys[-1])] if step.how == "swap" and keys else []
                model.reused.update(keys)
            for old, new in moves:
                run(f"UPDATE {table.entity} SET id = ? WHERE id = ?", new, old)
                model.rows[table.entity][new] = model.remove(table.entity, old)
                for key in (old, new):
                    model.note(key, f"{table.flow} renames {old} to {new}")

    def edit_by_hand(self, step):
        """The hub has to undo the changes and deletions, and to leave the new row alone."""
        table, model = step.table, self._model
        with model.lock:
            rows = self._systems[step.system].rows(table.entity)
            keys = sorted(rows.keys() - model.own[table].keys())
            keys = self._random.sample(keys, min(4, len(keys)))
            own = {model.new_key(): model.new_row()}
            changed = {key: model.changed(rows[key], "price") for key in keys[:2]}
            self._systems[step.system].edit_by_hand(table.entity, changed | own, keys[2:])
            model.own[table] |= own
            for key in keys:
                model.note(key, f"{table.flow} is {'edited' if key in changed else 'deleted'} by hand")
