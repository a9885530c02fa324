"""`hub remove` takes back a replica identity of the hub's that a copy has got together with its model's schema."""

import pytest

from crdtsync.hub.connectors.postgres import publication
from tests.hub.leaving.removing import remove, warnings
from tests.hub.whole_databases.databases import has, init

pytestmark = pytest.mark.long

FULL = "SELECT relname FROM pg_class WHERE relreplident = 'f' AND relnamespace = 'public'::regnamespace ORDER BY 1"


@pytest.mark.parametrize("options", [[], ["--two-way"]], ids=["one way", "two way"])
def test_a_copy_keeps_only_the_replica_identity_that_a_person_has_set(database, start, tmp_path, options):
    sites = office, branch = database("postgres"), database("postgres")
    office.run("CREATE TABLE visit (page text)", "INSERT INTO visit VALUES ('home')")
    office.run("CREATE TABLE chosen (page text)", "ALTER TABLE chosen REPLICA IDENTITY FULL")
    assert init(tmp_path, office, branch, options=options).code == 0
    allow = f"ALTER DATABASE {branch.run('SELECT current_database()')[0][0]} CONNECTION LIMIT"
    office_admin = type(office)(office.admin, office.admin)
    office_admin.run(f"{allow} 0")  # so that the copy is made after the hub has changed its model
    running = start()
    has(office, FULL, [("chosen",), ("visit",)])
    office_admin.run(f"{allow} -1")
    has(branch, "TABLE visit", [("home",)])

    running.stop()
    office.run('CREATE TABLE "later 1%" (day int) PARTITION BY RANGE (day)')
    office.run('CREATE TABLE rest PARTITION OF "later 1%" DEFAULT', "INSERT INTO rest VALUES (1)")
    running = start()
    has(branch, "TABLE rest", [(1,)])
    for each in sites:
        has(each, FULL, [("chosen",), ("later 1%",), ("rest",), ("visit",)])
    assert "replica identity" not in warnings(running)
    remove(running)
    for each in sites:
        assert each.run(FULL) == [("chosen",)]


def test_a_copy_loses_the_replica_identity_that_it_has_got_after_a_migration(database, start, tmp_path):
    sites = office, branch = database("postgres"), database("postgres")
    office.run("CREATE TABLE visit (id int PRIMARY KEY, page text)", "INSERT INTO visit VALUES (1, 'home')")
    assert init(tmp_path, office, branch).code == 0
    running = start()
    has(branch, "TABLE visit", [(1, "home")])
    office.run("ALTER TABLE visit DROP CONSTRAINT visit_pkey")
    has(branch, FULL, [("visit",)])
    office.run("INSERT INTO visit VALUES (2, 'cart')")
    has(branch, "TABLE visit ORDER BY 1", [(1, "home"), (2, "cart")])
    remove(running)
    assert [each.run(FULL) for each in sites] == [[], []]


def test_a_copy_gets_the_default_back_after_the_hub_has_replaced_its_index(database, start, tmp_path, monkeypatch):
    sites = office, branch = database("postgres"), database("postgres")
    office.run("CREATE TABLE tag (name text NOT NULL)", "CREATE UNIQUE INDEX names ON tag (name)")
    identity = "SELECT relreplident FROM pg_class WHERE relname = 'tag'"
    assert init(tmp_path, office, branch).code == 0
    with monkeypatch.context() as release:
        release.setattr(publication, "identity_for", lambda *_: "USING INDEX names")
        release.setattr(publication.Publication, "_give_up_index", lambda *_: False)
        running = start()
        has(branch, identity, [("i",)])
        running.stop()
    running = start()
    has(branch, identity, [("f",)])
    remove(running)
    assert [each.run(identity) for each in sites] == [[("d",)], [("d",)]]
