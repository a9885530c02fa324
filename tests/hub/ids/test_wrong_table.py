"""While a flow names a table that has not been accepted, the ids that refer to its entity cannot be translated."""

import pytest

from crdtsync.hub.operations import actions
from crdtsync.hub.recovery.open_gaps import open_gap
from tests.hub.helpers import ready, until
from tests.hub.identity.support import conflicts, until_healthy
from tests.hub.ids.databases import Database, hub_file, letters, until_all, until_names

TABLES = ("customers", "orders")


@pytest.fixture
def right_file(hub, office, till):
    """The text of the file, after a hub has run with it.  Bob's id in the office is not his record's key."""
    both = office.create(*TABLES), till.create(*TABLES)
    office.add("Ada", "Cleo")
    with ready(hub(right_file := hub_file(*both, tables=TABLES))) as running:
        until_names(both, "Ada", "Cleo")
        till.add("Bob")
        until_names(both, "Ada", "Bob", "Cleo")
        until_healthy(running)
    office("CREATE TABLE archive (id INTEGER PRIMARY KEY, name text, email text, referrer integer)")
    return right_file


def with_archive(right_file):
    """The office's flow names the other table."""
    archive = 'resource = "archive"\nkey = "id"\ndeletes_max = 0'
    return right_file.replace('resource = "customers"\nkey = "id"', archive, 1)


def until_order_is_passed_over(running):
    until(lambda: conflicts(running))
    until(lambda: letters(running) or open_gap(running.pipeline.state, "office.orders.orders"))
    assert not letters(running)


def test_a_child_table_is_read_once_the_file_is_corrected(hub, office, till, right_file):
    office.order("Bob", "lamp")
    with hub(with_archive(right_file)) as running:
        until_order_is_passed_over(running)
    with hub(right_file) as running:
        until_all([office, till], Database.orders, [("Bob", "lamp")])
        assert not (letters(running) or conflicts(running))


def test_a_child_table_is_read_once_the_new_table_is_accepted(hub, office, till, right_file):
    office("INSERT INTO archive (id, name) VALUES (1, 'Ada')")
    office.order("Ada", "lamp")
    with hub(with_archive(right_file)) as running:
        until_order_is_passed_over(running)
        (question,) = conflicts(running)
        actions.resolve(running.pipeline.state, question["id"], side="office", by="test", reason="Checked.")
        until(lambda: till("SELECT item FROM orders") == [("lamp",)])


def test_a_two_way_child_table_without_regular_verification_waits_too(hub, office, till, right_file):
    office.order("Ada", "lamp")
    unverified = right_file.replace('resource = "orders"', 'resource = "orders"\nverify = false', 1)
    with hub(with_archive(unverified)) as running:
        until_order_is_passed_over(running)
    with hub(unverified):
        until_all([office, till], Database.orders, [("Ada", "lamp")])
