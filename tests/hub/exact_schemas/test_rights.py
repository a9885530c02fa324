"""A copy is not more open than its source, although its database gives a role all rights on what is new."""

import stat

import pytest

from tests.hub.helpers import until
from tests.hub.servers.postgres import execute
from tests.hub.whole_databases.databases import SQLite, has, init, status_of

long = pytest.mark.long
DEFAULTS = [f"ALTER DEFAULT PRIVILEGES GRANT ALL ON {kind} TO guest" for kind in ("TABLES", "SEQUENCES", "FUNCTIONS")]
OPEN = """
    SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p', 'v', 'S')
        AND has_table_privilege('guest', oid, 'SELECT, UPDATE')
    UNION SELECT proname FROM pg_proc
    WHERE pronamespace = 'public'::regnamespace AND has_function_privilege('guest', oid, 'EXECUTE') ORDER BY 1"""
SCHEMA = """
    CREATE TABLE news (id int PRIMARY KEY, draft text); INSERT INTO news VALUES (1, 'secret');
    CREATE TABLE pay (id serial PRIMARY KEY, amount int) PARTITION BY RANGE (id);
    CREATE TABLE all_pay PARTITION OF pay DEFAULT; CREATE VIEW amounts AS SELECT amount FROM pay;
    CREATE FUNCTION total() RETURNS int8 SECURITY DEFINER LANGUAGE sql AS 'SELECT sum(amount) FROM public.pay';
    REVOKE ALL ON FUNCTION total FROM PUBLIC; GRANT SELECT ON news TO guest"""


@pytest.fixture(scope="module")
def guest(postgres_server):
    execute(postgres_server.dsn(), "CREATE ROLE guest")
    yield
    execute(postgres_server.dsn(), "DROP ROLE guest")


def is_ready(running):
    until(lambda: status_of(running)["ready"], 60)
    return running


@long
def test_an_exact_copy_is_closed_from_its_first_moment(guest, pair, connect, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.schema.tables.rights.follow", lambda look: None)
    source, target = pair
    source.run(SCHEMA, *DEFAULTS)
    target.run(*DEFAULTS)
    is_ready(connect(source, target, options=["--two-way"]))
    assert source.run(OPEN) == target.run(OPEN) == [("news",)]
    assert target.run("SELECT has_table_privilege('guest', 'news', 'DELETE')") == [(False,)]
    source.run("""ALTER TABLE news DROP draft; DROP VIEW amounts; ALTER TABLE pay ALTER amount TYPE int8;
        CREATE VIEW amounts AS SELECT amount FROM pay; REVOKE ALL ON amounts FROM guest""")
    has(target, "SELECT *, pg_typeof((TABLE amounts))::text FROM news", [(1, "bigint")])
    assert target.run(OPEN) == [("news",)]


@long
def test_later_grants_and_revocations_follow_and_those_of_a_person_stay(guest, pair, connect):
    source, target = pair
    source.run(SCHEMA)
    target.run(*DEFAULTS)
    running = is_ready(connect(source, target))
    target.run("GRANT SELECT ON amounts TO guest")
    source.run("REVOKE ALL ON news FROM guest; GRANT SELECT ON pay TO guest")
    has(target, OPEN, [("amounts",), ("pay",)])
    until(lambda: "The role guest has rights" in " ".join(status_of(running)["notes"]))


@long
def test_a_dropped_policy_goes_at_once_unless_it_is_a_restriction_whose_successor_is_missing(pair, connect):
    source, target = pair
    source.run("""CREATE TABLE news (id int PRIMARY KEY); CREATE POLICY wide ON news USING (true);
        CREATE POLICY narrow ON news AS RESTRICTIVE USING (id > 0)""")
    is_ready(connect(source, target, follows_drops=False))
    target.run("CREATE FUNCTION lowest() RETURNS text RETURN 'unfit'")
    source.run("""DROP POLICY wide ON news; DROP POLICY narrow ON news; CREATE FUNCTION lowest() RETURNS int RETURN 1;
        CREATE POLICY narrower ON news AS RESTRICTIVE USING (id > lowest())""")
    has(target, "SELECT polname FROM pg_policy", [("narrow",)])
    target.run("DROP FUNCTION lowest")
    has(target, "SELECT polname FROM pg_policy", [("narrower",)])


@long
def test_a_copy_without_the_row_security_of_its_source_is_closed(guest, pair, hub, tmp_path):
    source, target = pair
    source.run(SCHEMA, "GRANT SELECT ON pay TO guest; ALTER TABLE pay ENABLE ROW LEVEL SECURITY")
    target.run(*DEFAULTS)
    assert init(tmp_path, source, target).code == 0
    is_ready(hub((tmp_path / "hub.toml").read_text().replace('\nschema = "whole"', ""))).stop()
    assert target.run(OPEN) == [("news",)]


@long
def test_the_status_names_a_role_that_the_source_does_not_know(guest, pair, connect, tmp_path):
    source, target = SQLite(tmp_path / "main.db"), pair[1]
    source.run("CREATE TABLE news (id INTEGER PRIMARY KEY)", "INSERT INTO news VALUES (1)")
    target.run(DEFAULTS[0])
    running = is_ready(connect(source, target, options=["--two-way"]))
    until(lambda: "The role guest has rights" in " ".join(status_of(running)["notes"]))
    assert target.run(OPEN) == [("news",)]


def test_a_copy_in_a_file_is_private_even_if_its_source_is_not(connect, tmp_path):
    source, target = SQLite(tmp_path / "main.db"), SQLite(tmp_path / "copy.db")
    source.run("CREATE TABLE news (id int PRIMARY KEY)")
    source.path.chmod(0o644)
    connect(source, target)
    has(target, "SELECT * FROM news", [])
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.glob("copy.db*")} == {0o600}
