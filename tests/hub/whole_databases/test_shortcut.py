"""With the file that `hub init` writes, no kind of key or column sends a source's rows through the Python stages."""

from collections import Counter

import pytest

from crdtsync.hub.stages.inbound.express import Express
from tests.hub.whole_databases.copying import become_equal, cases, databases  # noqa: F401

SCHEMA = """
    CREATE TYPE mood AS ENUM ('calm', 'cross');
    CREATE TABLE people (
        id uuid PRIMARY KEY, boss uuid REFERENCES people, name text UNIQUE, mood mood, tags text[], grid int[][],
        exact json, binary_json jsonb, pay numeric(12, 2), share float8, born date, seen timestamptz, local timestamp,
        wakes time, rests interval, photo bytea, address inet, code char(4), is_new boolean);
    CREATE TABLE teams (id bigserial PRIMARY KEY, name varchar(20));
    CREATE TABLE members (team bigint REFERENCES teams, person uuid REFERENCES people, PRIMARY KEY (team, person));
    CREATE TABLE visits (place text, at timestamptz, guests int, PRIMARY KEY (place, at))
"""
ROWS = """
    INSERT INTO people VALUES (
        md5('{n}')::uuid, md5('1')::uuid, 'Åsa {n}', 'calm', '{{a,"b c"}}', '{{{{1}},{{2}}}}', '{{ "a":  1.50 }}',
        '{{"b": [1, null]}}', 12.5, 'NaN', '2000-02-29', now(), now(), '07:30', '1 day',
        '\\x00ff', '10.0.0.1', 'ab', true);
    INSERT INTO people (id, exact, pay) VALUES (md5('bare {n}')::uuid, 'null', 0);
    INSERT INTO teams VALUES ({n}, 'Team');
    INSERT INTO members VALUES ({n}, md5('{n}')::uuid);
    INSERT INTO visits VALUES ('Ødå/{n}', now(), -1)
"""


@pytest.mark.long
@cases("postgres postgres two ways", quick=["postgres postgres one way"])
def test_rows_and_changes_of_all_types_take_the_shortcut(databases, connect, options, monkeypatch):  # noqa: F811
    take, taken, left = Express.take, Counter(), []

    def counted_take(self, work, events, origin, *others):
        found = take(self, work, events, origin, *others)
        taken[origin.kind] += len([event for event in events if not event.own])
        left.extend(events[number].resource for number in found.left if not events[number].own)
        return found

    monkeypatch.setattr(Express, "take", counted_take)
    source, target = databases
    source.run(SCHEMA, ROWS.format(n=1))
    connect(source, target, options=options)
    become_equal(source, target)
    source.run(ROWS.format(n=2))
    become_equal(source, target)
    source.run("UPDATE people SET mood = 'cross', binary_json = '[]', pay = pay + 1")
    become_equal(source, target)
    assert (left, taken["scan"], taken["stream"]) == ([], 5, 9)
