"""The event of an update has the old values of the counters that need them, and other tables pay nothing."""

from contextlib import ExitStack, closing
from dataclasses import fields

import pytest

import crdtsync.hub
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connector import Event
from crdtsync.hub.kit.hub_objects import REPLICA_IDENTITY_OF
from crdtsync.hub.kit.packed import PackedEvent, event_from_row, event_row
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import Postgres

__all__ = ["database"]

FILE = """
[systems.site]
{system}

[entities.stock.fields]
amount = {{ merge = "sum", start = "{start}" }}
name = {{}}

[[flows]]
system = "site"
entity = "stock"
direction = "{direction}"
resource = "stock"
map = {{ amount = "quantity", name = "name" }}
"""
SYSTEMS = {
    "postgres": 'type = "postgres"\ndsn = "{0.url}"',
    "mariadb": 'type = "mysql"\nurl = "{0.url}"',
    "sqlite": 'type = "sqlite"\npath = "{0.path}"',
}
IDENTITY = "SELECT relreplident FROM pg_class WHERE relname = 'stock'"


@pytest.fixture
def stock(database, tmp_path):
    """`stock(kind)` returns a database with two rows, and its connector."""

    def make(kind, start="shared", direction="in"):
        site = database(kind)
        site.run("CREATE TABLE stock (id int PRIMARY KEY, name text, quantity int)")
        site.run("INSERT INTO stock VALUES (1, 'hat', 10), (2, 'cap', NULL)")
        text = FILE.format(system=SYSTEMS[kind].format(site), start=start, direction=direction)
        (tmp_path / "hub.toml").write_text(text)
        return site, stack.enter_context(closing(new_connector(crdtsync.hub.load(tmp_path / "hub.toml"), "site")))

    with ExitStack() as stack:
        yield make


def events_of(site, connector, *statements):
    """Each statement changes one row."""
    with closing(connector.stream(None)) as pages:
        events = list(next(pages).events)
        site.run(*statements)
        while len(events) < len(statements):
            events += next(pages).events
    return events


@pytest.mark.parametrize("kind", SYSTEMS)
def test_updates_have_the_old_values_of_counters(stock, kind):
    events = events_of(
        *stock(kind),
        "UPDATE stock SET quantity = quantity - 3 WHERE id = 1",
        "UPDATE stock SET quantity = 4 WHERE id = 2",
        "UPDATE stock SET id = 5, quantity = 0 WHERE id = 1",
        "INSERT INTO stock VALUES (3, 'tie', 1)",
        "DELETE FROM stock WHERE id = 3",
    )
    assert [event.old for event in events] == [{"quantity": 10}, {"quantity": None}, {"quantity": 7}, None, None]
    assert [event.previous for event in events[:3]] == [None, None, {"id": 1}]
    assert type(events[0]) is (PackedEvent if kind != "sqlite" else Event)
    assert events[0].data == {"id": 1, "name": "hat", "quantity": 7}


@pytest.mark.parametrize("kind", SYSTEMS)
def test_a_released_sum_gets_no_old_values(stock, kind):
    site, connector = stock(kind, start="added")
    assert events_of(site, connector, "UPDATE stock SET quantity = 4 WHERE id = 1")[0].old is None
    assert kind != "postgres" or site.run(IDENTITY) == [("d",)]


@pytest.mark.parametrize("migration", ["RENAME quantity TO level", "DROP quantity"])
def test_sqlite_can_still_rename_or_drop_a_counter(stock, migration):
    site, connector = stock("sqlite")
    events_of(site, connector)
    site.run(f"ALTER TABLE stock {migration}", "UPDATE stock SET name = ''")
    assert site.run("SELECT id, name FROM stock") == [(1, ""), (2, "")]


def test_the_replica_identity_is_recorded_with_its_former_setting(stock):
    site, connector = stock("postgres")
    events_of(site, connector)
    (noted,) = (each for each in connector.stored_inventory.objects() if each.kind == REPLICA_IDENTITY_OF)
    assert site.run(IDENTITY) == [("f",)]
    site.run("DROP PUBLICATION crdtsync_site")
    connector.remove_hub_object(noted)
    assert site.run(IDENTITY) == [("d",)]


@pytest.mark.parametrize(
    ("statement", "advice"),
    [
        ("CREATE PUBLICATION theirs FOR TABLE stock (id, name)", "The publication theirs lists columns"),
        (
            "CREATE PUBLICATION crdtsync_site FOR TABLE stock; ALTER TABLE stock OWNER TO CURRENT_USER; "
            "GRANT ALL ON stock TO PUBLIC",
            "ALTER TABLE public.stock REPLICA IDENTITY FULL;",
        ),
    ],
)
def test_a_table_that_cannot_log_its_old_rows_is_read_with_a_warning(stock, postgres_server, statement, advice):
    site, connector = stock("postgres")
    Postgres(postgres_server.dsn(site.run("SELECT current_database()")[0][0])).run(statement)
    assert [problem.warning for problem in connector.check() if advice in problem.message] == [True]
    assert events_of(site, connector, "UPDATE stock SET quantity = 4 WHERE id = 1")[0].old is None


def test_partitions_exchange_old_values_only_where_there_are_any():
    event = Event("stock", {"quantity": 1}, old={"quantity": 2})
    assert event_from_row(list(event_row(event))) == event
    assert len(event_row(Event("stock", {}))) == [each.name for each in fields(Event)].index("old")
