"""The connections of a running hub."""

from contextlib import ExitStack, closing

import pytest

from crdtsync.hub.config.checks import new_connector
from tests.hub.helpers import until

pytestmark = pytest.mark.long

KINDS = ["postgres", "mariadb", "mysql"]
TABLES = (
    "CREATE TABLE product (id int PRIMARY KEY, name varchar(20) UNIQUE)",
    "CREATE TABLE sale (id int PRIMARY KEY, product int, FOREIGN KEY (product) REFERENCES product (id))",
    "INSERT INTO product VALUES (1, 'Tea')",
    "INSERT INTO sale VALUES (1, 1)",
)


@pytest.mark.parametrize("from_far", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_four_connections_serve_a_first_copy_a_migration_and_a_restart(two_sites, kind, from_far):
    sites = two_sites(kind, round_trip=0.004)
    model, copy = (sites.far, sites.near) if from_far else (sites.near, sites.far)
    model.run(*TABLES)
    sites.init(from_far=from_far)
    sites.start()
    sites.wait_for("product", "sale")
    model.run("ALTER TABLE product ADD price int", "UPDATE product SET price = 3")
    sites.wait_for("product")
    sites.start()
    copy.run("INSERT INTO sale VALUES (2, 1)")
    sites.wait_for("sale")
    assert sites.line.total.most_open <= 4


@pytest.mark.parametrize("kind", KINDS[:2])
def test_changes_flow_while_background_work_holds_all_that_it_may(two_sites, kind):
    sites = two_sites(kind)
    sites.near.run(*TABLES)
    sites.init()
    sites.start()
    sites.wait_for("product", "sale")
    until(lambda: all(flow["phase"] == "following" for flow in sites.status()["flows"]))
    config = sites.running.pipeline.config
    with ExitStack() as stack:
        for _ in range(2):
            connector = stack.enter_context(closing(new_connector(config, list(config.systems)[-1])))
            stack.enter_context((connector.db if kind == "postgres" else connector._db).held())
        for number in range(2, 22):
            (sites.near, sites.far)[number % 2].run(f"INSERT INTO sale VALUES ({number}, 1)")
            sites.wait_for("sale")
    assert sites.line.total.most_open == 4


@pytest.mark.parametrize("kind", KINDS)
def test_the_hub_goes_on_after_its_line_was_silent_during_a_write(two_sites, kind, caplog):
    sites = two_sites(kind)
    sites.near.run(*TABLES)
    sites.init()
    sites.start()
    sites.wait_for("product", "sale")
    sites.line.silence_after(b"Darjeeling")
    sites.near.run("UPDATE product SET name = 'Darjeeling'")
    until(lambda: sites.line.is_silent)
    sites.far.run("INSERT INTO sale VALUES (2, 1)")  # it needs the product's row
    until(lambda: "stream/" in caplog.text, 90)  # it has given up its connection
    sites.line.heal()
    sites.near.run("INSERT INTO product VALUES (2, 'Jam')")
    sites.wait_for("product", "sale")
