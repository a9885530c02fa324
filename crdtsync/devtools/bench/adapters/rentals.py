"""A generated database of the size of the sample database Pagila, for PostgreSQL and MariaDB.

It has 22 tables with 46,000 rows, 36 foreign keys with their indexes, 15 triggers and 7 views.  Two of the tables refer
to each other.  The seven tables of payments stand for Pagila's partitions.
"""

from __future__ import annotations

from collections.abc import Iterator

from crdtsync.devtools.ports import LOOPBACK

VIEWS, TRIGGERS = 7, 15
# By table, its rows and the tables that it refers to.
TABLES: dict[str, tuple[int, tuple[str, ...]]] = {
    "country": (109, ()),
    "city": (600, ("country",)),
    "address": (603, ("city",)),
    "store": (2, ("address", "staff")),
    "staff": (2, ("address", "store")),
    "customer": (599, ("address", "store")),
    "tongue": (6, ()),
    "category": (16, ()),
    "actor": (200, ()),
    "studio": (20, ("address", "country")),
    "film": (1000, ("tongue", "studio")),
    "film_actor": (5462, ("film", "actor")),
    "film_category": (1000, ("film", "category")),
    "inventory": (4581, ("film", "store")),
    "rental": (16044, ("inventory", "customer", "staff")),
    "payment_1": (2293, ("rental", "customer", "staff")),
    **{f"payment_{month}": (2293, ("rental", "customer")) for month in range(2, 8)},
}


class Dialect:
    """Spells what differs between the servers, as PostgreSQL has it."""

    id, moment, schema = "serial", "timestamptz", "current_schema()"
    prelude: tuple[str, ...] = (
        "CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.updated = now(); RETURN NEW; END'",
    )
    touch, numbers = "EXECUTE FUNCTION touch()", "generate_series(1, {}) seq"
    owner = ""


class MariaDBDialect(Dialect):
    id, moment, schema = "integer AUTO_INCREMENT", "datetime", "DATABASE()"
    prelude = ()
    touch, numbers = "SET NEW.updated = now()", "seq_1_to_{}"
    owner = f"DEFINER = keeper@'{LOOPBACK}'"  # the user of `MariaDBShop.url`


def plain_table(dialect: Dialect, name: str, rows: int, parents: dict[str, int]) -> Iterator[str]:
    """Yield the statements that create and fill a table.  `parents` has the sizes of the tables that it refers to."""
    references = "".join(f", {parent}_id integer" for parent in parents)
    yield f"""CREATE TABLE {name} (
        id {dialect.id} PRIMARY KEY, title varchar(50), amount decimal(8, 2), updated {dialect.moment}{references})"""
    values = "".join(f", 1 + seq * 7919 % {size}" for size in parents.values())
    yield f"""INSERT INTO {name} (title, amount, updated{"".join(f", {parent}_id" for parent in parents)})
        SELECT left(md5(concat(seq)), 20), seq % 1000 / 100.0, '2024-01-01 12:00:00'{values}
        FROM {dialect.numbers.format(rows)}"""


def statements(dialect: Dialect, percent: int) -> Iterator[str]:
    """Yield the statements that create the database, with a share of its rows."""
    sizes = {name: max(rows * percent // 100, 2) for name, (rows, _) in TABLES.items()}
    yield from dialect.prelude
    for name, (_, parents) in TABLES.items():
        yield from plain_table(dialect, name, sizes[name], {parent: sizes[parent] for parent in parents})
    for name, (_, parents) in TABLES.items():
        for parent in parents:
            yield f"CREATE INDEX {name}_by_{parent} ON {name} ({parent}_id)"
            yield f"ALTER TABLE {name} ADD FOREIGN KEY ({parent}_id) REFERENCES {parent} (id) ON UPDATE CASCADE"
    for name in list(TABLES)[:TRIGGERS]:
        yield f"CREATE {dialect.owner} TRIGGER touch_{name} BEFORE UPDATE ON {name} FOR EACH ROW {dialect.touch}"
    for name in list(TABLES)[:VIEWS]:
        yield f"CREATE {dialect.owner} VIEW {name}_list AS SELECT id, title FROM {name}"


def checkout(title: str) -> list[str]:
    """Return a transaction that updates a customer, and inserts a rental and its payment."""
    return [
        "BEGIN",
        "UPDATE customer SET amount = amount + 1 WHERE id = 1",
        f"INSERT INTO rental (title, inventory_id, customer_id, staff_id) VALUES ('{title}', 1, 1, 1)",
        f"""INSERT INTO payment_1 (title, rental_id, customer_id, staff_id)
            SELECT title, id, 1, 1 FROM rental WHERE title = '{title}'""",
        "COMMIT",
    ]
