"""Ordinary work passes without a question, and loses no write."""

import pytest

from tests.system.integration.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]


@pytest.mark.parametrize(("name", "channel"), [("erp", "app"), ("shop", "phone")])
def test_a_nightly_deletion(site, name, channel):
    with site.asking_nothing():
        assert site.application.delete_expired_visits(name, channel) == 200


@pytest.mark.parametrize(
    ("name", "emptying", "table"),
    [("erp", "DELETE FROM", "visit"), ("shop", "DELETE FROM", "invoice_line"), ("erp", "TRUNCATE", "invoice_line")],
)
def test_a_reload_in_one_transaction(site, name, emptying, table):
    """In MariaDB, TRUNCATE ends a transaction."""
    with site.asking_nothing(), site.application.paused():
        site.settle()
        copy = f"CREATE TEMPORARY TABLE loaded AS SELECT * FROM {table}"
        site.databases[name].run(
            copy, "BEGIN", f"{emptying} {table}", f"INSERT INTO {table} SELECT * FROM loaded", "COMMIT"
        )


def test_an_added_column(site):
    with site.asking_nothing():
        site.erp.run("ALTER TABLE customer ADD COLUMN nickname varchar(20)")
        site.erp.run("UPDATE customer SET nickname = 'Lu' WHERE customer_id = 1")
    until(lambda: site.shop.rows("SELECT nickname FROM customer WHERE customer_id = 1") == [("Lu",)], 60)


def test_a_killed_hub(site):
    with site.asking_nothing():
        site.work(5)
        site.hub.kill()
        site.work(10)
        site.hub.start()


@pytest.mark.parametrize("kind", ["postgres", "mariadb"])
def test_a_restarted_server(site, kind):
    server = getattr(site, kind)
    with site.asking_nothing():
        site.work(5)
        with site.application.paused():
            server.stop()
            server.start()
