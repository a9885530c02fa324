"""An invited site and its office, neither of which has the other's settings."""

import pytest

import crdtsync.hub
from crdtsync.hub.operations.reconcile import Reconciler
from crdtsync.hub.runtime.plan.planner import plan
from crdtsync.hub.store.state import State
from tests.hub.helpers import until
from tests.hub.invitations.office import Office
from tests.hub.site_schemas.test_files import STOCK, WITH_DEPOT, rebuilt
from tests.hub.whole_databases.databases import SQLite, has

pytestmark = pytest.mark.long


@pytest.fixture
def office(tmp_path):
    database = SQLite(tmp_path / "erp.db")
    database.run(STOCK, "INSERT INTO stock VALUES ('T', 'Tea', 100)")
    with Office(tmp_path, database) as found:
        yield found.start()


def test_commands_leave_the_other_database_alone(office, tmp_path):
    site = office.run_site(office.invite())
    has(SQLite(tmp_path / "leeds.db"), "SELECT quantity FROM stock", [(100,)])
    for running, other in ((office.hub, "leeds"), (site, "erp")):
        systems = plan(running.config.as_loaded, running.node)["systems"]
        assert len(systems) == 2 and not any(each["errors"] for each in systems)
        assert sum(f"connects to {other}." in note for each in systems for note in each["notes"]) == 1
        compared = Reconciler(State(running.node, running.config.hub.bucket), running.config.as_loaded).with_store()
        assert sorted((bool(row["skipped"]), row["read"], row["error"]) for row in compared) == [
            (False, 1, ""),
            (True, 0, ""),
        ]


def test_a_site_that_has_missed_a_new_key_and_a_rename_delivers_its_sale(office, tmp_path):
    site, leeds = office.run_site(office.invite()), SQLite(tmp_path / "leeds.db")
    has(leeds, "SELECT quantity FROM stock", [(100,)])
    leeds.run("UPDATE stock SET quantity = quantity - 1")
    has(office.database, "SELECT quantity FROM stock", [(99,)])
    site.stop()
    leeds.run("UPDATE stock SET quantity = quantity - 3")
    office.database.run(*rebuilt("stock", WITH_DEPOT, "*, 'main'"))
    until(lambda: "stock_2" in office.hub.config.entities, 60)
    until(lambda: office.store.has_had("stock_2") and list(office.store.bucket.keys("stock_2:")), 60)
    office.database.run("ALTER TABLE stock RENAME TO levels")
    until(lambda: office.hub.config.flows_of("erp")[0].resource == "levels", 60)
    office.enter_context(crdtsync.hub.run(site.node, site.config.as_loaded))
    query = "SELECT quantity, depot FROM levels"
    until(lambda: leeds.rows(query) == office.database.rows(query) == [(96, "main")], 90)
