"""`hub remove` takes out what counters have needed, also in a copy that the hub has made."""

import pytest

from tests.hub.leaving.removing import remove
from tests.hub.whole_databases.databases import has, init

pytestmark = pytest.mark.long

IDENTITY = "SELECT relreplident FROM pg_class WHERE relname = 'stock'"


def test_both_sites_get_the_default_replica_identity_back(database, start, tmp_path):
    sites = office, branch = database("postgres"), database("postgres")
    office.run("CREATE TABLE stock (id int PRIMARY KEY, quantity int)", "INSERT INTO stock VALUES (1, 100)")
    assert init(tmp_path, office, branch, options=["--two-way", "--counters", "stock.quantity"]).code == 0
    allow = f"ALTER DATABASE {branch.run('SELECT current_database()')[0][0]} CONNECTION LIMIT"
    office_admin = type(office)(office.admin, office.admin)
    office_admin.run(f"{allow} 0")  # so that the copy is made after the hub has changed its model
    running = start()
    has(office, IDENTITY, [("f",)])
    office_admin.run(f"{allow} -1")
    has(branch, "SELECT quantity FROM stock", [(100,)])
    assert branch.run(IDENTITY) == [("f",)]
    remove(running)
    for each in sites:
        assert each.run(IDENTITY) == [("d",)] and each.rows("SELECT * FROM crdtsync_hubs") is None
