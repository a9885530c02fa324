"""One site changes a key while the other, whose hub is stopped, sells that product."""

import pytest

from crdtsync.hub.operations.verify import verify
from crdtsync.testing import Cluster
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.site_schemas.conftest import Sites

__all__ = ["database"]

pytestmark = pytest.mark.long
SALES = "SELECT max(quantity), count(*) FROM stock JOIN sale ON product = stock.id"


def start(sites, both, key):
    both[0].run(
        f"CREATE TABLE stock (id {key} NOT NULL PRIMARY KEY, quantity int)",
        f"CREATE TABLE sale (name varchar(9) PRIMARY KEY, product {key}, "
        "FOREIGN KEY (product) REFERENCES stock (id) ON UPDATE CASCADE)",
        "INSERT INTO stock VALUES ('1', 100)",
        "INSERT INTO sale VALUES ('first', '1')",
    )
    sites.write_file(*both, options=["--two-way", "--counters", "stock.quantity"])
    sites.start(*both)
    sites.have(both, SALES, [(100, 1)])
    sites.come_to_rest()


def change_and_sell(sites, changing, selling, key):
    sites.running.pop(selling).stop()
    changing.run(f"UPDATE stock SET id = '{key}'")
    selling.run("UPDATE stock SET quantity = quantity - 3", f"INSERT INTO sale SELECT 'sale {key}', id FROM stock")
    clock.sleep(2)
    sites.start(selling)


@pytest.mark.threads
@pytest.mark.parametrize("kinds", [("postgres", "mariadb"), ("mariadb", "postgres")], ids="-".join)
def test_a_sale_reaches_the_new_key_in_servers(database, hub, tmp_path, request, kinds):
    both, cluster = list(map(database, kinds)), Cluster(2)
    request.addfinalizer(cluster.close)
    sites = Sites(tmp_path, hub, cluster)
    request.addfinalizer(lambda: [each.stop() for each in sites.running.values()])
    start(sites, both, "varchar(9)")
    for count, pair in (2, both), (3, both[::-1]):
        change_and_sell(sites, *pair, count)
        sites.have(both, f"{SALES} WHERE stock.id = '{count}'", [(103 - 3 * count, count)])
        sites.come_to_rest()


@pytest.mark.parametrize("order", [1, -1], ids=["at the office", "at the branch"])
def test_verification_delivers_the_new_child_of_a_changed_local_id(sites, files, order):
    start(sites, both := files[:2], "INTEGER")
    changing, selling = both[::order]
    change_and_sell(sites, changing, selling, 50)
    until(lambda: "The hub keeps trying" in str(sites.troubles()), 60)
    clock.sleep(10)
    verify(sites.running[selling].pipeline.state, wait=60)
    sites.have(both, SALES, [(97, 2)])
    sites.come_to_rest()
