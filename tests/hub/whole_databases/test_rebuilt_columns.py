"""Two databases get a column, SQLite by a rebuild, and an application may write it before the hub has looked."""

from datetime import UTC, datetime

import pytest

from crdtsync.hub.operations import actions, incidents, views
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.site_schemas.conftest import files, sites
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import ends_well
from tests.hub.whole_databases.test_lost_columns import KEYED, ROWS, both_keep
from tests.hub.whole_databases.test_migrations import SQLITE, rebuild
from tests.hub.whole_databases.test_translated_defaults import PEERS, SIZES, TRANSLATIONS

pytestmark = pytest.mark.long

__all__ = ["database", "files", "site", "sites"]

COLUMNS = "id int PRIMARY KEY, name text"
COLOURS = "SELECT colour FROM item ORDER BY id"
TIMED, TIMES = f"{COLUMNS}, due datetime NOT NULL", "SELECT datetime(due) FROM item ORDER BY id"
ENTERED = "2001-02-03 04:05:06"


def answer_for(state, side, *, rows):
    """One question is about so many rows."""
    parts = incidents.open_parts(state)
    assert len(parts) == rows
    actions.resolve(state, incidents.id_of(parts[-1]), by="test", reason="known", side=side, wait=0)


def now():
    """As Django stores `timezone.now()`."""
    return datetime.fromtimestamp(clock.time(), UTC).strftime("%Y-%m-%d %H:%M:%S")


@pytest.mark.parametrize(("fill", "writer"), [("grey", "target"), ("grey", "source"), (None, "target")])
@pytest.mark.parametrize("order", ["together", "writer first", "writer last"])
def test_the_write_survives_what_the_other_migration_has_filled_in(site, fill, writer, order):
    """The rows would be the same if the application had written `grey`, so only a NULL loses without a question."""
    start_with_rows(site, 4)
    writing, both = getattr(site, writer), (site.source, site.target)
    for each in sorted(both, key=lambda each: (each is writing) == (order == "writer last")):
        rebuild(each, "item", f"{COLUMNS}, colour text", f"id, name, {repr(fill) if fill else 'NULL'}")
        if each is writing:
            each.run("UPDATE item SET colour = 'blue' WHERE id = 1", "UPDATE item SET colour = 'red' WHERE id = 2")
        clock.sleep(0 if order == "together" else 10)
    clock.sleep(20)
    if fill:
        answer_for(site.running.pipeline.state, "main" if writer == "source" else "branch", rows=2)
    for each in both:
        has(each, COLOURS, [("blue",), ("red",), (fill,), (fill,)])
    ends_well(site)


@pytest.mark.parametrize("is_running", [True, False], ids=["running", "stopped"])
@pytest.mark.parametrize("first", ["source", "target"])
@pytest.mark.parametrize("fill", [now, lambda: "2000-01-01 00:00:00"], ids=["now", "constant"])
def test_ordinary_migrations_ask_nothing(site, fill, first, is_running):
    start_with_rows(site, 3)
    early, late = sorted([site.source, site.target], key=lambda each: each is not getattr(site, first))
    if not is_running:
        site.stop()
    for each in early, late:
        clock.sleep(100)
        rebuild(each, "item", TIMED, f"id, name, '{fill()}'")
        if each is early and is_running:
            for time in "2024-01-01 00:00:00", ENTERED:
                clock.sleep(10)
                each.run(f"UPDATE item SET due = '{time}' WHERE id = 1")
    if not is_running:
        site.start()
    clock.sleep(20)
    assert site.source.run(TIMES) == site.target.run(TIMES)
    assert (site.source.run(TIMES)[0] == (ENTERED,)) == is_running
    ends_well(site)


@pytest.mark.parametrize(("rows", "written"), [(1, 1), (3, 2), (3, 3)])
@pytest.mark.parametrize("fill", [now, lambda: "2000-01-01 00:00:00"], ids=["now", "constant"])
def test_an_entered_time_is_not_taken_for_the_fill(site, fill, rows, written):
    start_with_rows(site, rows)
    for each in site.source, site.target:
        rebuild(each, "item", TIMED, f"id, name, '{fill()}'")
    site.target.run(f"UPDATE item SET due = '{ENTERED}' WHERE id <= {written}")
    expected = site.target.run(TIMES)
    clock.sleep(20)
    assert site.target.run(TIMES) == expected
    if fill is not now or rows == 1:
        answer_for(site.running.pipeline.state, "branch", rows=written)
    has(site.source, TIMES, expected)
    ends_well(site)


@pytest.mark.threads
@pytest.mark.parametrize("is_written", [True, False], ids=["written", "only filled"])
def test_the_default_that_a_server_has_dropped_replaces_no_value(site, is_written):
    start_with_rows(site, 2, ("postgres", "sqlite"))
    site.stop()
    site.source.run("ALTER TABLE item ADD size int NOT NULL DEFAULT 7; ALTER TABLE item ALTER size DROP DEFAULT")
    site.source.run("UPDATE item SET name = 'x' WHERE id = 1")
    rebuild(site.target, "item", f"{KEYED} NOT NULL", "id, name, 7")
    size = 2 if is_written else 7
    site.target.run(f"UPDATE item SET size = {size}")
    site.start()
    if is_written:
        state = site.running.pipeline.state
        until(lambda: len(incidents.open_parts(state)) == 2 or (7,) in site.target.run("SELECT size FROM item"), 30)
        answer_for(state, "branch", rows=2)
    for each in site.source, site.target:
        has(each, ROWS, [(1, "x", size), (2, "a", size)])
    ends_well(site)


@pytest.mark.parametrize("is_cut_off", [False, True], ids=["connected", "cut off"])
@pytest.mark.parametrize("writer", [0, 1, None], ids=["the office writes", "the branch writes", "nobody writes"])
def test_a_fill_replaces_no_value_that_another_node_has_read(sites, files, writer, is_cut_off):
    both = files[:2]
    for each in both:
        each.run(f"CREATE TABLE item ({COLUMNS})")
    both[0].run("INSERT INTO item VALUES (1, 'a'), (2, 'a')")
    sites.write_file(*both)
    sites.start(*both)
    sites.have(both, "SELECT count(*) FROM item", [(2,)])
    sites.come_to_rest()
    if is_cut_off:
        sites.cut_off(both[1])
    for index in 1, 0:
        rebuild(both[index], "item", f"{TIMED}, size int NOT NULL", f"id, name, '{now()}', 7")
        if index == writer:
            both[index].run("UPDATE item SET size = 2")
        clock.sleep(10)
    sites.come_back(both[1])
    clock.sleep(30)
    if writer is not None:
        assert both[writer].run("SELECT size FROM item") == [(2,), (2,)]
        answer_for(sites.running[both[0]].pipeline.state, ("office", "leeds")[writer], rows=2)
    sites.have(both, "SELECT size FROM item", [(7 if writer is None else 2,)] * 2)
    sites.have(both, TIMES, both[0].run(TIMES))
    sites.come_to_rest()


def start_with_rows(site, rows, kinds=SQLITE):
    site.prepare(kinds, TWO_WAY, f"CREATE TABLE item ({COLUMNS})", both_migrate=True)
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
@pytest.mark.parametrize(("writer", "sizes"), [("target", [2]), ("source", [2, 2, 5, 7])])
def test_a_person_chooses_if_the_other_database_contradicts_a_fill(site, order, writer, sizes):
    start_with_rows(site, len(sizes))
    update = f"UPDATE item SET size = json_extract('{sizes}', '$[' || (id - 1) || ']')"
    add_size_and_write(site, writer, order, update, other_declares=False)
    written = [(id, "a", size) for id, size in enumerate(sizes, 1)]
    assert getattr(site, writer).run(ROWS) == written
    side = "main" if writer == "source" else "branch"
    answer_for(site.running.pipeline.state, side, rows=sum(size != 7 for size in sizes))
    both_keep(site, written)


@pytest.mark.parametrize("order", ["together", "writer first", "writer last"])
@pytest.mark.parametrize("rows", [1, 3])
def test_a_write_beats_the_default_that_the_other_database_declares(site, order, rows):
    start_with_rows(site, rows)
    add_size_and_write(site, "target", order, "UPDATE item SET size = 2 WHERE id = 1", other_declares=True)
    both_keep(site, [(1, "a", 2), (2, "a", 7), (3, "a", 7)][:rows])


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
