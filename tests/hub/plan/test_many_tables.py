"""The work of a plan and of a start grows with the number of tables, and not with its square."""

import sys
from collections import Counter
from contextlib import contextmanager

import pytest

import crdtsync.hub
from crdtsync.hub.runtime.plan.planner import plan
from tests.hub.whole_databases.databases import SQLite, has, init

FEW, MANY = 4, 16


@contextmanager
def counting_calls():
    """Yields the calls of each of the hub's functions in this thread.  A generator counts for each item."""
    calls = Counter()

    def count(frame, event, _):
        if event == "call":
            calls[frame.f_code] += 1

    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(None)


def two_way_file(folder, tables):
    folder.mkdir()
    office, branch = SQLite(folder / "office.db"), SQLite(folder / "branch.db")
    columns = "id INTEGER PRIMARY KEY, name TEXT, up INT REFERENCES t{}"
    creations = [f"CREATE TABLE t{number} ({columns.format(number // 2 * 2)})" for number in range(tables)]
    office.run("BEGIN", *creations, *(f"INSERT INTO t{n} (name) VALUES ('tea')" for n in range(tables)), "COMMIT")
    assert init(folder, office, branch, options=["--two-way"]).code == 0
    return folder / "hub.toml", branch


def called_for_each_pair(few, many):
    """The functions whose calls have grown twice as much as the tables, to at least one for each pair of them."""
    return {
        f"{code.co_filename}:{code.co_firstlineno}": (few[code], calls)
        for code, calls in many.items()
        if "/crdtsync/hub/" in code.co_filename and calls >= MANY * MANY and calls > 2 * few[code] * MANY / FEW
    }


def test_a_plan_calls_nothing_for_each_pair_of_tables(tmp_path):
    counts = []
    for tables in (FEW, MANY):
        path, _ = two_way_file(tmp_path / str(tables), tables)
        with counting_calls() as calls:
            planned = plan(crdtsync.hub.load(path))
        assert all(f"'t{number}'" in str(planned) for number in range(tables))
        counts.append(calls)
    assert not called_for_each_pair(*counts)


@pytest.mark.long
def test_a_start_calls_nothing_for_each_pair_of_tables(tmp_path, virtual_cluster, hub):
    counts = []
    for tables in (FEW, MANY):
        (path, branch), (node,) = two_way_file(tmp_path / str(tables), tables), virtual_cluster(1)
        with counting_calls() as calls:
            running = hub(crdtsync.hub.load(path), node=node)
            for number in reversed(range(tables)):
                has(branch, f"SELECT name FROM t{number}", [("tea",)])
        running.stop()
        counts.append(calls)
    assert not called_for_each_pair(*counts)
