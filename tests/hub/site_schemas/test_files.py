"""Three SQLite databases, each of which only its own node reaches."""

import pytest

from crdtsync.hub.config.checks import connector_with_state
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.stages.gate import cascades
from tests.hub.clock import clock

SHOP = (
    "CREATE TABLE customers (id INTEGER PRIMARY KEY, name TEXT, city TEXT, fax TEXT, points TEXT)",
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, customer_id INT REFERENCES customers ON DELETE CASCADE, item TEXT)",
    "CREATE INDEX by_item ON orders (item)",
    "INSERT INTO customers VALUES (1, 'Ann', 'Rome', '11', '5'), (2, 'Bob', 'Oslo', '22', '7')",
    "INSERT INTO orders VALUES (1, 1, 'tea'), (2, 1, 'jam')",
)
ORDERS = "SELECT name, item FROM orders JOIN customers c ON c.id = customer_id ORDER BY item"
FIRST_ORDERS = [("Ann", "jam"), ("Ann", "tea")]
NOTES = "CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT)"
running_or_not = pytest.mark.parametrize("is_running", [True, False], ids=["cut-off", "stopped"])


def open_shops(sites, files, count=3):
    files[0].run(*SHOP)
    sites.write_file(*files)
    sites.start(*files[:count])
    sites.have(files[:count], ORDERS, FIRST_ORDERS)
    return files


def dump(source, copy):
    copy.path.unlink(missing_ok=True)
    source.run(f"VACUUM INTO '{copy.path}'")
    own = "SELECT type, name FROM sqlite_master WHERE name LIKE '%crdtsync%' AND type != 'index' ORDER BY type DESC"
    copy.run("PRAGMA journal_mode = WAL", *(f'DROP {kind} "{name}"' for kind, name in copy.run(own)))


def rebuilt(table, columns, values):
    return (
        *("PRAGMA foreign_keys = OFF", "BEGIN", f"CREATE TABLE new ({columns})"),
        *(f"INSERT INTO new SELECT {values} FROM {table}", f"DROP TABLE {table}"),
        *(f"ALTER TABLE new RENAME TO {table}", "COMMIT"),
    )


def test_a_site_gets_its_tables_and_rows_although_another_has_never_started(sites, files):
    office, leeds, _ = open_shops(sites, files, count=2)
    office.run(NOTES, "INSERT INTO notes VALUES (1, 'hello')")
    sites.have([leeds], "SELECT text FROM notes", [("hello",)])
    sites.have([leeds], "SELECT tbl_name FROM sqlite_master WHERE name = 'by_item'", [("orders",)])
    pipeline = sites.running[office].pipeline
    with pytest.raises(Unavailable, match="Only the node node1 connects to leeds"):
        connector_with_state(pipeline.config, "leeds", pipeline.state)
    routes = pipeline.routes
    effects = cascades.in_other_systems(
        pipeline.config, pipeline.state, routes.values(), routes["office.customers.customers"], ["1"]
    )
    assert [(each.system, each.table, each.rows) for each in effects] == [("leeds", "orders", 2)]


@pytest.mark.long
def test_a_site_starts_while_the_office_is_away(sites, files):
    office, _, york = open_shops(sites, files, count=2)
    sites.leave(office, is_running=False)
    sites.start(york)
    sites.have([york], ORDERS, FIRST_ORDERS)


@pytest.mark.long
def test_the_rows_of_a_dump_are_not_doubled(sites, files):
    office, leeds, york = open_shops(sites, files, count=2)
    office.run("INSERT INTO customers (name, city) VALUES ('Cat', 'Bonn')")
    leeds.run("INSERT INTO customers (name, city, fax) VALUES ('Dan', 'Bath', '44'), ('Eve', 'Graz', '55')")
    sites.have([office, leeds], "SELECT count(*) FROM customers", [(5,)])
    office.run("INSERT INTO customers (name, city) VALUES ('Gus', 'Lyon')")
    dump(office, york)
    office.run("UPDATE customers SET city = 'Hull' WHERE name = 'Dan'")  # only its id in the office pairs it now
    york.run("INSERT INTO customers (name, city) VALUES ('Fay', 'York')")
    sites.start(york)
    cities = [(city,) for city in ("Rome", "Oslo", "Bonn", "Hull", "Graz", "York", "Lyon")]
    sites.have(files, "SELECT city FROM customers ORDER BY name", cities)
    sites.come_to_rest()
    sites.have(files, ORDERS, FIRST_ORDERS)


@pytest.mark.long
def test_a_new_table_does_not_wait_for_a_site_that_runs_its_own_migrations(sites, files):
    office, leeds, york = files
    york.run(*SHOP)
    open_shops(sites, files)
    office.run(NOTES, "INSERT INTO notes VALUES (1, 'hello')")
    sites.have([leeds], "SELECT text FROM notes", [("hello",)])
    clock.until(lambda: any("is not copied to york yet" in each for each in sites.troubles()), 8)
    york.run(NOTES, "INSERT INTO notes VALUES (1, 'hello'), (2, 'from York')")
    sites.have(files, "SELECT text FROM notes ORDER BY text", [("from York",), ("hello",)])
    sites.come_to_rest()


@pytest.mark.long
@running_or_not
def test_a_site_follows_the_migrations_that_it_has_missed(sites, files, is_running):
    office, leeds, york = open_shops(sites, files)
    sites.leave(york, is_running=is_running)
    york.run("INSERT INTO customers VALUES (3, 'Yan', 'York', '33', '9')", "INSERT INTO orders VALUES (3, 3, 'ale')")
    columns = "id INTEGER PRIMARY KEY, name TEXT, town TEXT, points INTEGER, email TEXT"
    for statements, query, value in [
        (
            ["ALTER TABLE customers ADD email TEXT", "UPDATE customers SET email = name"],
            "min(email) FROM customers",
            "Ann",
        ),
        (["ALTER TABLE customers RENAME city TO town"], "min(town) FROM customers", "Oslo"),
        (["ALTER TABLE customers DROP fax"], "count(*) FROM pragma_table_info('customers')", 5),
        (rebuilt("customers", columns, "*"), "min(points) FROM customers", 5),
        (["ALTER TABLE orders RENAME TO sales"], "count(*) FROM sales", 2),
        ([NOTES, "INSERT INTO notes VALUES (1, 'hello')"], "text FROM notes", "hello"),
    ]:
        office.run(*statements)
        sites.have([leeds], f"SELECT {query}", [(value,)])
    leeds.run("UPDATE customers SET points = 6 WHERE name = 'Ann'")
    sites.have([office], "SELECT min(points) FROM customers", [(6,)])
    york.run("UPDATE customers SET city = 'Bern', fax = '23', points = '8' WHERE name = 'Bob'")
    sites.come_back(york)
    wanted = [(1, "Ann", "Rome", 6, "Ann"), (2, "Bob", "Bern", 8, "Bob"), (3, "Yan", "York", 9, None)]
    sites.have(files, "SELECT * FROM customers", wanted)
    sites.have(files, ORDERS.replace("orders", "sales"), [("Yan", "ale"), *FIRST_ORDERS])
    sites.have(files, "SELECT text FROM notes", [("hello",)])
    assert sites.take_reports() == [{"fax": "23"}, {"fax": "33"}]
    sites.come_to_rest()


STOCK = "CREATE TABLE stock (sku TEXT PRIMARY KEY, name TEXT, quantity INT)"
WITH_DEPOT = "sku TEXT, name TEXT, quantity INT, depot TEXT NOT NULL DEFAULT 'main', PRIMARY KEY (sku, depot)"


def open_stock(sites, files, count=3):
    files[0].run(STOCK, NOTES, "INSERT INTO stock VALUES ('T', 'Tea', 100), ('J', 'Jam', 50), ('P', 'Pie', 5)")
    sites.write_file(*files, options=["--two-way", "--counters", "stock.quantity"])
    sites.start(*files[:count])
    sites.have(files[:count], "SELECT count(*) FROM stock", [(3,)])
    sites.come_to_rest()
    return files


@pytest.mark.long
@running_or_not
def test_a_table_is_copied_again_while_a_site_is_away(sites, files, is_running):
    office, leeds, york = open_stock(sites, files)
    sites.leave(york, is_running=is_running)
    york.run(
        "UPDATE stock SET quantity = quantity - 3 WHERE sku = 'T'", "UPDATE stock SET name = 'Gel' WHERE sku = 'J'"
    )
    york.run("DELETE FROM stock WHERE sku = 'P'", "INSERT INTO stock VALUES ('A', 'Ale', 9)")
    office.run("UPDATE stock SET quantity = quantity - 20 WHERE sku = 'T'")
    sites.have([leeds], "SELECT max(quantity) FROM stock", [(80,)])
    office.run(*rebuilt("stock", WITH_DEPOT, "*, 'main'"))
    sites.have([leeds], "SELECT count(depot) FROM stock", [(3,)])
    leeds.run("UPDATE stock SET quantity = quantity - 10 WHERE sku = 'T'")
    sites.have([office], "SELECT max(quantity) FROM stock", [(70,)])
    office.run("ALTER TABLE stock RENAME name TO title", "ALTER TABLE stock RENAME TO levels")
    sites.have([leeds], "SELECT count(title) FROM levels", [(3,)])
    sites.come_back(york)
    wanted = [("A", "Ale", 9, "main"), ("J", "Gel", 50, "main"), ("T", "Tea", 67, "main")]
    sites.have(files, "SELECT sku, title, quantity, depot FROM levels ORDER BY sku", wanted)
    sites.come_to_rest()


@pytest.mark.long
def test_a_new_copy_gets_the_edits_that_a_branch_has_merged_alone(sites, files):
    """The store keeps the office's row of the tea, and the branch's of the jam."""
    office, leeds = open_stock(sites, files[:2])
    sites.cut_off(leeds)
    for database, sku in (leeds, "T"), (office, "T"), (office, "J"), (leeds, "J"):
        changes = "quantity = quantity - 3, name = 'New'" if database is leeds else "quantity = quantity - 20"
        database.run(f"UPDATE stock SET {changes} WHERE sku = '{sku}'")
        clock.sleep(3)
    assert sites.running[leeds].pipeline.merging
    office.run(*rebuilt("stock", WITH_DEPOT, "*, 'main'"))
    clock.sleep(20)
    sites.come_back(leeds)
    wanted = [("New", 27, "main"), ("Pie", 5, "main"), ("New", 77, "main")]
    sites.have([office, leeds], "SELECT name, quantity, depot FROM stock ORDER BY sku", wanted)
    sites.come_to_rest()


@pytest.mark.long
@pytest.mark.parametrize("count", [2, 3], ids=["never-started", "stopped"])
def test_a_site_misses_two_new_copies_and_a_table_that_returns(sites, files, count):
    office, leeds, york = open_stock(sites, files, count)
    if has_started := count == 3:
        sites.leave(york, is_running=False)
        york.run("UPDATE stock SET quantity = quantity - 3 WHERE sku = 'T'")
    office.run(*rebuilt("stock", WITH_DEPOT, "*, 'main'"), "DROP TABLE notes")
    sites.have([leeds], "SELECT count(depot) FROM stock", [(3,)])
    sites.have([leeds], "SELECT * FROM notes", None)
    with_bin = WITH_DEPOT.replace("PRIMARY KEY (", "bin INT NOT NULL DEFAULT 1, PRIMARY KEY (bin, ")
    office.run(*rebuilt("stock", with_bin, "*, 1"))
    office.run("CREATE TABLE notes (title TEXT PRIMARY KEY)", "INSERT INTO notes VALUES ('hello')")
    query = "SELECT quantity, bin, title FROM stock, notes WHERE sku = 'T'"
    sites.have([leeds], query, [(100, 1, "hello")])
    sites.come_back(york)
    sites.have(files, query, [(97 if has_started else 100, 1, "hello")])
    sites.come_to_rest()
