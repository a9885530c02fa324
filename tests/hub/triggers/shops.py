"""A small application with triggers, in each kind of database."""

from tests.hub.helpers import until
from tests.hub.servers import mysql, postgres
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite, has, status_of

TABLES = [
    "CREATE TABLE product (sku varchar(20) PRIMARY KEY, name varchar(20), stock int NOT NULL, stamp int)",
    "CREATE TABLE sale (code varchar(20) PRIMARY KEY, sku varchar(20) NOT NULL, amount int NOT NULL)",
]
LOWER_STOCK = "UPDATE product SET stock = stock - NEW.amount WHERE sku = NEW.sku"
STOCK = "SELECT stock FROM product WHERE sku = 'lamp'"
_marks = iter(range(10**6))


class PostgresShop(Postgres):
    def __init__(self, url, admin):
        super().__init__(url)
        self.admin = admin

    def administer(self, statement):
        return postgres.execute(self.admin, statement)

    def add_trigger(self, name, event, statement):
        self.run(
            f"CREATE OR REPLACE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql "
            f"AS $$ BEGIN {statement}; RETURN NEW; END $$",
            f"CREATE OR REPLACE TRIGGER {name} {event} FOR EACH ROW EXECUTE FUNCTION {name}()",
        )

    def add_check(self, name, event, condition, message):
        self.add_trigger(name, event, f"IF {condition} THEN RAISE '{message}'; END IF")

    def add_stamp(self):
        """A counter stands in for the time, so that a second run shows."""
        self.add_trigger("stamp", "BEFORE UPDATE OF name, stamp ON product", "NEW.stamp := coalesce(NEW.stamp, 0) + 1")

    def add_number(self):
        """It follows from the stock, and a write of only the number leaves it as it is written."""
        self.add_trigger("number", "BEFORE INSERT OR UPDATE OF stock ON product", "NEW.stamp := NEW.stock * 10")

    def definitions(self):
        return self.run("SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE NOT tgisinternal ORDER BY 1")


class MySQLShop(MariaDB):
    def __init__(self, url, admin):
        super().__init__(url)
        self.admin = admin

    def administer(self, statement):
        return mysql.execute(self.admin, statement)

    def add_trigger(self, name, event, statement):
        self.run(f"DROP TRIGGER IF EXISTS {name}", f"CREATE TRIGGER {name} {event} FOR EACH ROW {statement}")

    def add_check(self, name, event, condition, message):
        refusal = f"SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = '{message}'"
        self.add_trigger(f"`{name}`", event, f"IF {condition} THEN {refusal}; END IF")

    def add_stamp(self):
        self.add_trigger("stamp", "BEFORE UPDATE ON product", "SET NEW.stamp = coalesce(NEW.stamp, 0) + 1")

    def add_number(self):
        self.add_trigger("first_number", "BEFORE INSERT ON product", "SET NEW.stamp = NEW.stock * 10")
        next_number = "SET NEW.stamp = IF(NEW.stock = OLD.stock, NEW.stamp, NEW.stock * 10)"
        self.add_trigger("next_number", "BEFORE UPDATE ON product", next_number)

    def definitions(self):
        return self.run(
            "SELECT trigger_name, action_order, definer, sql_mode, collation_connection, action_statement "
            "FROM information_schema.triggers WHERE trigger_schema = DATABASE() ORDER BY 1"
        )


class SQLiteShop(SQLite):
    def add_trigger(self, name, event, statement):
        self.run(f"DROP TRIGGER IF EXISTS {name}", f"CREATE TRIGGER {name} {event} BEGIN {statement}; END")

    def add_check(self, name, event, condition, message):
        self.add_trigger(name, event, f"SELECT RAISE(ABORT, '{message}') WHERE {condition}")

    def add_stamp(self):
        stamp = "UPDATE product SET stamp = coalesce(stamp, 0) + 1 WHERE sku = NEW.sku"
        self.add_trigger("stamp", "AFTER UPDATE OF name ON product", stamp)

    def add_number(self):
        number = "UPDATE product SET stamp = NEW.stock * 10 WHERE sku = NEW.sku"
        self.add_trigger("first_number", "AFTER INSERT ON product", number)
        self.add_trigger("next_number", "AFTER UPDATE OF stock ON product", number)

    def definitions(self):
        return self.run("SELECT sql FROM sqlite_master WHERE type = 'trigger' AND name NOT LIKE 'crdtsync%'")


def shops(database, *kinds):
    """The first has 100 lamps."""
    made = [database(kind) for kind in kinds]
    for each in made:
        each.run(*TABLES)
    made[0].run("INSERT INTO product VALUES ('lamp', 'Lamp', 100, NULL)")
    return made


def lower_stock(*databases):
    for each in databases:
        each.add_trigger("lower_stock", "AFTER INSERT ON sale", LOWER_STOCK)


def sell(shop, amount):
    shop.run(f"INSERT INTO sale (code, sku, amount) VALUES ('s{next(_marks)}', 'lamp', {amount})")


def settle(*databases):
    """Wait until a change has gone round twice, and so has every echo of what came before it."""
    for each in (*databases, *databases):
        sku = f"mark{next(_marks)}"
        each.run(f"INSERT INTO product VALUES ('{sku}', NULL, 0, NULL)")
        for other in databases:
            has(other, f"SELECT count(*) FROM product WHERE sku = '{sku}'", [(1,)])


def in_all(query, *databases):
    """The rows on which they agree once they have settled."""
    settle(*databases)
    first, *others = [each.run(query) for each in databases]
    assert others == [first] * len(others)
    return first


def report_of(running):
    found = status_of(running)
    return " ".join(found["problems"] + found["warnings"])


def is_healthy(running):
    try:
        until(lambda: status_of(running)["state"] == "healthy")
    except AssertionError:
        raise AssertionError(report_of(running)) from None
    return True


def reported(running, text):
    """Wait for the warning that has a text."""
    try:
        until(lambda: any(text in each for each in status_of(running)["warnings"]))
    except AssertionError:
        raise AssertionError(report_of(running)) from None
    return next(each for each in status_of(running)["warnings"] if text in each)
