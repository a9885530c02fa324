"""The guide's saga, on a file that `hub init` wrote for PostgreSQL."""

import re

import pytest

from tests.hub.helpers import until
from tests.hub.sagas.site import written_file
from tests.hub.whole_databases.databases import Postgres, status_of
from tests.test_docs import ROOT, fenced

pytestmark = pytest.mark.long

OLD = 2000
ORDERS = "CREATE TABLE orders (id serial PRIMARY KEY, status text, total numeric(8, 2), due date, lines jsonb)"
NEW = """INSERT INTO orders (status, total, due, lines) VALUES ('placed', 0, '2030-01-31', '[{"sku": "A"}]')"""


def test_a_step_gets_the_order_as_its_transaction_has_left_it(hub, tmp_path, services, postgres_dsn):
    erp = Postgres(postgres_dsn)
    erp.run(ORDERS, f"INSERT INTO orders (status) SELECT 'placed' FROM generate_series(1, {OLD})")
    (saga,) = fenced((ROOT / "docs/guide/hub-sagas.md").read_text(), "toml")
    saga = re.sub(r"https://(\w+).example.com", lambda found: getattr(services, found[1]).url, saga)
    running = hub(written_file(tmp_path, erp) + saga, environment={"PAYMENTS_TOKEN": "p", "SHIPPING_TOKEN": "s"})

    def states():
        return status_of(running)["sagas"][0]["states"]

    until(lambda: states()["skipped"] == OLD, 60)
    erp.run("UPDATE orders SET total = 1")
    erp.run("BEGIN", NEW, "UPDATE orders SET total = 2", f"UPDATE orders SET total = 19.95 WHERE id > {OLD}", "COMMIT")
    until(lambda: states()["completed"] == 1, 60)
    record = {"status": "placed", "total": "19.95", "due": "2030-01-31", "lines": [{"sku": "A"}]}
    assert [(body["key"], body["record"]) for *_, body in services.payments.requests] == [(str(OLD + 1), record)]
