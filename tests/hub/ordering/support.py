"""A hub that copies tables from one database to another."""

from crdtsync.hub.operations import views
from tests.hub.helpers import until

ORDERS = """
    CREATE TABLE orders (id integer PRIMARY KEY, status text);
    CREATE TABLE lines (id integer PRIMARY KEY, parent integer NOT NULL REFERENCES orders (id) {}, amount integer)"""


def hub_file(source, target, tables, *, two_way=False, keys=None):
    """`tables` are in the order of the file.  `keys` has more TOML for the outbound flows, by table."""
    text = f"systems.erp = {source.settings}\nsystems.copy = {target.settings}\n"
    text += "".join(f"entities.{table} = {{}}\n" for table in tables)
    for system, direction in ("erp", "in"), ("copy", "out"):
        for table in tables:
            more = (keys or {}).get(table, "") if system == "copy" else ""
            text += f"""
                [[flows]]
                name = "{system}.{table}"
                system = "{system}"
                entity = "{table}"
                resource = "{table}"
                direction = "{"both" if two_way else direction}"
                {more}
            """
    return text


def contents(database, tables):
    return [database.rows(f"SELECT * FROM {table} ORDER BY id") for table in tables]


def await_equal(source, target, tables):
    expected = contents(source, tables)
    until(lambda: contents(target, tables) == expected)


def letters(running):
    return sorted((letter["entity"], letter["key"]) for letter in views.dead_letters(running.pipeline.state))


def series(count):
    """A table `n` with the numbers `i` from 1 on, for the start of a statement."""
    return f"WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})"
