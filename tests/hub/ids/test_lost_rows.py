"""A database loses rows that the hub has read, before another database's copies of them are paired."""

import pytest

from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.helpers import ready, rows, until
from tests.hub.idleness import settle
from tests.hub.ids.databases import ENTITIES, Database, hub_file, letters, until_all, until_names
from tests.hub.ids.test_failures import TABLES, copy
from tests.hub.ids.test_first_pairs import answer, questions

pytestmark = pytest.mark.long

LOST = ["Ben", "Cleo"]


def records(running, entity="customers"):
    return list(running.pipeline.state.bucket.keys(f"{entity}:"))


def lose_rows(hub, office, kept, **settings):
    """Let a hub read the customers `kept` and `LOST`, and an order.  Then restore the office to just the former."""
    office.create(*TABLES)
    for name in kept:
        office.add(name)
    running = ready(hub(hub_file(office, tables=TABLES, **settings)))
    copy(office.path, backup := office.path.with_name("backup"))
    office.add(*LOST)
    office.order("Ben", "tea")
    until(lambda: records(running, "orders"))
    running.stop()
    copy(backup, office.path)


def answer_both_tables(running, side):
    until(lambda: [each["held"].keys() for each in questions(running, "held")] == [{*TABLES}])
    answer(running, side, "held")


@pytest.mark.parametrize("other", ["till", pytest.param("branch", marks=pytest.mark.threads)], indirect=True)
@pytest.mark.parametrize("kept", [[], ["Ada"]], ids=["all rows", "the last rows"])
@pytest.mark.parametrize("new", [[], ["Dev"]], ids=["free ids", "a reused id"])
def test_the_copies_of_lost_rows_are_their_records(hub, office, other, kept, new):
    lose_rows(hub, office, kept)
    for name in new:
        office.add(name)
    other.create(*TABLES).add(*kept, *LOST)
    other.order("Ben", "tea")
    ids = other.ids()
    running = hub(hub_file(office, other, tables=TABLES))
    answer_both_tables(running, "hub")
    until_names([office, other], *kept, *LOST, *new)
    until_all([office, other], Database.orders, [("Ben", "tea")])
    assert len(records(running)) == len(kept + LOST + new)
    assert other.ids().items() >= ids.items()
    assert letters(running) == rows(running, state.OPEN_CONFLICTS) == []


def test_match_finds_the_edited_copy_of_a_lost_row_whose_id_was_used_again(hub, office, till):
    lose_rows(hub, office, ["Ada"])
    office.add("Dev")
    till.create(*TABLES).add("Cleo", "Ada", "Ben")
    till("UPDATE customers SET email = 'ben@example.com' WHERE name = 'Ben'")
    entity = ENTITIES["customers"]
    running = hub(hub_file(office, till, tables=TABLES).replace(entity, f'{entity}\nmatch = "name"'))
    answer_both_tables(running, "hub")
    until_names([office, till], "Ada", *LOST, "Dev")
    until_all([office, till], Database.orders, [("Ben", "tea")])


def test_kept_records_are_paired_although_their_source_never_gets_them_back(hub, office, till):
    directions = {"office": "in"}
    lose_rows(hub, office, ["Ada"], directions=directions)
    running = hub(hub_file(office, tables=TABLES, directions=directions))
    answer_both_tables(running, "hub")
    until(lambda: not rows(running, state.GAPS))
    running.stop()
    till.create(*TABLES).add("Ada", *LOST)
    ready(hub(hub_file(office, till, tables=TABLES, directions=directions)))
    until_all([till], Database.orders, [("Ben", "tea")])
    assert till.names() == ["Ada", *LOST]


def test_a_dump_from_after_the_restore_keeps_its_row_under_a_lost_id(hub, office, till):
    lose_rows(hub, office, ["Ada"])
    office.add("Dev")
    till.create(*TABLES).add("Ada", "Dev")
    till.order("Dev", "jam")
    running = hub(hub_file(office, till, tables=TABLES))
    clock.stall("stream/office")
    settle(running)
    clock.stall()
    answer_both_tables(running, "hub")
    until_names([office, till], "Ada", *LOST, "Dev")
    until_all([office, till], Database.orders, [("Ben", "tea"), ("Dev", "jam")])


def test_two_databases_that_join_each_others_tables_do_not_wait_for_each_other(hub, office, till):
    def file(*flows):
        parts = [f"[systems.{db.name}]\n{db.settings}" for db in (office, till)]
        parts += [f'[entities.{table}]\nids = "local"\nresource = "{table}"\nkey = "id"' for table in "ab"]
        parts += [f'[[flows]]\nsystem = "{db.name}"\nentity = "{table}"\ndirection = "both"' for db, table in flows]
        return "\n".join(parts)

    for db, table in (flows := [(office, "a"), (till, "b"), (office, "b"), (till, "a")]):
        db(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, name text)")
        db(f"INSERT INTO {table} (name) VALUES ('Ada'), ('{db.name}')")
    ready(hub(file(*flows[:2]))).stop()
    hub(file(*flows))
    until_all([office, till], lambda db: db("SELECT count(*) FROM a UNION ALL SELECT count(*) FROM b"), [(3,), (3,)])
