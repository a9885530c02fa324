"""A database whose tables are partitioned entities, queries over them, and that database as their oracle."""

import random

from tests.hub.derived.queries import entity

SCHEMA = """
CREATE TABLE category (id text PRIMARY KEY, name text);
CREATE TABLE product (id text PRIMARY KEY, name text, category text);
CREATE TABLE stock (id text PRIMARY KEY, sku text, quantity integer)
"""
TARGET = """
CREATE TABLE page (code text PRIMARY KEY, name text, category text, units integer);
CREATE TABLE total (code text PRIMARY KEY, products integer, units integer);
CREATE TABLE kept (code text PRIMARY KEY, units integer)
"""
PARTITIONS = {"category": 1, "product": 2, "stock": 4}
QUERIES = {
    "page": """select p._key as code, p.name, c.name as category, sum(s.quantity) as units
               from product p left join category c on c._key = p.category left join stock s on s.sku = p._key
               group by p._key, c.name""",
    "total": """select p.category as code, count(distinct p._key) as products, sum(s.quantity) as units
                from product p join stock s on s.sku = p._key where s.quantity > 2 group by p.category""",
    # No whole transaction changes this one, but each moves its rows between partitions.
    "kept": "select s.sku as code, sum(s.quantity) as units from stock s where s.sku = 'kept' group by s.sku",
}


class Warehouse:
    def __init__(self, source, target, seed=1):
        self.source, self.target, self._random, self._moves = source, target, random.Random(seed), 0
        source.run(SCHEMA)
        target.run(TARGET)
        source.run("INSERT INTO stock VALUES ('kept 0', 'kept', 100); " + "; ".join(map(self._change, range(80))))
        self.file = f"hub.failover_after = 3\nsystems.erp = {source.settings}\nsystems.web = {target.settings}\n"
        for name, partitions in PARTITIONS.items():
            self.file += f'[entities.{name}]\npartitions = {partitions}\nresource = "{name}"\n'
            self.file += f'[[flows]]\nsystem = "erp"\nentity = "{name}"\ndirection = "in"\n'
        for name, sql in QUERIES.items():
            self.file += entity(name, '"code"', sql)
            self.file += f'[[flows]]\nsystem = "web"\nentity = "{name}"\ndirection = "out"\nresource = "{name}"\n'

    def _change(self, _):
        pick = self._random.randrange
        table, id, values = self._random.choice(
            [
                ("category", f"c{pick(4)}", {"name": f"name {pick(9)}"}),
                ("product", f"p{pick(12)}", {"name": f"name {pick(9)}", "category": f"c{pick(5)}"}),
                ("stock", f"s{pick(30)}", {"sku": f"p{pick(12)}", "quantity": pick(9)}),
            ]
        )
        if not pick(5):
            return f"DELETE FROM {table} WHERE id = '{id}'"
        settings = ", ".join(f"{name} = {value!r}" for name, value in values.items())
        return f"INSERT INTO {table} VALUES {(id, *values.values())} ON CONFLICT (id) DO UPDATE SET {settings}"

    def transact(self):
        self._moves += 1
        move = ["DELETE FROM stock WHERE sku = 'kept'", f"INSERT INTO stock VALUES ('kept {self._moves}', 'kept', 100)"]
        self.source.run("; ".join([move[0], *map(self._change, range(4)), move[1]]))

    def is_right(self):
        return all(
            sorted(self.target.rows(f"SELECT * FROM {name}")) == sorted(self.source.rows(sql.replace("_key", "id")))
            for name, sql in QUERIES.items()
        )
