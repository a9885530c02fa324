"""One site changes a key while the other, whose node is stopped, sells that product."""

import pytest

from crdtsync.hub.store.state import DEAD_LETTERS
from tests.hub.helpers import until
from tests.hub.invitations.office import Office
from tests.hub.invitations.test_removal import QUANTITY, await_status, sell, stop
from tests.hub.whole_databases.databases import SQLite, has

pytestmark = pytest.mark.long

SALES = "SELECT quantity, count(*) FROM stock JOIN sale ON product = stock.id"
SALE = "INSERT INTO sale (product) SELECT id FROM stock"


@pytest.mark.parametrize("kind", ["TEXT", "INTEGER"], ids=["chosen keys", "local ids"])
@pytest.mark.parametrize("changer", ["office", "leeds"])
def test_an_offline_sale_reaches_the_new_key(tmp_path, kind, changer):
    erp, till = SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "leeds.db")
    erp.run(
        f"CREATE TABLE stock (id {kind} NOT NULL PRIMARY KEY, name TEXT UNIQUE, quantity INTEGER)",
        f"CREATE TABLE sale (id INTEGER PRIMARY KEY, product {kind} REFERENCES stock ON UPDATE CASCADE)",
        "INSERT INTO stock VALUES (1, 'Tea', 100)",
        SALE,
    )
    with Office(tmp_path, erp) as office:
        site = office.start().run_site(office.invite())
        has(till, SALES, [(100, 1)])
        sell(till, 1)
        has(erp, QUANTITY, [(99,)])
        await_status(office.hub, "healthy")
        stop(site)
        changing, selling = (erp, till) if changer == "office" else (till, erp)
        changing.run("PRAGMA foreign_keys = ON", "UPDATE stock SET id = 50")
        sell(selling, 3)
        selling.run(SALE)
        office.run_site(None)
        has(selling, SALES, [(96, 2)])
        if kind == "TEXT":
            has(changing, SALES, [(96, 2)])
            await_status(office.hub, "healthy")
        else:  # the other site's row keeps its local id, so no cascade reaches its new child
            has(changing, QUANTITY, [(96,)])
            until(lambda: [row["entity"] for _, row in office.store.rows.items(DEAD_LETTERS)] == ["sale"])


@pytest.mark.parametrize("changer", ["office", "leeds"])
def test_children_whose_keys_hold_the_changed_one_follow_within_a_subset(tmp_path, changer):
    erp, till = SQLite(tmp_path / "erp.db"), SQLite(tmp_path / "leeds.db")
    erp.run(
        "CREATE TABLE shelf (code TEXT NOT NULL PRIMARY KEY, town TEXT)",
        "CREATE TABLE stock (shelf TEXT NOT NULL REFERENCES shelf ON UPDATE CASCADE ON DELETE CASCADE, "
        "name TEXT NOT NULL, quantity INTEGER, PRIMARY KEY (shelf, name))",
        "INSERT INTO shelf VALUES ('a', 'leeds'), ('b', 'york')",
        "INSERT INTO stock VALUES ('a', 'Tea', 100), ('b', 'Rice', 100)",
    )
    with Office(tmp_path, erp) as office:
        site = office.start().run_site(office.invite("leeds", "--where", "town = 'leeds'"))
        has(till, QUANTITY, [(100,)])
        await_status(office.hub, "healthy")
        stop(site)
        changing, selling = (erp, till) if changer == "office" else (till, erp)
        changing.run("UPDATE shelf SET code = code || '2'")
        selling.run("UPDATE stock SET quantity = quantity - 3 WHERE name = 'Tea'")
        office.run_site(None)
        has(till, "SELECT * FROM stock", [("a2", "Tea", 97)])
        has(erp, "SELECT * FROM stock WHERE name = 'Tea'", [("a2", "Tea", 97)])
        await_status(office.hub, "healthy")
