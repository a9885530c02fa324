"""The migrations that the office runs.  The hub has to repeat them in the other databases."""

from tests.hub.cases import tables
from tests.hub.cases.sites import RENAMED_COLUMN, RENAMED_TABLE

WIDER = "VARCHAR(200)"


def migrate(site, kind):
    for statement in statements(site.setting, kind):
        site.run(statement)


def statements(setting, kind):
    widening = {
        "sqlite": _swap(setting, WIDER),
        "postgres": [f"ALTER TABLE items ALTER name TYPE {WIDER}"],
        "mariadb": [f"ALTER TABLE items MODIFY name {WIDER}"],
    }
    return {
        "add-column": [f"ALTER TABLE items ADD colour {tables.TEXT} DEFAULT 'red'"],
        "require-column": _required_column(setting),
        "rename-column": [f"ALTER TABLE items RENAME COLUMN name TO {RENAMED_COLUMN}"],
        "drop-column": ["ALTER TABLE items DROP COLUMN spare"],
        "widen-type": widening[setting.engine],
        "add-index": ["CREATE INDEX items_by_pair ON items (pair, label)"],
        "rename-table": [f"ALTER TABLE items RENAME TO {RENAMED_TABLE}"],
        "swap-table": _swap(setting, tables.TEXT),
    }[kind]


def _required_column(setting):
    """Django fills the rows with a default, and then drops that."""
    added = f"ALTER TABLE items ADD colour {tables.TEXT} NOT NULL DEFAULT 'red'"
    if setting.engine != "sqlite":
        return [added, "ALTER TABLE items ALTER colour DROP DEFAULT"]
    return _swap(setting, tables.TEXT, f", colour {tables.TEXT} NOT NULL", ", 'red'")


def _swap(setting, name_type, new_column="", new_value=""):
    """Put a copy of the table in its place, as Django does in SQLite, and pt-online-schema-change with `drop_swap`."""
    if setting.engine == "postgres":
        return _swap_in_postgres(setting)
    created = tables.create_items(setting, "new_items", name_type).removesuffix(")") + f"{new_column})"
    copy = [created, f"INSERT INTO new_items SELECT *{new_value} FROM items"]
    swap = ["DROP TABLE items", "ALTER TABLE new_items RENAME TO items", *tables.create_triggers(setting)]
    if setting.engine == "mariadb":
        return ["SET foreign_key_checks = 0", *copy, *swap, "SET foreign_key_checks = 1"]
    return ["PRAGMA foreign_keys = OFF", "BEGIN", *copy, *swap, "COMMIT", "PRAGMA foreign_keys = ON"]


def _swap_in_postgres(setting):
    """The copy's sequence goes on where the old one was, and the children get their foreign key again."""
    copy = ["CREATE TABLE new_items (LIKE items INCLUDING ALL)", "INSERT INTO new_items SELECT * FROM items"]
    if setting.key not in ("natural", "keyless"):
        new, old = (f"pg_get_serial_sequence('{table}', 'id')" for table in ("new_items", "items"))
        copy.append(f"SELECT setval({new}, nextval({old}))")
    swap = ["DROP TABLE items CASCADE", "ALTER TABLE new_items RENAME TO items", *tables.create_triggers(setting)]
    references = [f"ALTER TABLE parts ADD {tables.foreign_key(setting)}"] if setting.has_children else []
    return ["BEGIN", *copy, *swap, *references, "COMMIT"]
