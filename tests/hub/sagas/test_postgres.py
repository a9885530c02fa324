"""A saga runs on a file that `hub init` wrote for PostgreSQL."""

import pytest

from tests.hub.helpers import until
from tests.hub.sagas.site import PAY, SAGA, written_file
from tests.hub.whole_databases.databases import Postgres, status_of

pytestmark = pytest.mark.long

OLD = 2000
ORDERS = "CREATE TABLE orders (id serial PRIMARY KEY, status text, total numeric(8, 2), due date, lines jsonb)"
NEW = """INSERT INTO orders (status, total, due, lines) VALUES ('placed', 0, '2030-01-31', '[{"sku": "A"}]')"""
RELATED = (
    "CREATE TABLE buyers (id int PRIMARY KEY, tier text, points numeric(9))",
    "INSERT INTO buyers VALUES (7, 'gold', 500)",
    "ALTER TABLE orders ADD buyer int DEFAULT 7 REFERENCES buyers",
    "CREATE TABLE items (order_id int REFERENCES orders, n int, sku text, PRIMARY KEY (order_id, n))",
    "INSERT INTO items SELECT id, 1, 'OLD' FROM orders",
)
ITEMS = (
    f"INSERT INTO items SELECT {OLD + 1}, n, 'S' || n FROM generate_series(8, 10) n",
    "DELETE FROM items WHERE n = 8",
)


def test_a_step_gets_the_order_as_its_transaction_has_left_it(hub, tmp_path, services, postgres_dsn):
    erp = Postgres(postgres_dsn)
    erp.run(ORDERS, f"INSERT INTO orders (status) SELECT 'placed' FROM generate_series(1, {OLD})")
    erp.run(*RELATED)
    running = hub(written_file(tmp_path, erp) + services.systems() + SAGA + PAY + 'related = ["items", "buyers"]')

    def states():
        return status_of(running)["sagas"][0]["states"]

    until(lambda: states()["skipped"] == OLD, 60)
    erp.run("UPDATE orders SET total = 1")
    erp.run(
        "BEGIN",
        NEW,
        "UPDATE orders SET total = 2",
        f"UPDATE orders SET total = 19.95 WHERE id > {OLD}",
        *ITEMS,
        "COMMIT",
    )
    until(lambda: states()["completed"] == 1, 60)
    record = {"status": "placed", "total": "19.95", "due": "2030-01-31", "lines": [{"sku": "A"}], "buyer": 7}
    assert [(body["key"], body["record"]) for *_, body in services.payments.requests] == [(str(OLD + 1), record)]
    assert services.payments.bodies(OLD + 1)[0]["related"] == {
        "items": [{"key": f"{OLD + 1}/{n}", "record": {"sku": f"S{n}"}} for n in (9, 10)],
        "buyers": [{"key": "7", "record": {"tier": "gold", "points": "500"}}],
    }
