"""A checkout reaches a distant database in one request, so a line that fails leaves no row locked."""

import pytest

from crdtsync.hub.stages.kept.keeper import Keeper
from tests.hub.helpers import until

pytestmark = pytest.mark.long

TABLES = (
    "CREATE TABLE customer (id int PRIMARY KEY, name varchar(20), points int)",
    "CREATE TABLE sale (id int PRIMARY KEY, customer_id int, FOREIGN KEY (customer_id) REFERENCES customer (id))",
    "CREATE TABLE journal (sale_id int, amount decimal(6, 2), note text)",
    "INSERT INTO customer VALUES (1, 'Ada', 0)",
)


def check_out(site, number):
    site.run(f"""BEGIN; UPDATE customer SET points = points + 1, name = 'buyer {number}';
        INSERT INTO sale VALUES ({number}, 1); INSERT INTO journal VALUES ({number}, 1.5, NULL); COMMIT""")


@pytest.mark.parametrize("kind", ["postgres", "mariadb", "mysql"])
def test_a_checkout_commits_although_the_line_fails_after_its_first_write(two_sites, kind):
    sites = two_sites(kind)
    sites.near.run(*TABLES)
    sites.init("--counters", "customer.points")
    sites.start()
    for number in range(3):
        check_out(sites.near, number)
        sites.wait_for("customer", "sale", "journal")
        until(lambda: all(flow["state"] == "running" for flow in sites.status()["flows"]))
    sites.line.silence_after(b"buyer 7")
    check_out(sites.near, 7)
    sites.wait_for("customer", "sale", "journal")
    assert sites.line.is_silent
    check_out(sites.far, 8)
    sites.line.cut()  # so the hub never gets its answer
    sites.line.heal()
    sites.wait_for("customer", "sale", "journal")
    assert sites.far.rows("SELECT name, points FROM customer") == [("buyer 8", 5)]


def test_a_child_that_appears_while_the_hub_waits_for_its_parent_is_saved(two_sites, monkeypatch):
    sites, saved, keep = two_sites("postgres"), [], Keeper.keep
    monkeypatch.setattr(Keeper, "keep", lambda *given: (saved.extend(given[-1]), keep(*given)))
    sites.near.run(*TABLES)
    sites.init()
    sites.start()
    check_out(sites.near, 1)
    sites.wait_for("sale")
    sites.far.run("CREATE SCHEMA own", "CREATE TABLE own.note (sale_id int REFERENCES sale ON DELETE CASCADE)")
    with sites.far.cursor() as cursor:
        cursor.execute("BEGIN; INSERT INTO own.note VALUES (1)")
        sites.near.run("DELETE FROM sale")
        until(lambda: sites.far.rows("SELECT 1 FROM pg_locks WHERE waitstart < now() - interval '0.4s'"))
        cursor.execute("COMMIT")
    sites.wait_for("sale")
    assert saved[-1][1].cascade == {"own.note": 1}
