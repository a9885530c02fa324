"""A target's ON DELETE CASCADE takes no row that the source has moved to another parent."""

import pytest

from crdtsync.hub.operations import actions
from tests.hub.helpers import until
from tests.hub.ordering.support import await_equal, contents, hub_file, letters

pytestmark = pytest.mark.long
TABLES = ["blogs", "posts", "comments"]
SCHEMA = """
    CREATE TABLE blogs (id integer PRIMARY KEY, name text);
    CREATE TABLE posts (id integer PRIMARY KEY, blog integer REFERENCES blogs (id) ON DELETE CASCADE, slug text {});
    CREATE TABLE comments (
        id integer PRIMARY KEY, post integer NOT NULL REFERENCES posts (id) ON DELETE CASCADE,
        answers integer REFERENCES comments (id) ON DELETE CASCADE)"""
ROWS = """
    INSERT INTO blogs VALUES (1, 'old'), (2, 'new'); INSERT INTO posts VALUES (1, 1, 'a'), (2, 2, 'b'), (9, 2, 'z');
    INSERT INTO comments VALUES (1, 1, NULL), (2, 2, 1)"""


@pytest.fixture
def source(database):
    return database("sqlite")


def started(source, target, hub, constraint, *, two_way):
    source.run(f"{SCHEMA.format('')}; {ROWS}")
    target.run(SCHEMA.format(constraint))
    running = hub(hub_file(source, target, TABLES, two_way=two_way))
    await_equal(source, target, TABLES)
    return running


def test_a_deletion_waits_for_a_move_that_is_refused(source, target, hub):
    running = started(source, target, hub, "CHECK (slug != 'bad')", two_way=True)
    source.run("""
        INSERT INTO posts VALUES (3, 2, 'bad'); UPDATE comments SET post = 3 WHERE id = 1;
        DELETE FROM blogs WHERE id = 1; DELETE FROM posts WHERE id = 9""")
    until(lambda: letters(running) == [("blogs", "1"), ("comments", "1"), ("posts", "1"), ("posts", "3")])
    assert target.rows("SELECT id FROM posts ORDER BY id") == [(1,), (2,)]
    source.run("UPDATE posts SET slug = 'good' WHERE id = 3")
    await_equal(source, target, TABLES)
    until(lambda: not letters(running))
    assert contents(source, ["comments"]) == [[(1, 3, None), (2, 2, 1)]]


@pytest.mark.parametrize("two_way", [False, True], ids=["one-way", "two-way"])
def test_a_deletion_waits_for_a_paused_flow(source, target, hub, two_way):
    running = started(source, target, hub, "", two_way=two_way)
    actions.pause(running.pipeline.state, "copy.comments")
    source.run("UPDATE comments SET post = 2 WHERE id = 1; DELETE FROM posts WHERE id = 1")
    until(lambda: letters(running) == [("posts", "1")])
    actions.resume(running.pipeline.state, "copy.comments")
    await_equal(source, target, TABLES)
    assert contents(source, ["comments"]) == [[(1, 2, None), (2, 2, 1)]]


def test_a_parent_is_replaced_by_one_with_its_unique_value(source, target, hub):
    running = started(source, target, hub, "UNIQUE", two_way=True)
    source.run("""
        INSERT INTO posts VALUES (3, 1, 'a'); UPDATE comments SET post = 3 WHERE id = 1;
        DELETE FROM posts WHERE id = 1""")
    await_equal(source, target, TABLES)
    assert contents(source, ["comments"]) == [[(1, 3, None), (2, 2, 1)]] and not letters(running)
