"""The round trips of `hub init`, a restart and a first copy, with MariaDB or MySQL at the far site."""

import pytest

from tests.hub.helpers import until
from tests.hub.kinds.test_samples import load_sakila

pytestmark = [
    pytest.mark.long,
    pytest.mark.parametrize("kind", ["mariadb", "mysql"]),
    pytest.mark.parametrize("from_far", [False, True], ids=["far copy", "far source"]),
]

FOREIGN_KEYS = "SELECT count(*) FROM information_schema.referential_constraints WHERE constraint_schema = database()"
COLUMNS = "id serial PRIMARY KEY, ok bool, up bigint unsigned, FOREIGN KEY (up) REFERENCES t0 (id) ON DELETE CASCADE"


def wait_for_copy(sites, table):
    rows = f"SELECT count(*) FROM {table}"
    until(lambda: sites.agree_on(FOREIGN_KEYS) and sites.agree_on(rows), 240, every=0.5)


def test_init_and_a_restart_with_100_tables_keep_to_their_budgets(two_sites, kind, from_far):
    sites = two_sites(kind)
    source = sites.far if from_far else sites.near
    source.run(*(f"CREATE TABLE t{n} ({COLUMNS})" for n in range(100)))
    source.run(*(f"INSERT INTO t{n} () VALUES ()" for n in range(100)))
    with sites.line.measure() as init:
        sites.init(from_far=from_far)
    assert init.trips <= 100, str(init)
    sites.start()
    wait_for_copy(sites, "t99")
    sites.stop()
    source.run("UPDATE t1 SET ok = true")
    with sites.line.measure() as restart:
        sites.start()
        sites.wait_for("t1")
    assert restart.trips <= 150, str(restart)


def test_the_first_copy_of_sakila_keeps_to_its_budget(two_sites, kind, from_far):
    sites = two_sites(kind)
    load_sakila(sites.far if from_far else sites.near)
    sites.init(from_far=from_far)
    with sites.line.measure() as traffic:
        sites.start()
        wait_for_copy(sites, "payment")
    assert traffic.trips <= 1000
