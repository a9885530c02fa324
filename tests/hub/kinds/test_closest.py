"""A copy in another kind of database keeps all that has a counterpart there."""

import datetime
import uuid

import pytest

from tests.cli.running import call
from tests.hub.helpers import until
from tests.hub.whole_databases.databases import ERRORS, MariaDB, Postgres, has, init, status_of

long = pytest.mark.long
ACCOUNTS = {
    "postgres": [
        "CREATE EXTENSION citext",
        "CREATE TYPE plan AS ENUM ('free', 'team', 'big')",
        "CREATE DOMAIN percent AS int CHECK (VALUE BETWEEN 0 AND 100)",
        """CREATE TABLE account (
            id serial PRIMARY KEY, email citext NOT NULL UNIQUE, nick varchar(20), plan plan NOT NULL DEFAULT 'free',
            credit numeric(8, 2) NOT NULL DEFAULT 0 CHECK (credit >= 0), share percent, gone boolean DEFAULT false,
            token uuid NOT NULL DEFAULT gen_random_uuid(), since date NOT NULL DEFAULT CURRENT_DATE,
            prefs jsonb NOT NULL DEFAULT '{}', note text CHECK (note ~ '^[a-z]'), tags text[] NOT NULL DEFAULT '{}')""",
        "CREATE UNIQUE INDEX live_nick ON account (lower(nick)) WHERE NOT gone",
    ],
    "mysql": [
        """CREATE TABLE account (
            id int AUTO_INCREMENT PRIMARY KEY, email varchar(30) NOT NULL UNIQUE, nick varchar(20),
            plan enum('free', 'team', 'big') NOT NULL DEFAULT 'free',
            credit decimal(8, 2) NOT NULL DEFAULT 0 CHECK (credit >= 0), share int, gone boolean DEFAULT false,
            token char(36) NOT NULL DEFAULT (uuid()), since date NOT NULL DEFAULT (curdate()),
            prefs json NOT NULL DEFAULT ('{}'), note text, KEY (note(20)),
            CONSTRAINT fair CHECK (share BETWEEN 0 AND 100 AND gone IN (0, 1)))""",
    ],
    "sqlite": [
        """CREATE TABLE account (
            id integer PRIMARY KEY, email text COLLATE NOCASE NOT NULL UNIQUE, nick text,
            plan text NOT NULL DEFAULT 'free' CHECK (plan IN ('free', 'team', 'big')), -- as in the price list
            credit decimal(8, 2) NOT NULL DEFAULT 0 CHECK(credit>=0), share int, gone boolean DEFAULT 0,
            since date NOT NULL DEFAULT CURRENT_DATE, prefs json NOT NULL DEFAULT '{}', note text,
            CONSTRAINT fair CHECK ([share] BETWEEN 0 AND 100))""",
        "CREATE UNIQUE INDEX live_nick ON account (nick COLLATE NOCASE) WHERE gone = 0",
    ],
}
ACCOUNTS["mariadb"] = ACCOUNTS["mysql"]
PAIRS = [
    ("postgres", "sqlite"),
    *(pytest.param("postgres", kind, marks=long) for kind in ("mariadb", "mysql")),
    *(pytest.param(kind, "postgres", marks=long) for kind in ("mariadb", "mysql", "sqlite")),
    pytest.param("mariadb", "sqlite", marks=long),
    pytest.param("sqlite", "mysql", marks=long),
]


def refuses(db, columns, values):
    try:
        db.run(f"INSERT INTO account ({columns}) VALUES ({values})")
    except ERRORS:
        return True
    return False


def has_index_on(db, column):
    if isinstance(db, Postgres):
        return db.run(f"SELECT 1 FROM pg_indexes WHERE tablename = 'account' AND indexdef LIKE '%({column}%'")
    if isinstance(db, MariaDB):
        return db.run(f"SHOW INDEX FROM account WHERE column_name = '{column}'")
    return db.run(
        f"SELECT 1 FROM pragma_index_list('account') i, pragma_index_info(i.name) c WHERE c.name = '{column}'"
    )


def accounts(database, kind):
    source = database(kind)
    source.run(*ACCOUNTS[kind], "CREATE INDEX by_day ON account (since DESC, credit)")
    source.run("INSERT INTO account (email, nick, plan) VALUES ('Ida@x.org', 'Ida', 'big')")
    return source


def is_healthy(running):
    """On a busy machine it may be slow."""
    status = status_of(running)
    return status["state"] in ("healthy", "degraded") and all("`latency_max`" in text for text in status["warnings"])


@long
@pytest.mark.parametrize(("first", "second"), PAIRS)
def test_the_copy_answers_and_refuses_like_its_source(database, connect, first, second):
    source, target = accounts(database, first), database(second)
    running = connect(source, target, options=["--two-way"])
    has(target, "SELECT nick FROM account WHERE email = 'ida@X.org'", [("Ida",)])
    until(lambda: has_index_on(target, "since"))

    assert refuses(target, "email", "'IDA@x.org'")
    assert refuses(target, "email, plan", "'a@x.org', 'gold'")
    assert refuses(target, "email, credit", "'a@x.org', -1")
    assert refuses(target, "email, share", "'a@x.org', 101")
    if first in ("postgres", "sqlite") and second != "mariadb":
        assert refuses(target, "email, nick", "'a@x.org', 'IDA'")
    if second == "postgres" and first != "sqlite":
        assert refuses(target, "email", f"'{'a' * 31}'")
    assert not refuses(target, "email, nick, gone, plan", "'tom@x.org', 'IDA', TRUE, 'team'")
    assert not refuses(target, "email", "'eve@x.org'")

    has(source, "SELECT plan, credit FROM account WHERE email = 'eve@x.org'", [("free", 0)])
    ((since, prefs),) = source.run("SELECT since, prefs FROM account WHERE email = 'eve@x.org'")
    assert abs(datetime.date.fromisoformat(str(since)) - datetime.date.today()).days <= 1 and prefs in ({}, "{}")
    if first != "sqlite":
        assert len({uuid.UUID(str(token)) for (token,) in source.run("SELECT token FROM account")}) == 3
    if "sqlite" not in (first, second):
        assert target.run("SELECT plan FROM account ORDER BY plan") == [("free",), ("team",), ("big",)]
    until(lambda: is_healthy(running))


@pytest.mark.parametrize(
    ("first", "second"),
    [
        pytest.param(*pair, marks=long)
        for pair in [("postgres", "sqlite"), ("postgres", "mysql"), ("postgres", "mariadb"), ("mariadb", "postgres")]
    ],
)
def test_indexes_checks_and_enum_values_follow(database, connect, first, second):
    source, target = accounts(database, first), database(second)
    running = connect(source, target)
    has(target, "SELECT nick FROM account", [("Ida",)])
    until(lambda: has_index_on(target, "since"))
    if first == "postgres":
        source.run("ALTER TYPE plan ADD VALUE 'solo' BEFORE 'team'", "ALTER TABLE account ADD next plan")
        source.run("ALTER TABLE account DROP CONSTRAINT account_credit_check, ADD CHECK (credit >= -5)")
    else:
        plans = "enum('free', 'solo', 'team', 'big')"
        source.run(f"ALTER TABLE account MODIFY plan {plans} NOT NULL DEFAULT 'free', ADD next {plans}")
        source.run("ALTER TABLE account MODIFY credit decimal(8, 2) NOT NULL DEFAULT 0 CHECK (credit >= -5)")
    source.run("INSERT INTO account (email, plan, credit, next) VALUES ('tom@x.org', 'solo', -5, 'solo')")
    source.run("CREATE INDEX by_share ON account (share)")
    has(target, "SELECT plan, next FROM account WHERE credit = -5", [("solo", "solo")])
    until(lambda: has_index_on(target, "share") and is_healthy(running))
    assert refuses(target, "email, credit", "'a@x.org', -6") and refuses(target, "email, next", "'a@x.org', 'gold'")
    if second != "sqlite":
        assert target.run("SELECT plan FROM account ORDER BY plan") == [("solo",), ("big",)]

    source.run("DROP INDEX by_share" + ("" if first == "postgres" else " ON account"))
    until(lambda: not has_index_on(target, "share") and is_healthy(running))


@long
@pytest.mark.parametrize("second", ["postgres", "sqlite"])
def test_on_update_stamps_the_applications_changes_and_not_the_hubs(database, connect, second):
    source, target = database("mariadb"), database(second)
    stamp = "timestamp NOT NULL DEFAULT current_timestamp ON UPDATE current_timestamp"
    source.run(f"CREATE TABLE item (id int PRIMARY KEY, n int, stamp {stamp})")
    source.run("INSERT INTO item VALUES (1, 0, '2001-01-01'), (2, 0, '2001-01-01')")
    running = connect(source, target, options=["--two-way"])
    triggers = "pg_trigger WHERE tgname" if second == "postgres" else "sqlite_schema WHERE name"
    has(target, f"SELECT count(*) FROM {triggers} LIKE 'crdtsync_stamp%'", [(1,)])
    source.run("UPDATE item SET n = 1, stamp = stamp WHERE id = 1")
    target.run("UPDATE item SET n = 2 WHERE id = 2")
    for db in (source, target):
        has(db, "SELECT n, stamp > '2002-01-01' FROM item ORDER BY id", [(1, False), (2, True)])
    until(lambda: is_healthy(running))


@long
def test_a_part_of_a_key_is_numbered_and_a_long_key_fits(database, connect):
    source, target = database("postgres"), database("mariadb")
    source.run("CREATE TABLE payment (id serial, day date, url text UNIQUE, PRIMARY KEY (day, id))")
    source.run(f"INSERT INTO payment (day, url) VALUES ('2022-01-01', '{'u' * 400}')")
    connect(source, target, options=["--two-way"])
    has(target, "SELECT id, length(url) FROM payment", [(1, 400)])
    target.run("INSERT INTO payment (day) VALUES ('2022-01-02')")
    has(source, "SELECT id FROM payment ORDER BY day", [(1,), (2,)])


@long
@pytest.mark.parametrize(("first", "second"), [("mariadb", "postgres"), ("postgres", "mariadb")])
def test_a_later_table_refers_to_a_key_that_ignores_case(database, connect, first, second):
    source, target = database(first), database(second)
    text = "citext" if first == "postgres" else "varchar(9)"
    source.run(*ACCOUNTS["postgres"][:1] if first == "postgres" else (), f"CREATE TABLE land (code {text} PRIMARY KEY)")
    source.run("INSERT INTO land VALUES ('NL')")
    connect(source, target)
    has(target, "SELECT * FROM land", [("NL",)])
    source.run(f"CREATE TABLE town (id int PRIMARY KEY, land {text}, FOREIGN KEY (land) REFERENCES land (code))")
    source.run("INSERT INTO town VALUES (1, 'nl')")
    until(lambda: target.rows("SELECT town.land, code FROM town JOIN land ON code = town.land") == [("nl", "NL")], 60)
    with pytest.raises(ERRORS):
        target.run("INSERT INTO town VALUES (2, 'be')")


@long
@pytest.mark.parametrize("second", ["postgres", "sqlite"])
def test_what_a_lenient_session_has_stored_in_an_enum_or_a_date_arrives(database, connect, second):
    source, target = database("mariadb"), database(second)
    source.run("CREATE TABLE post (id int PRIMARY KEY, state enum('a'), day date NOT NULL DEFAULT '0000-00-00')")
    source.run("SET sql_mode = ''", "INSERT INTO post (id, state) VALUES (1, 'wrong')")
    connect(source, target, options=["--two-way"])
    has(target, "SELECT id FROM post WHERE state = ''", [(1,)])
    target.run("INSERT INTO post (id, state) VALUES (2, 'a')")
    has(source, "SELECT id FROM post WHERE day = '0000-00-00' ORDER BY id", [(1,), (2,)])


def test_the_plan_lists_what_differs(database, tmp_path):
    source, target = accounts(database, "postgres"), database("sqlite")
    source.run(
        "CREATE VIEW rich AS SELECT * FROM account WHERE credit > 100",
        "CREATE INDEX by_tag ON account USING gin (tags)",
        "CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
        "CREATE TRIGGER idle BEFORE UPDATE ON account FOR EACH ROW EXECUTE FUNCTION nothing()",
        "ALTER TABLE account ADD luck float DEFAULT random()",
    )
    assert init(tmp_path, source, target).code == 0
    done = call("hub", "plan", str(tmp_path / "hub.toml"), "--first-start")
    assert done.code == 0, done.out + done.err
    lines = done.out.splitlines()
    found = [line.partition(": ")[2] for line in lines if line.startswith(("Differs in", "Not copied to"))]
    assert sorted(text.partition(", since")[0] for text in found) == [
        "in account, plan is a text, so it sorts by the alphabet and not like the enum.",
        "in account, tags is JSON instead of text[].",
        "in account, the check account_note_check is left out",
        "in account, the default of luck is left out",
        "in account, the index by_tag is left out",
        "the function public.nothing()",
        "the trigger idle of account",
        "the view public.rich",
    ]
    assert not target.path.exists()
