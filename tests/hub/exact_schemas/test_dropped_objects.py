"""What a PostgreSQL database drops leaves nothing in its copy that the status would warn of."""

import pytest

from crdtsync.hub.operations import old_data
from tests.hub.exact_schemas.test_migrations import copied, in_step
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import has, status_of

__all__ = ["copied"]

pytestmark = pytest.mark.long
MOODS = "SELECT enum_range(NULL::mood)::text"


def test_an_enum_loses_a_removed_value_and_follows_a_renamed_one(copied):
    users = """ALTER TABLE person ALTER mood SET DEFAULT 'low', ADD CONSTRAINT sad CHECK (mood = 'low' OR age > 0);
        CREATE INDEX happy ON person (id) WHERE mood = 'high'; CREATE VIEW moods AS SELECT mood FROM person;
        CREATE FUNCTION is_low(mood) RETURNS bool RETURN $1 = 'low'"""
    more = "ALTER TYPE mood ADD VALUE 'odd'; ALTER TABLE visit ADD felt mood[]; UPDATE visit SET felt = '{low}'"
    source, target, running = copied(["--two-way"], more)
    source.run(f"""CREATE TYPE next AS ENUM ('low', 'high');
        ALTER TABLE person ALTER mood TYPE next USING mood::text::next;
        ALTER TABLE visit ALTER felt TYPE next[] USING felt::text::next[];
        DROP TYPE mood; ALTER TYPE next RENAME TO mood; {users}""")
    has(target, MOODS, [("{low,high}",)])
    in_step(source, target, running)
    source.run("ALTER TYPE mood RENAME VALUE 'low' TO 'down'")
    in_step(source, target, running)
    assert source.run("SELECT mood FROM person ORDER BY id") == [("down",), ("high",)]


def test_objects_without_rows_go_unless_one_of_the_copy_needs_them(copied):
    more = """CREATE SCHEMA extra; CREATE SEQUENCE extra.receipts; CREATE DOMAIN extra.stars AS int CHECK (VALUE < 6);
        CREATE MATERIALIZED VIEW ages AS SELECT age FROM person; CREATE INDEX ON ages (age);
        COMMENT ON TABLE person IS 'it''s IS all'; CREATE POLICY everybody ON person USING (mood IS NULL);
        ALTER TABLE person ENABLE ROW LEVEL SECURITY, SET (fillfactor = 70)"""
    source, target, running = copied(more=more)
    target.run("CREATE VIEW own AS SELECT answer()")
    source.run("""DROP SCHEMA extra CASCADE; DROP MATERIALIZED VIEW ages; DROP VIEW names CASCADE; DROP FUNCTION answer;
        COMMENT ON TABLE person IS NULL; DROP TYPE mood CASCADE;
        ALTER TABLE person DISABLE ROW LEVEL SECURITY, RESET (fillfactor)""")
    has(target, MOODS, None)
    until(lambda: "keeps the function public.answer()" in " ".join(status_of(running)["notes"]))
    until(lambda: status_of(running)["state"] == "healthy")
    (saved,) = old_data.chosen(running.pipeline.state)
    assert target.run(f"SELECT mood FROM {saved['table']} ORDER BY id") == [("low",), ("high",)]
    target.run("DROP VIEW own", f"DROP TABLE {saved['table']}")
    in_step(source, target, running)
