"""Which rows of two full databases are the same.  The code of a start decides it, for a file from `hub init`."""

import sqlite3
from contextlib import closing

import pytest

import crdtsync.hub
from crdtsync.hub.schema.dry_run.scratch import scratch_copy
from crdtsync.hub.schema.dry_run.systems import Systems
from tests.hub.whole_databases.databases import SQLite

ORDERS = "id INTEGER PRIMARY KEY, buyer TEXT, total INT, status TEXT"
STAMPED = f"{ORDERS}, created_at DATETIME"
OLD = [(id, f"buyer {id}", 10 * id, "open") for id in range(1, 7)]
OLD_STAMPED = [(*row, f"2026-03-0{row[0]} 09:00:00.25") for row in OLD]
SAME = {id: id for id in range(1, 7)}
FILE = """
systems.office = { type = "sqlite", path = "office.db" }
systems.branch = { type = "sqlite", path = "branch.db" }
flows = [{ system = ["office", "branch"], entity = "*", direction = "both", all_columns = true }]
"""


@pytest.fixture
def compare(tmp_path):
    """`compare(t=(columns, the office's rows, the branch's))` returns, for the last table, the office's id by the
    branch's, and the branch's ids that are in doubt."""

    def run(**tables):
        text, databases = FILE, [SQLite(tmp_path / f"{name}.db") for name in ("office", "branch")]
        for name, (columns, *sides) in tables.items():
            parents = [part.split() for part in columns.split(",") if "REFERENCES" in part]
            references = ", ".join(f'{part[0]} = "{part[-1]}"' for part in parents)
            text += f'entities.{name} = {{ resource = "{name}", ids = "local", foreign_keys = {{ {references} }} }}\n'
            for database, rows in zip(databases, sides, strict=True):
                with database.cursor() as cursor:
                    cursor.executescript("PRAGMA foreign_keys = OFF; PRAGMA synchronous = OFF; BEGIN")
                    cursor.execute(f"CREATE TABLE {name} ({columns})")
                    cursor.executemany(f"INSERT INTO {name} VALUES ({', '.join('?' * len(rows[0]))})", rows)
                    cursor.execute("COMMIT")
        (tmp_path / "hub.toml").write_text(text)
        config = crdtsync.hub.load(tmp_path / "hub.toml")
        with scratch_copy([], config) as store, closing(Systems(config, store, {})) as systems:
            planned, ids = systems["branch"].tables, [row[0] for row in sides[1]]
            keys = planned.pairs(name).keys(ids)
            doubtful = [id for id, _ in planned.tallies[name]["office"].examples]
            return {id: int(keys.at(id)) for id in ids if keys.at(id).isdigit()}, doubtful

    return run


def changed(rows, id, place, value):
    return [(*row[:place], value, *row[place + 1 :]) if row[0] == id else row for row in rows]


def test_after_a_dump_edited_rows_are_paired_and_new_ones_are_not(compare):
    office = [*changed(OLD, 2, 3, "paid"), (7, "Ida", 5, "open"), (8, "Max", 8, "open")]
    branch = [*changed(OLD, 4, 1, "Tom")[1:], (7, "Eva", 6, "open"), (8, "Max", 9, "open")]
    assert compare(t=(ORDERS, office, branch)) == ({id: id for id in range(2, 7)}, [])


def test_an_old_row_is_paired_although_all_of_it_was_edited(compare):
    assert compare(t=(ORDERS, OLD, [(1, "Tom", 0, "void"), *OLD[1:]])) == (SAME, [])


@pytest.mark.parametrize(
    "rows", [(changed(OLD, 6, 3, "paid"), OLD), ([*OLD[:5], (6, "Ida", 5, "open")], [*OLD[:5], (6, "Eva", 5, "open")])]
)
def test_a_last_row_that_may_be_edited_or_new_is_in_doubt(compare, rows):
    assert compare(t=(ORDERS, *rows)) == ({id: id for id in range(1, 6)}, [6])


def test_the_time_of_creation_tells_an_edited_last_row_from_new_ones(compare):
    office = [*changed(OLD_STAMPED, 6, 3, "paid"), (7, "Ida", 5, "open", "2026-03-08 10:00:00.5")]
    branch = [*OLD_STAMPED, (7, "Ida", 6, "open", "2026-03-08 11:00:00.5")]
    assert compare(t=(STAMPED, office, branch)) == (SAME, [])


def test_new_rows_of_a_copy_that_differ_only_in_their_times_are_not_merged(compare):
    office, branch = ([*OLD_STAMPED, (7, "Ida", 5, "open", f"2026-03-08 {hour}:00:00")] for hour in (10, 11))
    assert compare(t=(STAMPED, office, branch)) == (SAME, [7])


def test_an_edited_row_keeps_its_id_although_a_new_row_has_its_old_values(compare):
    office = [*changed(OLD, 2, 3, "paid"), (7, *OLD[1][1:])]
    assert compare(t=(ORDERS, office, OLD)) == (SAME, [])


def test_identical_rows_pair_one_to_one_and_the_same_id_first(compare):
    columns = "id INTEGER PRIMARY KEY, item TEXT"
    office, branch = [(id, "tea") for id in (2, 5, 6)], [(id, "tea") for id in (1, 3, 5, 9)]
    assert compare(t=(columns, office, branch)) == ({1: 2, 3: 6, 5: 5}, [])


def test_seed_rows_differ_in_their_ids_and_times(compare):
    columns = "id INTEGER PRIMARY KEY, name TEXT, active BOOLEAN, created_at DATETIME"
    office = [(id, name, 1, "2025-01-01 08:00:00.1") for id, name in enumerate(["new", "paid", "sent", "ours"], 1)]
    branch = [(id, name, 1, "2026-02-02 08:00:00.2") for id, name in enumerate(["paid", "new", "sent", "theirs"], 1)]
    assert compare(t=(columns, office, branch)) == ({1: 2, 2: 1, 3: 3}, [])


def test_repeated_events_that_differ_in_their_times_stay_apart(compare):
    columns = "id INTEGER PRIMARY KEY, kind TEXT, created_at DATETIME"
    office, branch = ([(id, "login", f"2026-03-0{id} {hour}:00:00") for id in (1, 2, 3)] for hour in (10, 11))
    assert compare(t=(columns, office, branch)) == ({}, [])


def test_a_unique_key_may_contain_a_reference(compare):
    models = ("id INTEGER PRIMARY KEY, name TEXT", [(1, "invoice"), (2, "parcel")], [(1, "parcel"), (2, "invoice")])
    columns = "id INTEGER PRIMARY KEY, model INT REFERENCES m, action TEXT, label TEXT, UNIQUE (model, action)"
    office, branch = ([(id, id, "edit", f"{word} {id}") for id in (1, 2)] for word in ("Edit", "Change"))
    assert compare(m=models, t=(columns, office, branch)) == ({1: 2, 2: 1}, [])


def test_any_unique_key_pairs_and_two_that_disagree_are_a_doubt(compare):
    columns = "id INTEGER PRIMARY KEY, login TEXT UNIQUE, email TEXT UNIQUE"
    office = [(1, "ida", None), (2, "tom", "t@x"), (3, "eva", "e@x"), (4, "max", "m@x")]
    branch = [(11, "ida", "i@x"), (12, "thomas", "t@x"), (13, "eva", "m@x")]
    assert compare(t=(columns, office, branch)) == ({11: 1, 12: 2}, [13])


def test_two_new_orders_with_one_number_are_not_merged(compare):
    old = [(*row, f"SO-{row[0]}") for row in OLD]
    office, branch = [*old, (7, "Ida", 5, "open", "SO-7")], [*old, (7, "Eva", 5, "open", "SO-7")]
    assert compare(t=(f"{ORDERS}, number TEXT UNIQUE", office, branch)) == (SAME, [7])


def test_old_rows_that_have_swapped_a_unique_position_keep_their_ids(compare):
    old = [(*row, row[0]) for row in OLD]
    branch = changed(changed(old, 1, 4, 2), 2, 4, 1)
    assert compare(t=(f"{ORDERS}, position INT UNIQUE", old, branch)) == (SAME, [])


def test_equal_lines_of_different_new_orders_stay_apart(compare):
    orders = (ORDERS, [*OLD, (7, "Ida", 5, "open")], [*OLD, (7, "Eva", 6, "open")])
    lines = [(1, 1, "tea"), (2, 7, "jam")]
    assert compare(o=orders, t=("id INTEGER PRIMARY KEY, parent INT REFERENCES o, item TEXT", lines, lines)) == (
        {1: 1},
        [],
    )


def test_rows_of_a_tree_are_told_apart_by_their_parents(compare):
    columns = "id INTEGER PRIMARY KEY, name TEXT, parent INT REFERENCES t"
    office = [(1, "food", None), (2, "tools", None), (3, "other", 1), (4, "other", 2), (5, "old", 3), (6, "old", 4)]
    branch = [(1, "tools", None), (2, "food", None), (3, "other", 1), (4, "other", 2), (5, "old", 3), (6, "old", 4)]
    assert compare(t=(columns, office, branch)) == ({1: 2, 2: 1, 3: 4, 4: 3, 5: 6, 6: 5}, [])


def test_equal_replies_to_different_new_comments_stay_apart(compare):
    columns, old = "id INTEGER PRIMARY KEY, body TEXT, parent INT REFERENCES t", [(1, "a", None), (2, "b", 1)]
    office, branch = ([*old, (3, body, None), (4, "thanks", 3)] for body in ("from Ida", "from Eva"))
    assert compare(t=(columns, office, branch)) == ({1: 1, 2: 2}, [])


@pytest.mark.long
def test_tables_that_refer_to_each_other_are_paired(compare):
    stores = ("id INTEGER PRIMARY KEY, manager INT REFERENCES t", [(1, 1), (2, 2)], [(1, 1), (2, 2)])
    columns = "id INTEGER PRIMARY KEY, name TEXT, store INT REFERENCES s"
    office, branch = [(1, "Ida", 1), (2, "Tom", 2), (3, "Eva", 1)], [(1, "Tom", 1), (2, "Ida", 2), (3, "Eva", 2)]
    assert compare(s=stores, t=(columns, office, branch)) == ({1: 2, 2: 1, 3: 3}, [])


@pytest.mark.long
def test_the_work_grows_in_step_with_the_rows(compare, monkeypatch):
    steps, connect = [], sqlite3.connect

    def counting(*arguments, **options):
        db = connect(*arguments, **options)
        db.set_progress_handler(lambda: steps.append(1), 1000)
        return db

    def work(size):
        old = [(id, f"buyer {id}", id, "open", f"code {id}" if id % 2 else None) for id in range(1, size)]
        office, branch = ([*old, *((size + n, name, n, name, None) for n in range(size))] for name in ("Ida", "Eva"))
        steps.clear()
        found, _ = compare(**{f"t{size}": (f"{ORDERS}, code TEXT UNIQUE", changed(office, 2, 3, "paid"), branch)})
        assert found == {id: id for id in range(1, size)}
        return len(steps)

    monkeypatch.setattr(sqlite3, "connect", counting)
    assert work(800) < 6 * work(200)


def test_unrelated_tables_have_nothing_in_common(compare):
    branch = [(id, f"client {id}", id, "open") for id in range(1, 7)]
    assert compare(t=(ORDERS, OLD, branch)) == ({}, [])
