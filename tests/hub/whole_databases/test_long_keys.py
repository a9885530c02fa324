"""Keys that are too long to be part of a name in the store."""

import random

import pytest

from crdtsync.hub.store import state
from crdtsync.support import abbreviations
from tests.hub.helpers import until
from tests.hub.whole_databases.copying import become_equal, cases, databases, is_in_step  # noqa: F401
from tests.hub.whole_databases.databases import has, status_of

SITE = "https://example.org/"
# Around the limits of 180 bytes for the compiled stages and 255 for a name, and with a long common start.
PATHS = ["a", *("b" * size for size in (160, 161, 215, 230, 231, 580)), "b" * 580 + "c", "記" * 61, "記/%" * 150]


def add_pages(database, paths):
    for path in paths:
        database.run(f"INSERT INTO page VALUES ('{SITE}{path}', 'old')", f"INSERT INTO part VALUES ('{SITE}{path}', 1)")


def create_pages(database):
    database.run(
        "CREATE TABLE page (url varchar(700) PRIMARY KEY, title varchar(20))",
        "CREATE TABLE part (url varchar(700) NOT NULL, place int NOT NULL, PRIMARY KEY (url, place), "
        "FOREIGN KEY (url) REFERENCES page (url) ON UPDATE CASCADE ON DELETE CASCADE)",
    )


@cases(
    "postgres postgres one way",
    "postgres mariadb two ways",
    "mariadb postgres one way",
    "sqlite mysql one way",
    "sqlite sqlite one way",
    quick=["sqlite sqlite two ways"],
)
def test_rows_with_long_keys_arrive_change_and_go(databases, connect, first, second, options):  # noqa: F811
    source, target = databases
    create_pages(source)
    add_pages(source, PATHS)
    running = connect(source, target, options=options)
    become_equal(source, target)
    for writer, letter in [(source, "d"), (target, "e")] if options else [(source, "d")]:
        add_pages(writer, [letter * 300, letter * 301, letter * 302, letter])
        writer.run(f"UPDATE page SET title = '{letter}'")
        become_equal(source, target)
        for old, new in [(letter * 300, letter * 400), (letter * 301, letter * 2), (letter, letter * 500)]:
            writer.run(f"UPDATE page SET url = '{SITE}{new}' WHERE url = '{SITE}{old}'")
        writer.run(f"DELETE FROM page WHERE url = '{SITE}{letter * 302}'")
        become_equal(source, target)
    has(source, "SELECT count(*) FROM part", [(len(PATHS) + (6 if options else 3),)])
    assert is_in_step(running)


@pytest.mark.long
@pytest.mark.threads  # the store needs its checkpoints
@pytest.mark.parametrize("options", [[], ["--two-way"]])
@pytest.mark.parametrize(("count", "size"), [(1200, 2700), (30, state.KEY_BYTES_MAX)])
def test_many_long_keys_fit_into_the_batches_of_the_store(database, connect, options, count, size):
    source, target = database("sqlite", "main"), database("sqlite")
    source.run("CREATE TABLE page (url TEXT PRIMARY KEY, title TEXT)")
    keys = [random.Random(number).randbytes(size // 2).hex() for number in range(count)]
    source.run("BEGIN", *(f"INSERT INTO page VALUES ('{key}', 'old')" for key in keys), "COMMIT")
    running = connect(source, target, options=options)
    for change in ("title = 'new'", "url = 'x' || substr(url, 2) WHERE rowid <= 100"):
        become_equal(source, target)
        source.run(f"UPDATE page SET {change}")
    become_equal(source, target)
    assert is_in_step(running)


def test_the_rows_that_a_release_has_set_aside_arrive(database, connect, hub, tmp_path, monkeypatch):
    source, target = database("sqlite", "main"), database("sqlite")
    create_pages(source)
    add_pages(source, PATHS)
    with monkeypatch.context() as release:
        release.setattr("crdtsync.hub.mapping.mapper.KEY_BYTES_MAX", 180)
        running = connect(source, target)
        has(target, "SELECT count(*) FROM page", [(2,)])
        source.run(f"UPDATE page SET url = url || '{'z' * 300}' WHERE url = '{SITE}a'")
        source.run(f"DELETE FROM page WHERE url = '{SITE}{PATHS[3]}'")
        add_pages(source, ["last"])
        has(target, f"SELECT place FROM part WHERE url = '{SITE}last'", [(1,)])
        running.stop()
    running = hub((tmp_path / "hub.toml").read_text())
    become_equal(source, target)
    until(lambda: status_of(running)["state"] == "healthy")


def test_a_name_is_stored_and_deleted_with_its_row(crdtsync_node):
    store, prefix = state.State(crdtsync_node), "rows/" + "p" * 300
    rows = {"rows/short": 0, prefix + "a1": 1, prefix + "a2": 2, prefix + "b": 3}
    for name, value in rows.items():
        store.rows.put(name, value)
    assert dict(store.rows.items("rows/")) == {name.removeprefix("rows/"): value for name, value in rows.items()}
    assert dict(store.rows.items(prefix + "a")) == {"1": 1, "2": 2}
    listed = list(store.bucket.keys("rows/"))
    assert sorted(listed) == sorted(rows) and list(store.bucket.keys("rows/", listed[1])) == listed[2:]
    store.rows.delete_all(rows)
    assert list(crdtsync_node.keys(abbreviations.NAMES)) == []
