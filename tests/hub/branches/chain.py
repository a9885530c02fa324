"""A chain of shops on the virtual clock.  Each site has a SQLite database and a node, and the first is the office."""

import itertools
import sqlite3
from contextlib import closing

import crdtsync.hub
from crdtsync.hub.operations import actions, views
from tests.hub.clock import clock
from tests.hub.helpers import until

COUNTER = 'fields.stock = { merge = "sum", start = "shared" }'
PRODUCTS, OPENING = 3, 1000
TABLES = {
    "products": "id integer primary key, stock integer, name text",
    "orders": "id text primary key, lines integer, state text",
    "lines": "id text primary key, parent text references orders, product integer references products",
}
SUMS = """select (select coalesce(sum(lines), 0) from orders), (select count(*) from lines),
          (select sum(stock) from products)"""


class Chain:
    """`torn` gets the sites that have shown a part of a checkout, if `look` is called after each delivery."""

    def __init__(self, folder, cluster, hub, stock=COUNTER, one_way=(), only_read=()):
        self.cluster, self.sites, self.hubs, self.torn = cluster, list(cluster.names), {}, []
        self.stock, self.sold, self.is_watched = stock, 0, False
        self._folder, self._hub, self._numbers = folder, hub, itertools.count()
        self._directions = dict.fromkeys(one_way, "out") | dict.fromkeys(only_read, "in")
        for site in self.sites:
            self.run(site, *(f"create table {name} ({columns})" for name, columns in TABLES.items()))
        for site in "office", *only_read:
            self.run(site, *(f"insert into products values ({id}, {OPENING}, 'Tea')" for id in range(PRODUCTS)))
        for site in self.sites:
            self.start(site)
        self.agree()
        self.is_watched = stock == COUNTER

    def file(self):
        text = f'[hub]\nfailover_after = "1.5s"\n[entities.products]\n{self.stock}\n'
        text += "".join(f"[entities.{table}]\n" for table in TABLES if table != "products")
        for site in self.sites:
            text += f'[systems.{site}]\ntype = "sqlite"\npath = "{site}.db"\nnodes = ["{site}"]\n'
            text += "guard_triggers = true\n"
            for table in TABLES:
                text += f'[[flows]]\nsystem = "{site}"\nentity = "{table}"\nresource = "{table}"\nall_columns = true\n'
                text += "" if "primary key" in TABLES[table] else 'key = "*"\n'
                text += f'direction = "{self._directions.get(site, "both")}"\n'
        return crdtsync.hub.parse(text, self._folder / "hub.toml")

    def start(self, site):
        self.hubs[site] = self._hub(self.file(), node=self.cluster.node(site))

    def run(self, site, *statements):
        """Run one transaction, and return the rows of its last statement."""
        with closing(sqlite3.connect(self._folder / f"{site}.db")) as connection, connection:
            connection.execute("pragma synchronous = off")
            return [connection.execute(each).fetchall() for each in statements][-1]

    def check_out(self, site, products=(0, 1)):
        order = f"{site}{next(self._numbers)}"
        statements = [f"insert into orders values ('{order}', {len(products)}, 'new')"]
        for number, product in enumerate(products):
            statements.append(f"insert into lines values ('{order}-{number}', '{order}', {product})")
            statements.append(f"update products set stock = stock - 1 where id = {product}")
        self.run(site, *statements)
        self.sold += len(products)
        return order

    def look(self, site):
        ((ordered, lines, stock),) = self.run(site, SUMS)
        if self.is_watched and not ordered == lines == PRODUCTS * OPENING - stock:
            self.torn.append((site, ordered, lines, stock))

    def has(self, site, order):
        return bool(self.run(site, f"select 1 from orders where id = '{order}'"))

    def stock_at(self, site, product=0):
        return self.run(site, f"select stock from products where id = {product}")[0][0]

    def agree(self):
        """Wait until all databases are equal, and see that they stay so."""

        def rows():
            return [[self.run(site, f"select * from {name} order by id") for name in TABLES] for site in self.sites]

        earlier = None
        for _ in range(40):
            clock.sleep(1)
            if (found := rows()) == earlier:
                break
            earlier = found[:1] * len(self.sites)
        assert found == earlier

    def assert_right(self):
        self.agree()
        assert self.run("office", SUMS) == [(self.sold, self.sold, PRODUCTS * OPENING - self.sold)]
        assert self.torn == self.conflicts() == []

    def conflicts(self):
        return list(views.conflicts_of_hub(self.hubs["office"].pipeline.state, status="open"))

    def answer(self, side):
        until(self.conflicts)
        (row,) = self.conflicts()
        actions.resolve(self.hubs["office"].pipeline.state, row["id"], by="dana", reason="It is so.", side=side)
