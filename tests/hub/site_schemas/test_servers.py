"""Database servers, each of which only its own node reaches."""

import pytest

from crdtsync.testing import Cluster
from tests.hub.site_schemas.conftest import Sites
from tests.hub.whole_databases.databases import MariaDB, Postgres, SQLite

pytestmark = pytest.mark.long
KEYS = {"postgres": "serial", "mariadb": "INT AUTO_INCREMENT"}
ORDERS = "SELECT name, item FROM orders JOIN customers c ON c.id = customer_id ORDER BY item"


@pytest.fixture
def open_sites(request, tmp_path, hub):
    def database(kind):
        if kind == "sqlite":
            return SQLite(tmp_path / "till.db")
        server = request.getfixturevalue(f"{kind}_server")
        name = server.create_database()
        request.addfinalizer(lambda: server.drop_database(name))
        return Postgres(server.dsn(name)) if kind == "postgres" else MariaDB(server.url(name))

    def start(*kinds, options=("--two-way",)):
        databases, cluster = list(map(database, kinds)), Cluster(len(kinds))
        request.addfinalizer(cluster.close)
        databases[0].run(
            f"CREATE TABLE customers (id {KEYS[kinds[0]]} PRIMARY KEY, name text, city text, fax text, points text)",
            f"CREATE TABLE orders (id {KEYS[kinds[0]]} PRIMARY KEY, item text, "
            "customer_id int REFERENCES customers (id))",
            "CREATE VIEW names AS SELECT name FROM customers",
            "INSERT INTO customers (name, city, fax, points) VALUES ('Ann', 'Rome', '11', '5')",
            "INSERT INTO orders (customer_id, item) VALUES (1, 'tea')",
        )
        sites = Sites(tmp_path, hub, cluster)
        request.addfinalizer(lambda: [each.stop() for each in sites.running.values()])
        sites.write_file(*databases, options=options)
        sites.start(*reversed(databases))
        sites.have(databases, ORDERS, [("Ann", "tea")])
        return sites, databases

    return start


def test_sites_that_get_a_table_together_count_in_different_ranges(open_sites):
    sites, databases = open_sites("postgres", "postgres", "postgres")
    sites.have(databases, "SELECT * FROM names", [("Ann",)])
    databases[0].run("CREATE TABLE notes (id serial PRIMARY KEY, text text)")
    sites.have(databases, "SELECT * FROM notes", [])
    for each in databases:
        each.run("INSERT INTO notes (text) VALUES ('hello')", "INSERT INTO customers (name) VALUES ('Bob')")
    sites.have(databases, "SELECT id FROM notes ORDER BY id", [(1,), (1_000_000_001,), (1_400_000_001,)])
    sites.have(databases, "SELECT count(*) FROM customers", [(4,)])
    sites.come_to_rest()


def test_a_tills_row_gets_one_id_in_the_databases_with_ranges(open_sites):
    sites, (office, leeds, till) = open_sites("postgres", "postgres", "sqlite")
    till.run("INSERT INTO customers (name) VALUES ('Bob')")
    sites.have([office, leeds], "SELECT id FROM customers WHERE name = 'Bob'", [(1_400_000_001,)])


def test_the_sequences_of_a_one_way_copy_follow(open_sites):
    sites, (office, copy) = open_sites("postgres", "postgres", options=())
    office.run("SELECT setval('orders_id_seq', 500)", "UPDATE orders SET item = 'jam'")
    sites.have([copy], "SELECT last_value FROM orders_id_seq", [(500,)])


@pytest.mark.parametrize(
    "kinds",
    [("postgres", "sqlite", "mariadb"), ("postgres", "mysql", "postgres"), ("mariadb", "postgres", "mariadb")],
    ids="-".join,
)
def test_a_site_follows_the_migrations_that_it_has_missed(open_sites, kinds):
    sites, databases = open_sites(*kinds)
    office, leeds, york = databases
    sites.running.pop(york).stop()
    york.run("INSERT INTO customers (name, city, fax, points) VALUES ('Yan', 'York', '33', '9')")
    york.run("UPDATE customers SET city = 'Bern' WHERE name = 'Ann'")
    retype = "ALTER points TYPE int USING points::int" if kinds[0] == "postgres" else "MODIFY points int"
    for change, column, wanted in [
        ("ADD email varchar(20)", "email", [(None,)]),
        ("RENAME COLUMN city TO town", "town", [("Rome",)]),
        ("DROP fax", "fax", None),
        (retype, "points", [(5,)]),
    ]:
        office.run(f"ALTER TABLE customers {change}")
        sites.have([leeds], f"SELECT {column} FROM customers", wanted)
    leeds.run("UPDATE customers SET points = 6, email = 'a@b'")
    sites.have([office], "SELECT points FROM customers", [(6,)])
    sites.start(york)
    wanted = [("Ann", "Bern", 6, "a@b"), ("Yan", "York", 9, None)]
    sites.have(databases, "SELECT name, town, points, email FROM customers ORDER BY name", wanted)
    sites.have([york], "SELECT fax FROM customers", None)
    assert sites.take_reports() == [{"fax": "33"}]
    sites.come_to_rest()
