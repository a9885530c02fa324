"""Between databases of MySQL, of MariaDB and of SQLite, the schema is exact, and migrations follow."""

import re

import pytest

from tests.hub.helpers import until
from tests.hub.kinds.test_closest import is_healthy
from tests.hub.servers import mysql
from tests.hub.whole_databases.databases import ERRORS, SQLite, has, status_of

long = pytest.mark.long
SHOP = """
    CREATE TABLE item (
        id int unsigned AUTO_INCREMENT PRIMARY KEY, sku varchar(20) COLLATE utf8mb4_bin NOT NULL COMMENT 'a, b',
        title varchar(80) CHARACTER SET latin1, stock smallint NOT NULL DEFAULT 100, about text DEFAULT ('none'),
        size enum('s', 'm') DEFAULT 's', twice int AS (stock * 2) STORED, prefs json, since date DEFAULT (curdate()),
        UNIQUE KEY (sku), KEY by_title (title(9), stock), CHECK (stock >= 0)) AUTO_INCREMENT = 7 COMMENT 'goods';
    CREATE TABLE sale (
        id int AUTO_INCREMENT PRIMARY KEY, item int unsigned NOT NULL, amount int NOT NULL, CHECK (amount > 0),
        CONSTRAINT sold FOREIGN KEY (item) REFERENCES item (id) ON DELETE CASCADE);
    CREATE TABLE visit (id int PRIMARY KEY) PARTITION BY RANGE (id) (PARTITION low VALUES LESS THAN (10));
    CREATE FUNCTION sold(which int) RETURNS int READS SQL DATA
        RETURN (SELECT sum(amount) FROM {home}.sale WHERE item = which);
    CREATE VIEW totals AS SELECT sku, {home}.sold(id) AS total FROM {home}.item;
    CREATE VIEW best AS SELECT sku FROM totals WHERE total > 1;
    CREATE TRIGGER {home}.lower_stock AFTER INSERT ON {home}.sale FOR EACH ROW
        UPDATE {home}.item SET stock = stock - NEW.amount WHERE id = NEW.item;
    INSERT INTO item (sku) VALUES ('a');
    INSERT INTO sale (item, amount) VALUES (7, 8)
"""
FILE = [
    """CREATE TABLE item (
        id INTEGER PRIMARY KEY, sku VARCHAR(20) NOT NULL UNIQUE COLLATE NOCASE, -- as on the label, (short)
        stock INT NOT NULL DEFAULT 100 CHECK (stock >= 0), twice INT AS (stock * 2))""",
    """CREATE TABLE sale (
        id INTEGER PRIMARY KEY AUTOINCREMENT, item INT NOT NULL REFERENCES item ON DELETE CASCADE,
        amount INT) STRICT""",
    "CREATE TABLE word (word TEXT PRIMARY KEY) WITHOUT ROWID",
    "CREATE INDEX scarce ON item (lower(sku)) WHERE stock < 5",
    "CREATE VIRTUAL TABLE search USING fts5 (sku)",
    "CREATE VIEW totals AS SELECT sku, sum(amount) AS total FROM item i, sale s WHERE s.item = i.id GROUP BY sku",
    "CREATE TRIGGER indexing AFTER INSERT ON item BEGIN INSERT INTO search VALUES (NEW.sku); END",
    """CREATE TRIGGER lower_stock AFTER INSERT ON sale BEGIN
        UPDATE item SET stock = stock - NEW.amount WHERE id = NEW.item; END""",
    "PRAGMA user_version = 4",
    "INSERT INTO item (id, sku) VALUES (7, 'a')",
    "INSERT INTO sale (item, amount) VALUES (7, 8)",
]
SERVERS = [("mariadb", "mariadb"), ("mysql", "mysql"), ("mysql", "mariadb"), ("mariadb", "mysql")]


def shop(database, kind):
    db = database(kind)
    if kind == "sqlite":
        db.run(*FILE)
    else:
        mysql.execute(db.url, SHOP.format(home=db.url.rpartition("/")[2]))
    return db


def schema_of(db):
    """Without the triggers, which may have their guards."""
    if isinstance(db, SQLite):
        rows = db.rows("SELECT name, sql FROM sqlite_schema WHERE type != 'trigger' AND name NOT LIKE '%crdtsync%'")
        return {name: sql for name, sql in rows or () if not name.startswith("sqlite_")}
    names = [name for (name,) in db.run("SHOW TABLES") if not name.startswith("crdtsync")]
    found = {name: mysql.execute(db.url, f"SHOW CREATE TABLE {name}")[0][1] for name in names}
    own = rf" AUTO_INCREMENT=\d+| DEFINER=\S+|`{db.url.rpartition('/')[2]}`\."
    return {name: re.sub(own, "", text) for name, text in found.items()}


def await_same_schema(source, target):
    try:
        until(lambda: schema_of(target) == schema_of(source))
    except AssertionError:
        assert schema_of(target) == schema_of(source)


@long
@pytest.mark.parametrize(
    ("first", "second"), [("sqlite", "sqlite"), *(pytest.param(*each, marks=long) for each in SERVERS)]
)
def test_the_application_finds_its_whole_schema_and_a_trigger_works_once(database, connect, first, second):
    source, target = shop(database, first), database(second)
    running = connect(source, target, options=["--two-way"])
    has(target, "SELECT sku, total FROM totals", [("a", 8)])
    has(target, "SELECT id, stock, twice FROM item", [(7, 92, 184)])
    if first == second:
        await_same_schema(source, target)
    target.run("INSERT INTO sale (item, amount) VALUES (7, 2)")
    has(source, "SELECT stock, (SELECT count(*) FROM sale) FROM item", [(90, 2)])
    source.run("INSERT INTO sale (item, amount) VALUES (7, 5)")
    for db in (target, source):
        has(db, "SELECT stock, (SELECT total FROM totals) FROM item", [(85, 15)])
    with pytest.raises(ERRORS):
        target.run("INSERT INTO item (sku, stock) VALUES ('b', -1)")
    if first == "sqlite":
        assert target.run("SELECT * FROM search('a')") == [("a",)] and target.run("PRAGMA user_version") == [(4,)]
    until(lambda: is_healthy(running))


@long
@pytest.mark.parametrize("kind", ["mariadb", "mysql"])
def test_migrations_follow_on_a_server(database, connect, kind):
    source, target = shop(database, kind), database(kind)
    running = connect(source, target, options=["--two-way"])
    has(target, "SELECT sku FROM best", [("a",)])
    until(lambda: status_of(running)["ready"])  # the source's trigger is missing for a moment while it gets its guard
    mysql.execute(
        source.url,
        """ALTER TABLE item ADD weight int NOT NULL DEFAULT 3 AFTER sku, MODIFY size enum('s', 'm', 'l') DEFAULT 'm',
            MODIFY sku varchar(40) COLLATE utf8mb4_bin NOT NULL, ADD KEY by_weight (weight);
        UPDATE item SET weight = 4, size = 'l';
        ALTER TABLE visit ADD PARTITION (PARTITION high VALUES LESS THAN (20));
        INSERT INTO visit VALUES (15);
        CREATE OR REPLACE VIEW best AS SELECT sku, weight FROM item;
        DROP TRIGGER lower_stock;
        CREATE TRIGGER lower_stock AFTER INSERT ON sale FOR EACH ROW UPDATE item SET stock = 1""",
    )
    await_same_schema(source, target)
    has(target, "SELECT weight, size, (SELECT id FROM visit) FROM item", [(4, "l", 15)])
    has(target, "SELECT count(*) FROM information_schema.triggers WHERE action_statement LIKE '%stock = 1%'", [(1,)])
    target.run("INSERT INTO sale (item, amount) VALUES (7, 2)")
    has(source, "SELECT weight, stock FROM item", [(4, 1)])
    until(lambda: is_healthy(running))
    source.run("DROP VIEW best", "DROP INDEX by_weight ON item")
    has(target, "SHOW INDEX FROM item WHERE key_name = 'by_weight'", [])
    has(target, "SELECT * FROM best", None)
    until(lambda: is_healthy(running))


@long
def test_migrations_follow_in_a_file(database, connect):
    source, target = shop(database, "sqlite"), database("sqlite")
    running = connect(source, target, options=["--two-way"])
    has(target, "SELECT sku FROM totals", [("a",)])
    source.run(
        "BEGIN",
        "ALTER TABLE item ADD COLUMN weight INT NOT NULL DEFAULT 3 CHECK (weight > 0)",
        "UPDATE item SET weight = 4",
        "CREATE UNIQUE INDEX by_weight ON item (weight)",
        "DROP VIEW totals",
        "CREATE VIEW totals AS SELECT weight FROM item",
        "PRAGMA user_version = 5",
        "COMMIT",
    )
    await_same_schema(source, target)
    has(target, "SELECT * FROM totals", [(4,)])
    assert source.run("SELECT * FROM totals") == [(4,)] and target.run("PRAGMA integrity_check") == [("ok",)]
    assert target.run("PRAGMA user_version") == [(5,)]
    until(lambda: is_healthy(running))


def test_a_file_whose_rows_break_a_foreign_key_is_copied_without_it(database, connect):
    source, target = shop(database, "sqlite"), database("sqlite")
    source.run("PRAGMA foreign_keys = OFF", "INSERT INTO sale (item, amount) VALUES (99, 1)")
    running = connect(source, target)
    has(target, "SELECT item FROM sale ORDER BY id", [(7,), (99,)])
    until(lambda: is_healthy(running))
