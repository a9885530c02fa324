"""While a flow names a table that has not been accepted, the ids that refer to its entity cannot be translated."""

import pytest

from crdtsync.hub.operations import actions
from crdtsync.hub.store.logs import verifications
from tests.hub.helpers import ready, until
from tests.hub.identity.support import conflicts, until_healthy
from tests.hub.ids.databases import Database, hub_file, letters, until_all, until_names

TABLES = ("customers", "orders")


@pytest.fixture
def text(hub, office, till):
    """Of a hub that has run.  Bob's id in the office is not his record's key."""
    both = office.create(*TABLES), till.create(*TABLES)
    office.add("Ada", "Cleo")
    with ready(hub(text := hub_file(*both, tables=TABLES))) as running:
        until_names(both, "Ada", "Cleo")
        till.add("Bob")
        until_names(both, "Ada", "Bob", "Cleo")
        until_healthy(running)
    office("CREATE TABLE archive (id INTEGER PRIMARY KEY, name text, email text, referrer integer)")
    return text


def with_archive(text):
    """The office's flow names the other table."""
    return text.replace('resource = "customers"\nkey = "id"', 'resource = "archive"\nkey = "id"\ndeletes_max = 0', 1)


def until_order_is_passed_over(running):
    until(lambda: conflicts(running))
    until(lambda: letters(running) or verifications.open_gap(running.pipeline.state, "office.orders.orders"))
    assert not letters(running)


def test_a_table_that_refers_to_it_is_read_once_the_file_is_corrected(hub, office, till, text):
    office.order("Bob", "lamp")
    with hub(with_archive(text)) as running:
        until_order_is_passed_over(running)
    with hub(text) as running:
        until_all([office, till], Database.orders, [("Bob", "lamp")])
        assert not (letters(running) or conflicts(running))


def test_a_table_that_refers_to_it_is_read_once_the_new_table_is_accepted(hub, office, till, text):
    office("INSERT INTO archive (id, name) VALUES (1, 'Ada')")
    office.order("Ada", "lamp")
    with hub(with_archive(text)) as running:
        until_order_is_passed_over(running)
        (question,) = conflicts(running)
        actions.resolve(running.pipeline.state, question["id"], side="office", by="test", reason="Checked.")
        until(lambda: till("SELECT item FROM orders") == [("lamp",)])


def test_a_table_that_is_not_verified_is_still_read(hub, office, till, text):
    office.order("Ada", "lamp")
    with hub(with_archive(text).replace('resource = "orders"', 'resource = "orders"\nverify = false', 1)) as running:
        until_all([till], Database.orders, [("Ada", "lamp")])
        until(lambda: [each["kind"] for each in conflicts(running)] == ["changed"])
