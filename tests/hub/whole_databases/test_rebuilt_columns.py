"""Two SQLite databases get a column by a rebuild, and an application writes it before the hub reads its changes."""

import pytest

from crdtsync.hub.operations import actions, incidents, views
from tests.hub.clock import clock
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import ends_well
from tests.hub.whole_databases.test_lost_columns import KEYED, ROWS, both_keep
from tests.hub.whole_databases.test_migrations import SQLITE, rebuild
from tests.hub.whole_databases.test_translated_defaults import PEERS, SIZES, TRANSLATIONS

pytestmark = pytest.mark.long

__all__ = ["database", "site"]

COLUMNS = "id int PRIMARY KEY, name text"
COLOURS = "SELECT colour FROM item ORDER BY id"


@pytest.mark.parametrize(("fill", "writer"), [("grey", "target"), ("grey", "source"), (None, "target")])
@pytest.mark.parametrize("order", ["together", "writer first", "writer last"])
def test_the_write_beats_what_the_other_migration_has_filled_in(site, fill, writer, order):
    both = site.prepare(SQLITE, TWO_WAY, f"CREATE TABLE item ({COLUMNS})", both_migrate=True)
    site.source.run("INSERT INTO item VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, 'd')")
    site.start()
    has(site.target, "SELECT count(*) FROM item", [(4,)])
    writing = getattr(site, writer)
    for each in sorted(both, key=lambda each: (each is writing) == (order == "writer last")):
        rebuild(each, "item", f"{COLUMNS}, colour text", f"id, name, {repr(fill) if fill else 'NULL'}")
        if each is writing:
            each.run("UPDATE item SET colour = 'blue' WHERE id = 1", "UPDATE item SET colour = 'red' WHERE id = 2")
        clock.sleep(0 if order == "together" else 10)
    clock.sleep(20)
    for each in both:
        assert each.run(COLOURS) == [("blue",), ("red",), (fill,), (fill,)]
    ends_well(site)


def test_migrations_that_each_fill_in_their_own_time_ask_nothing(site):
    start_with_rows(site, 3)
    first, second, entered = "2026-03-01 10:00:00", "2026-03-01 10:05:00", "2025-01-01 00:00:00"
    for each, time in (site.source, first), (site.target, second):
        rebuild(each, "item", f"{COLUMNS}, created datetime", f"id, name, '{time}'")
    site.target.run(f"UPDATE item SET created = '{entered}' WHERE id = 1")
    clock.sleep(20)
    for each in site.source, site.target:
        assert each.run("SELECT datetime(created) FROM item ORDER BY id") == [(entered,), (first,), (first,)]
    ends_well(site)


def start_with_rows(site, rows):
    site.prepare(SQLITE, TWO_WAY, f"CREATE TABLE item ({COLUMNS})", both_migrate=True)
    site.source.run(*(f"INSERT INTO item VALUES ({id}, 'a')" for id in range(1, rows + 1)))
    site.start()
    has(site.target, "SELECT count(*) FROM item", [(rows,)])


def add_size_and_write(site, writer, order, update, *, other_declares):
    writing = getattr(site, writer)
    for each in sorted([site.source, site.target], key=lambda each: (each is writing) == (order == "writer last")):
        if other_declares and each is not writing:
            each.run("ALTER TABLE item ADD size int NOT NULL DEFAULT 7")
        else:
            rebuild(each, "item", f"{KEYED} NOT NULL", "id, name, 7")
        if each is writing:
            each.run(update)
        clock.sleep(0 if order == "together" else 10)
    clock.sleep(20)


@pytest.mark.parametrize("order", ["together", "writer first", "writer last"])
@pytest.mark.parametrize(
    ("writer", "sizes", "other_declares"),
    [("target", [2], False), ("target", [2], True), ("source", [2, 2, 5, 7], False)],
)
def test_a_person_chooses_if_the_other_database_contradicts_a_fill(site, order, writer, sizes, other_declares):
    start_with_rows(site, len(sizes))
    update = f"UPDATE item SET size = json_extract('{sizes}', '$[' || (id - 1) || ']')"
    add_size_and_write(site, writer, order, update, other_declares=other_declares)
    written = [(id, "a", size) for id, size in enumerate(sizes, 1)]
    assert getattr(site, writer).run(ROWS) == written
    state = site.running.pipeline.state
    parts = incidents.open_parts(state)
    assert len(parts) == sum(size != 7 for size in sizes)
    side = "main" if writer == "source" else "branch"
    actions.resolve(state, incidents.id_of(parts[-1]), by="test", reason="known", side=side, wait=0)
    both_keep(site, written)


@pytest.mark.parametrize("order", ["together", "writer first", "writer last"])
def test_a_fill_that_equals_the_other_default_asks_nothing(site, order):
    start_with_rows(site, 3)
    add_size_and_write(site, "target", order, "UPDATE item SET size = 2 WHERE id = 1", other_declares=True)
    both_keep(site, [(1, "a", 2), (2, "a", 7), (3, "a", 7)])


def start_without_size(site, hub, rows=3):
    for each in site.prepare(SQLITE, TWO_WAY, f"CREATE TABLE item ({COLUMNS})", both_migrate=True):
        each.run(*SIZES)
    site.source.run(*(f"INSERT INTO item VALUES ({id}, 'a')" for id in range(1, rows + 1)))
    site.running = hub(site.file.read_text().partition("\n[[flows]]")[0] + PEERS.replace(', volume = "size"', ""))
    has(site.target, "SELECT count(*) FROM item", [(rows,)])


def add_size(*databases):
    for each in databases:
        rebuild(each, "item", f"{KEYED} NOT NULL", "id, name, 7")
        clock.sleep(10)


def map_size(site, hub, translation=""):
    site.stop()
    flows = PEERS.replace("map = {", f"{TRANSLATIONS.get(translation, '')}\nmap = {{")
    site.running = hub(site.file.read_text().partition("\n[[flows]]")[0] + flows)


@pytest.mark.parametrize(
    ("first", "translation"), [("source", ""), ("target", ""), ("source", "codes"), ("target", "cents")]
)
def test_a_fill_replaces_no_value_if_the_column_is_mapped_later(site, hub, first, translation):
    start_without_size(site, hub)
    add_size(*sorted([site.source, site.target], key=lambda each: each is not getattr(site, first)))
    site.source.run("UPDATE item SET size = 1 WHERE id = 1")
    site.target.run("UPDATE item SET size = 2 WHERE id = 2")
    map_size(site, hub, translation)
    both_keep(site, [(1, "a", 1), (2, "a", 2), (3, "a", 7)])


def test_the_fill_of_a_single_row_replaces_no_value(site, hub):
    start_without_size(site, hub, rows=1)
    add_size(site.source, site.target)
    site.target.run("UPDATE item SET size = 2")
    map_size(site, hub)
    both_keep(site, [(1, "a", 2)])


def test_a_fill_is_no_edit_if_an_update_of_another_column_shows_it_first(site, hub):
    start_without_size(site, hub)
    add_size(site.source, site.target)
    site.source.run("UPDATE item SET size = 1 WHERE id = 1")
    clock.sleep(10)
    site.stop()
    site.target.run("UPDATE item SET name = 'x' WHERE id = 1")
    map_size(site, hub)
    both_keep(site, [(1, "x", 1), (2, "a", 7), (3, "a", 7)])


def test_a_fill_is_known_after_its_column_is_renamed(site, hub):
    start_without_size(site, hub)
    for each in site.source, site.target:
        rebuild(each, "item", f"{COLUMNS}, width int NOT NULL", "id, name, 7")
        clock.sleep(10)
        each.run("ALTER TABLE item RENAME width TO size")
        clock.sleep(10)
    site.target.run("UPDATE item SET size = 2 WHERE id = 2")
    map_size(site, hub)
    both_keep(site, [(1, "a", 7), (2, "a", 2), (3, "a", 7)])


@pytest.mark.parametrize(("translation", "size"), [("", 1), ("lookup", 7)], ids=["both entered", "a lookup hides it"])
def test_a_person_chooses_if_neither_value_is_known_to_be_a_fill(site, hub, translation, size):
    start_without_size(site, hub)
    add_size(site.source, site.target)
    site.source.run(f"UPDATE item SET size = {size} WHERE id = 2")
    site.target.run("UPDATE item SET size = 2 WHERE id = 2")
    map_size(site, hub, translation)
    clock.sleep(20)
    assert [each.run(ROWS)[1][2] for each in (site.source, site.target)] == [size, 2]
    (conflict,) = views.conflict_log(site.running.pipeline.state, status="open")
    actions.resolve(site.running.pipeline.state, conflict["id"], by="test", reason="known", side="branch", wait=0)
    both_keep(site, [(1, "a", 7), (2, "a", 2), (3, "a", 7)])
