"""A migration of a PostgreSQL database follows in the copy that the hub has created."""

from contextlib import closing

import psycopg2
import pytest

from crdtsync.hub.connectors.postgres.database import Database
from crdtsync.hub.connectors.postgres.schema import reading
from crdtsync.hub.connectors.postgres.schema.writing import holds_all_of
from crdtsync.hub.connectors.postgres.settings import Settings
from crdtsync.hub.schema.tables.copier import Copier
from crdtsync.hub.schema.tables.sequences import SequenceKeeper
from crdtsync.hub.store import state
from tests.hub.exact_schemas.dumps import await_same_schema
from tests.hub.helpers import until
from tests.hub.whole_databases.comparison import await_equal
from tests.hub.whole_databases.databases import has, status_of

long = pytest.mark.long
WAYS = pytest.mark.parametrize("options", [[], ["--two-way"]], ids=["one way", "two ways"])
SCHEMA = """
    CREATE TYPE mood AS ENUM ('low', 'high');
    CREATE TABLE person (id serial PRIMARY KEY, name varchar(5) NOT NULL, mood mood, age int CHECK (age < 100));
    CREATE VIEW names AS SELECT id, name FROM person;
    CREATE VIEW initials AS SELECT left(name, 1) FROM names;
    COMMENT ON VIEW initials IS 'of all people';
    CREATE FUNCTION answer() RETURNS int RETURN 1;
    CREATE TABLE visit (id int, day int, PRIMARY KEY (id, day)) PARTITION BY LIST (day);
    CREATE TABLE visit_1 PARTITION OF visit FOR VALUES IN (1);
    CREATE INDEX ON visit (day);
    INSERT INTO person (name, mood) VALUES ('Ida', 'low'), ('Tom', 'high'); INSERT INTO visit VALUES (1, 1)"""


@pytest.fixture
def copied(pair, connect):
    def start(options=(), more="SELECT", follows_drops=True):
        source, target = pair
        source.run(SCHEMA, more)
        running = connect(source, target, options=options, follows_drops=follows_drops)
        in_step(source, target, running)
        return source, target, running

    return start


def in_step(source, target, running):
    await_equal(source, target, 30)
    await_same_schema(source, target)
    until(lambda: status_of(running)["state"] == "healthy")


def warnings_of(running):
    return " ".join(status_of(running)["warnings"])


@long
@WAYS
def test_new_columns_arrive_with_their_rules_and_no_false_edit(copied, options):
    source, target, running = copied(options)
    source.run(
        """CREATE DOMAIN stars AS int DEFAULT 3;
        ALTER TABLE person ADD size int NOT NULL DEFAULT 7 CHECK (size IS NOT NULL), ADD rating stars,
            ADD token uuid NOT NULL UNIQUE DEFAULT gen_random_uuid(), ADD friend int REFERENCES person,
            ADD number int GENERATED ALWAYS AS IDENTITY, ADD ticket serial,
            ADD twice int GENERATED ALWAYS AS (id * 2) STORED;
        UPDATE person SET size = 8, friend = 2, rating = NULL WHERE id = 1;
        ALTER TABLE visit ADD note text NOT NULL DEFAULT 'none'"""
    )
    rows = source.run("SELECT * FROM person ORDER BY id")
    in_step(source, target, running)
    assert source.run("SELECT * FROM person ORDER BY id") == rows
    (target if options else source).run("INSERT INTO person (name) VALUES ('Eve')")
    in_step(source, target, running)
    assert source.run("SELECT count(DISTINCT number), count(DISTINCT ticket) FROM person") == [(3, 3)]


@long
def test_a_new_identity_has_its_range_when_it_appears(copied, monkeypatch):
    source, target, running = copied(["--two-way"])
    monkeypatch.setattr(SequenceKeeper, "_keep", lambda *_, **__: None)  # its next look would come too late
    source.run("ALTER TABLE person ADD number int GENERATED ALWAYS AS IDENTITY")
    in_step(source, target, running)
    target.run("INSERT INTO person (name) VALUES ('Eve')")
    assert target.run("SELECT count(DISTINCT number) FROM person") == [(3,)]


@long
@WAYS
def test_new_and_changed_objects_follow(copied, options):
    source, target, running = copied(options)
    target.run("GRANT SELECT ON initials TO pg_monitor")
    source.run(
        "ALTER TYPE mood ADD VALUE 'middle' AFTER 'low'; ALTER TYPE mood ADD VALUE 'worse' BEFORE 'low'",
        "ALTER TYPE mood ADD VALUE 'worst' BEFORE 'worse'",
        """DROP VIEW initials, names;
        ALTER TABLE person ALTER mood SET DEFAULT 'middle', ALTER id TYPE bigint, ALTER name TYPE text;
        ALTER SEQUENCE person_id_seq AS bigint;
        CREATE VIEW names AS SELECT name, id FROM person; CREATE VIEW initials AS SELECT left(name, 1) FROM names;
        COMMENT ON VIEW initials IS 'of everybody';
        ALTER TABLE person DROP CONSTRAINT person_age_check, ADD CHECK (age < 200), ADD UNIQUE (name);
        ALTER TABLE person ALTER name DROP NOT NULL, ALTER mood SET NOT NULL;
        CREATE INDEX ON person (age) WHERE mood = 'middle';
        DROP FUNCTION answer; CREATE FUNCTION answer() RETURNS text RETURN 'two';
        CREATE FUNCTION older() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.age = NEW.age + 1; RETURN NEW; END';
        CREATE TRIGGER ageing BEFORE INSERT ON person FOR EACH ROW EXECUTE FUNCTION older();
        CREATE SEQUENCE receipts; CREATE MATERIALIZED VIEW ages AS SELECT max(age) FROM person;
        INSERT INTO person (name, age) VALUES ('Maximilian', 150), (NULL, 1)""",
    )
    in_step(source, target, running)
    assert target.run("SELECT max(age), answer() FROM person") == [(151, "two")]
    assert target.run("SELECT has_table_privilege('pg_monitor', 'initials', 'SELECT')") == [(True,)]
    source.run(
        "CREATE OR REPLACE FUNCTION answer() RETURNS text RETURN 'three'",
        "CREATE OR REPLACE TRIGGER ageing BEFORE INSERT ON person FOR EACH ROW WHEN (NEW.age > 5) "
        "EXECUTE FUNCTION older()",
    )
    in_step(source, target, running)


@long
@pytest.mark.parametrize("has_default", [False, True], ids=["no default partition", "default partition"])
@WAYS
def test_rows_that_come_before_their_enum_value_or_partition_arrive(copied, monkeypatch, options, has_default):
    source, target, running = copied(
        options, "CREATE TABLE rest PARTITION OF visit DEFAULT" if has_default else "SELECT"
    )
    with monkeypatch.context() as patch:
        looks = []
        patch.setattr(Copier, "refresh", lambda *_: looks.append(True))
        until(lambda: looks)
        source.run(
            "ALTER TYPE mood ADD VALUE 'odd'; CREATE TABLE visit_2 PARTITION OF visit FOR VALUES IN (2)",
            "INSERT INTO person (name, mood) VALUES ('Eve', 'odd')",
            "INSERT INTO visit VALUES (2, 2)",
        )
        until(lambda: len(list(running.pipeline.state.rows.items(state.DEAD_LETTERS))) == 2 - has_default)
        has(target, "SELECT count(*) FROM visit", [(1 + has_default,)])
    in_step(source, target, running)
    assert source.run("SELECT * FROM visit_2") == target.run("SELECT * FROM visit_2") == [(2, 2)]


@long
def test_rules_and_indexes_are_dropped_and_a_warning_names_what_is_left(copied):
    numbered = "ALTER TABLE person ADD number int GENERATED ALWAYS AS IDENTITY"
    source, target, running = copied(more=numbered, follows_drops=False)
    source.run(
        "DROP VIEW initials; DROP INDEX visit_day_idx",
        "ALTER TABLE person DROP CONSTRAINT person_age_check, DROP number",
        "INSERT INTO person (name, age) VALUES ('Old', 120)",
    )
    until(lambda: "The view public.initials is no longer in" in warnings_of(running))
    has(target, "SELECT to_regclass('visit_day_idx')", [(None,)])
    until(lambda: "the column 'number'" in " ".join(status_of(running)["notes"]))
    assert warnings_of(running).count("is no longer in") == 1
    until(lambda: target.run("SELECT count(*) FROM initials") == [(3,)])
    target.run("DROP VIEW initials; ALTER TABLE person DROP number")
    in_step(source, target, running)


@long
def test_a_type_is_narrowed_and_what_somebody_else_made_is_not_replaced(copied):
    source, target, running = copied()
    target.run("CREATE FUNCTION own() RETURNS int RETURN 1", "CREATE OR REPLACE FUNCTION answer() RETURNS int RETURN 5")
    source.run("CREATE FUNCTION own() RETURNS int RETURN 2; ALTER TABLE person ALTER age TYPE smallint")
    has(target, "SELECT DISTINCT pg_typeof(age)::text FROM person", [("smallint",)])
    until(lambda: "The function public.own() in" in warnings_of(running))
    assert target.run("SELECT own(), answer()") == [(1, 5)]
    target.run("DROP FUNCTION own, answer")
    in_step(source, target, running)


@long
def test_a_column_that_cannot_be_added_exactly_gets_its_values_and_a_warning(copied):
    source, target, running = copied()
    source.run("CREATE DOMAIN stars AS int NOT NULL DEFAULT 3; ALTER TABLE person ADD rating stars")
    has(target, "SELECT rating FROM person", [(3,), (3,)])
    until(lambda: "The column rating of person cannot be changed" in warnings_of(running))
    target.run("ALTER TABLE person ALTER rating TYPE stars")
    in_step(source, target, running)


@long
def test_the_index_of_a_large_table_is_built_while_others_write(copied, monkeypatch):
    source, target, running = copied()
    monkeypatch.setattr("crdtsync.hub.connectors.postgres.schema.writing.LARGE_BYTES", 1)
    with pytest.raises(psycopg2.IntegrityError):  # which leaves an invalid index, as a kill does
        target.run("CREATE UNIQUE INDEX CONCURRENTLY by_age ON person ((1))")
    with target.cursor() as cursor:
        cursor.execute("BEGIN; LOCK person IN ROW EXCLUSIVE MODE")
        source.run("CREATE INDEX by_age ON person (age)")
        has(target, "SELECT count(*) FROM pg_stat_activity WHERE query ~ '^[A-Z ]*INDEX CONCURRENTLY'", [(1,)])
        source.run("INSERT INTO person (name) VALUES ('Eve')")
        has(target, "SELECT count(*) FROM person", [(3,)])
    in_step(source, target, running)


@long
def test_a_hub_that_stops_does_not_wait_for_an_index(copied):
    source, target, running = copied()
    name = target.url.rpartition("/")[2]
    source.run(
        "CREATE FUNCTION slow(int) RETURNS int IMMUTABLE LANGUAGE sql AS "
        f"'SELECT $1 FROM pg_sleep(CASE current_database() WHEN ''{name}'' THEN 600 ELSE 0 END)'",
        "CREATE INDEX ON person (slow(id))",
    )
    sleepers = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    has(target, sleepers, [(1,)])
    running.stop()
    has(target, sleepers, [(0,)])


@long
def test_the_version_of_a_schema_changes_with_each_migration_and_nothing_else(pair):
    source, _ = pair
    source.run(SCHEMA)
    with closing(Database(Settings(dsn=source.url))) as db, source.cursor() as cursor:
        versions = [reading.version(db)]
        cursor.execute("INSERT INTO person (name) VALUES ('Eve'); CREATE TEMP TABLE t (id serial PRIMARY KEY)")
        assert reading.version(db) == versions[0]
        for migration in (
            "ALTER TYPE mood ADD VALUE 'odd'",
            "ALTER TABLE person RENAME age TO years",
            "ALTER TABLE person ALTER years SET DEFAULT 1",
            "ALTER SEQUENCE person_id_seq AS bigint",
            "CREATE OR REPLACE FUNCTION answer() RETURNS int RETURN 2",
            "COMMENT ON VIEW initials IS NULL",
            "ALTER TABLE visit DETACH PARTITION visit_1",
        ):
            cursor.execute(f"BEGIN; {migration}")
            assert reading.version(db) == versions[-1]
            cursor.execute("COMMIT")
            versions.append(reading.version(db))
        assert len(set(versions)) == len(versions)


@pytest.mark.parametrize(
    ("old", "wider", "other"),
    [
        ("integer", "bigint", "smallint"),
        ("integer", "numeric(12,2)", "numeric(11,2)"),
        ("numeric(5,2)", "numeric(7,3)", "numeric(5,3)"),
        ("numeric(5,2)", "numeric", "numeric(9,1)"),
        ("character varying(5)", "text", "character(9)"),
        ("character varying(5)[]", "character varying(6)[]", "character varying(6)"),
        ("text", "public.citext", "character varying(200)"),
        ("timestamp(0) with time zone", "timestamp with time zone", "timestamp without time zone"),
        ("real", "double precision", "integer"),
    ],
)
def test_which_types_are_wider(old, wider, other):
    assert holds_all_of(wider, old)
    assert not holds_all_of(other, old)


@long
@WAYS
def test_the_sequence_of_an_identity_gets_its_new_name_after_a_swap_or_a_rename(copied, options):
    insert = "INSERT INTO ticket (text) VALUES ('a')"
    table = "CREATE TABLE ticket (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, text text)"
    source, target, running = copied(options, more=f"{table}; {insert}")
    swap = """CREATE TABLE staging (LIKE ticket INCLUDING ALL); ALTER SEQUENCE staging_id_seq AS int;
        INSERT INTO staging OVERRIDING SYSTEM VALUE SELECT * FROM ticket;
        SELECT setval('staging_id_seq', nextval('ticket_id_seq'));
        DROP TABLE ticket; ALTER TABLE staging RENAME TO ticket"""
    for migration in (swap, 'ALTER SEQUENCE staging_id_seq RENAME TO "No. ""1"" 100%"'):
        source.run(migration, insert)
        in_step(source, target, running)
        (target if options else source).run(insert)
        in_step(source, target, running)
