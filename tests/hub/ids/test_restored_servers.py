"""A server is restored, and the application writes to it before the hub is back."""

import pytest

from tests.hub.helpers import ready
from tests.hub.ids.databases import MariaDB, Postgres, hub_file, letters, until_names
from tests.hub.ids.test_first_pairs import answer
from tests.hub.servers.mysql import MariaDBServer
from tests.hub.servers.postgres import PostgresServer


@pytest.mark.long
@pytest.mark.parametrize("kind", [PostgresServer, MariaDBServer])
def test_a_row_that_gets_a_lost_id_is_a_new_record(hub, office, kind):
    with kind() as server:
        name = server.create_database()
        branch = Postgres("branch", server.dsn(name)) if kind is PostgresServer else MariaDB("branch", server.url(name))
        both = [office.create(), branch.create()]
        branch.add("Ada")
        running = ready(hub(hub_file(*both)))
        until_names(both, "Ada")
        server.stop()
        server.save()
        server.start()
        lost = branch.add("Ben")
        until_names(both, "Ada", "Ben")
        running.stop()
        server.restore()
        if kind is PostgresServer:  # as in a base backup
            branch("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        assert branch.add("Cleo") == lost
        answer(running := hub(hub_file(*both)), "new", "reused")
        answer(running, "hub", "held")
        until_names(both, "Ada", "Ben", "Cleo")
        assert letters(running) == []
        running.stop()


@pytest.mark.long
@pytest.mark.parametrize("kind", [PostgresServer, MariaDBServer])
def test_a_server_goes_back_to_before_its_table_of_ids(hub, office, kind):
    with kind() as server:
        name = server.create_database()
        branch = Postgres("branch", server.dsn(name)) if kind is PostgresServer else MariaDB("branch", server.url(name))
        both = [office.create(), branch.create()]
        office.add("Ada", "Ben")
        branch.add("Ben", "Ada")
        server.stop()
        server.save()
        server.start()
        running = ready(hub(hub_file(*both)))
        branch("UPDATE customers SET name = 'Ada L' WHERE name = 'Ada'")
        lost = branch.add("Cleo")
        until_names(both, "Ada L", "Ben", "Cleo")
        running.stop()
        server.restore()
        assert branch.add("Dev") == lost
        running = hub(hub_file(*both))
        if kind is MariaDBServer:  # which only the hub's mark identifies
            answer(running, "branch", "identity")
        answer(running, "branch", "pairing")
        answer(running, "new", "reused")
        answer(running, "merge", "held")
        until_names(both, "Ada L", "Ben", "Cleo", "Dev")
        assert letters(running) == []
        running.stop()


@pytest.mark.long
def test_an_edited_row_with_its_unique_value_is_no_new_record(hub, office):
    with PostgresServer() as server:
        both = [office.create(), branch := Postgres("branch", server.dsn(server.create_database())).create()]
        branch("CREATE UNIQUE INDEX ON customers (email)")
        branch("INSERT INTO customers (name, email) VALUES ('Ada', 'ada@example.com')")
        running = ready(hub(hub_file(*both)))
        until_names(both, "Ada")
        server.stop()
        server.save()
        server.start()
        branch.add("Ben")
        until_names(both, "Ada", "Ben")
        running.stop()
        server.restore()
        branch("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
        branch("UPDATE customers SET name = 'Ada L'")
        ids, running = office.ids(), hub(hub_file(*both))
        answer(running, "branch", "held")
        until_names(both, "Ada L")
        assert office.ids() == {"Ada L": ids["Ada"]}
        running.stop()
