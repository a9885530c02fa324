"""Keys, counters and trees that the application maintains itself."""

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import parse
from crdtsync.hub.operations import letters
from crdtsync.hub.store import state
from tests.hub.helpers import rows, until
from tests.hub.whole_databases.databases import SQLite, init
from tests.hub.whole_databases.sites import TWO_WAY, has, site

__all__ = ["site"]

long = pytest.mark.long
SQLITE = ("sqlite", "sqlite")
STAFF = "CREATE TABLE staff (number text PRIMARY KEY, name text)"
PROJECTS = (
    "CREATE TABLE project (id INTEGER PRIMARY KEY, owner int REFERENCES customer ON DELETE CASCADE, lft int, rgt int)"
)


def conflicts(site):
    return [(row["kind"], row["key"]) for row in rows(site.running, state.OPEN_CONFLICTS)]


def hire_at_both_sites(site):
    site.start()
    site.stop()
    site.source.run("INSERT INTO staff VALUES ('E-1', 'Eve'), ('E-2', 'Ida')")
    site.target.run("INSERT INTO staff VALUES ('E-1', 'Eve'), ('E-2', 'Tom')")
    site.start()


@long
def test_different_rows_under_one_chosen_key_wait_and_equal_ones_do_not(site):
    source, target = site.prepare(SQLITE, TWO_WAY, STAFF)
    hire_at_both_sites(site)
    site.warns("Keys that two databases have given to different rows: 1.")
    assert conflicts(site) == [("creation", "E-2")]
    target.run("UPDATE staff SET number = 'E-3' WHERE name = 'Tom'")
    for each in (source, target):
        has(each, "SELECT * FROM staff ORDER BY 1", [("E-1", "Eve"), ("E-2", "Ida"), ("E-3", "Tom")])
    site.becomes_healthy()


@long
def test_a_file_can_say_that_they_merge(site):
    source, target = site.prepare(SQLITE, TWO_WAY, STAFF)
    site.edit("[entities.staff]", '[entities.staff]\nkey_clash = "merge"')
    hire_at_both_sites(site)
    until(lambda: source.run("SELECT * FROM staff ORDER BY 1") == target.run("SELECT * FROM staff ORDER BY 1"))
    assert conflicts(site) == []


@long
def test_a_write_at_another_site_is_kept_and_reported(site):
    source, target = site.prepare(SQLITE, TWO_WAY, PROJECTS)
    site.edit("[entities.project]", '[entities.project]\nwriter = "main"')
    site.start()
    source.run("INSERT INTO customer (name) VALUES ('bob')", "INSERT INTO project VALUES (1, 1, 1, 2), (2, 2, 3, 4)")
    has(target, "SELECT count(*) FROM project", [(2,)])
    source.run("DELETE FROM customer WHERE name = 'bob'")
    has(target, "SELECT count(*) FROM project", [(1,)])
    site.follows_another_table()
    site.becomes_healthy()

    for statement, expected in (("UPDATE project SET rgt = 4", [(4,)]), ("DELETE FROM project", [])):
        target.run(statement)
        site.warns("branch has written project, which only main should write")
        has(source, "SELECT rgt FROM project", expected)
        letters.drop(site.running.pipeline.state, [row["id"] for row in rows(site.running, state.DEAD_LETTERS)])
        site.becomes_healthy()

    source.run("INSERT INTO project VALUES (5, 1, 1, 2)")
    has(target, "SELECT rgt FROM project", [(2,)])
    site.stop()
    target.run("UPDATE project SET rgt = 6")
    source.run("UPDATE project SET rgt = 8")
    site.start()
    until(lambda: conflicts(site) == [("manual", "5")])
    site.follows_another_table("later")
    assert [each.run("SELECT rgt FROM project") for each in (source, target)] == [[(8,)], [(6,)]]


@pytest.mark.parametrize("was_one_way", [False, pytest.param(True, marks=long)])
def test_init_names_trees_and_counters_and_recommends_immediate_transactions(tmp_path, was_one_way):
    source, target = SQLite(tmp_path / "main.db"), SQLite(tmp_path / "branch.db")
    named = {"project": "lft int, rgt int", "page": "path text, depth int", "series": "next_number int"}
    others = {"upload": "path text", "margin": '"left" int, "right" int'}
    source.run(*(f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, {each})" for name, each in (named | others).items()))
    source.run(STAFF, "CREATE TABLE cache (name text PRIMARY KEY, value text)")
    if was_one_way:
        assert init(tmp_path, source, target).code == 0
    done = init(tmp_path, source, target, options=TWO_WAY)
    said, text = done.out + done.err, (tmp_path / "hub.toml").read_text()
    assert {name for name in named | others if f"{name} (" in said} == named.keys()
    assert "BEGIN IMMEDIATE" in said
    entities = parse(text, tmp_path / "hub.toml").entities
    assert (entities["staff"].key_clash, entities["cache"].key_clash) == ("conflict", "merge")
    with pytest.raises(ConfigError, match="`writer` names 'mian'"):
        parse(text.replace("[entities.page]", '[entities.page]\nwriter = "mian"'), tmp_path / "hub.toml")
