"""A copy gets the true default of a text, although the catalogues of MariaDB and MySQL garble some characters."""

import pytest

from tests.hub.whole_databases.databases import has

NOTE = """
    CREATE TABLE note (
        id int PRIMARY KEY, body text DEFAULT ('é🙂'), word text DEFAULT ('größe'), mood varchar(9) DEFAULT '🙂?',
        title varchar(9) NOT NULL DEFAULT 'it''s 🙂', doubt varchar(9) DEFAULT '?', doubts text DEFAULT ('????')
    ) CHARSET utf8mb4"""
DEFAULTS = ("é🙂", "größe", "🙂?", "it's 🙂", "?", "????")


@pytest.mark.long
@pytest.mark.parametrize("second", ["postgres", "mariadb", "mysql"])
@pytest.mark.parametrize("first", ["mariadb", "mysql"])
def test_a_row_of_the_copy_gets_the_emoji_of_a_default(database, connect, first, second):
    source, target = database(first), database(second)
    source.run(NOTE, "INSERT INTO note (id) VALUES (1)")
    connect(source, target, options=["--two-way"])
    has(target, "SELECT * FROM note", [(1, *DEFAULTS)])

    assert target.run("INSERT INTO note (id) VALUES (2)", "SELECT * FROM note WHERE id = 2") == [(2, *DEFAULTS)]
    has(source, "SELECT * FROM note WHERE id = 2", [(2, *DEFAULTS)])
