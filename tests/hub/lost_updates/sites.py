"""Two SQLite databases that both write a table of stock, and the hub file for them."""

import sqlite3
from contextlib import closing

import crdtsync.hub
from crdtsync.hub.operations import actions, views
from tests.hub.clock import clock
from tests.hub.helpers import ready, until

SUM, LWW = 'fields.quantity = { merge = "sum", start = "shared" }', 'fields.quantity = "lww"'


class Sites:
    def __init__(self, folder, hub, rule="", rows=1, *, is_dump=False):
        self.folder, self._hub, self.rows = folder, hub, rows
        for site in "ab":
            columns = f"quantity integer {rule}, sold integer, note text check (note <> '{site}')"
            self.sql(site, f"create table stock (id integer primary key, {columns})")
        for site in "ab" if is_dump else "a":
            self.sql(site, "insert into stock values " + ", ".join(f"({id + 1}, 100, 0, '')" for id in range(rows)))

    def sql(self, site, statement):
        with closing(sqlite3.connect(self.folder / f"{site}.db", isolation_level=None, timeout=20)) as connection:
            connection.execute("pragma synchronous = off")
            return connection.execute(statement).fetchall()

    def file(self, entity="", flows="all_columns = true", nodes=([], [])):
        text = f'[hub]\nfailover_after = "1.5s"\n[entities.stock]\n{entity}\n'
        for site, names in zip("ab", nodes, strict=True):
            text += f'[systems.{site}]\ntype = "sqlite"\npath = "{site}.db"\nnodes = {names}\n'
            text += f'[[flows]]\nsystem = "{site}"\nentity = "stock"\nresource = "stock"\ndirection = "both"\n{flows}\n'
        return crdtsync.hub.parse(text, self.folder / "hub.toml")

    def start(self, *arguments, node=None, **keys):
        self.running = self._hub(self.file(*arguments, **keys), node=node)
        self.store = self.running.pipeline.state
        return self.running

    def copied(self, *arguments, **keys):
        ready(self.start(*arguments, **keys))
        self.reach(100)
        return self

    def sell(self, **amounts):
        """The hub does not run meanwhile, so the sales are concurrent."""
        for site, amount in amounts.items():
            self.sql(site, f"update stock set quantity = quantity - {amount}")

    def values(self, column="quantity"):
        return [value for site in "ab" for (value,) in self.sql(site, f"select {column} from stock")]

    def reach(self, value, column="quantity"):
        """Wait until all rows have the value, and see that they keep it."""
        wanted = [value] * 2 * self.rows
        until(lambda: self.values(column) == wanted, what=lambda: self.values(column))
        clock.sleep(1)
        assert self.values(column) == wanted

    def conflicts(self):
        return list(views.conflicts_of_hub(self.store, status="open"))

    def answer(self, **choice):
        until(self.conflicts)
        (row,) = self.conflicts()
        return actions.resolve(self.store, row["id"], by="dana", reason="It is so.", **choice)
