"""Renames, wider types and dropped rules follow by themselves, in order with the rows."""

import base64

import pytest

from crdtsync.hub.operations import actions
from crdtsync.hub.records import flow_conflicts
from crdtsync.hub.store import state
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import ERRORS, MariaDB, SQLite, status_of
from tests.hub.whole_databases.sites import TWO_WAY, has, site

__all__ = ["database", "site"]

long = pytest.mark.long
SQLITE = ("sqlite", "sqlite")
NOTES = """CREATE TABLE note (id int PRIMARY KEY, body varchar(20), tag varchar(20), owner int,
    CONSTRAINT owned FOREIGN KEY (owner) REFERENCES customer (id) ON DELETE CASCADE,
    CONSTRAINT one_tag UNIQUE (tag), CONSTRAINT no_spam CHECK (body <> 'spam'))"""
KEY = base64.b64encode(bytes(32)).decode()


def pairs(*texts, quick=False):
    others = [pytest.param(tuple(text.split()), marks=long, id=text) for text in texts]
    return pytest.mark.parametrize("kinds", [pytest.param(SQLITE, marks=[] if quick else long, id="sqlite"), *others])


def with_notes(site, kinds=SQLITE, options=TWO_WAY, edits=()):
    source, target = site.prepare(kinds, options, NOTES)
    source.run("INSERT INTO note VALUES (1, 'a', 'x', 1)")
    for old, new in edits:
        site.edit(old, new)
    site.start()
    has(target, "SELECT id, body FROM note", [(1, "a")])
    # A table gets its foreign keys after its rows.
    until(lambda: all(flow["phase"] != "copying" for flow in status_of(site.running)["flows"]))
    site.becomes_healthy()
    return source, target


def rebuild(source, table, columns, values, name=""):
    """As Django alters a table in SQLite."""
    with source.cursor() as cursor:
        cursor.executescript(f"""PRAGMA foreign_keys = OFF; BEGIN; CREATE TABLE new__{table} ({columns});
            INSERT INTO new__{table} SELECT {values} FROM {table}; DROP TABLE {table};
            ALTER TABLE new__{table} RENAME TO {name or table}; COMMIT""")


def is_refused(database, statement):
    try:
        database.run(statement)
    except ERRORS:
        return True
    return False


def answer(site, side):
    store = site.running.pipeline.state
    until(lambda: flow_conflicts.open_conflicts(store, "rename"))
    (question,) = flow_conflicts.open_conflicts(store, "rename")
    actions.resolve(store, question["id"], by="test", reason="known", side=side, wait=0)


def waits_for(site):
    return {each["waiting_for"]["condition"] for each in site.running.workers().values() if "waiting_for" in each}


@pairs("postgres postgres", "mariadb mariadb", "mysql mysql", "postgres mysql")
def test_renames_follow_both_ways_while_the_hub_runs(site, kinds):
    source, target = with_notes(site, kinds)
    flows, text = set(site.running.pipeline.routes), site.file.read_text()
    if kinds[0] == "mysql":  # which renames no column that a check uses
        source.run("ALTER TABLE note DROP CHECK no_spam")
    source.run(
        "INSERT INTO note VALUES (2, 'b', NULL, 1)",
        "ALTER TABLE customer RENAME TO client",
        "ALTER TABLE note RENAME COLUMN body TO words",
        "ALTER TABLE note RENAME COLUMN owner TO client_id",
        "INSERT INTO note VALUES (3, 'c', NULL, 1)",
    )
    joined = "SELECT words, name FROM note JOIN client ON client.id = client_id ORDER BY note.id"
    has(target, joined, [("a", "ann"), ("b", "ann"), ("c", "ann")])
    source.run("INSERT INTO client (name) VALUES ('bob')")
    target.run("INSERT INTO client (name) VALUES ('eve')", "UPDATE note SET words = 'A' WHERE id = 1")
    target.run("INSERT INTO note SELECT 4, 'd', NULL, id FROM client WHERE name = 'eve'")
    has(source, joined, [("A", "ann"), ("b", "ann"), ("c", "ann"), ("d", "eve")])
    site.becomes_healthy()
    assert target.rows("SELECT * FROM customer") is None and target.rows("SELECT body FROM note") is None
    assert set(site.running.pipeline.routes) == flows and site.file.read_text() == text
    assert site.running.pipeline.state.bucket.map("note:1")["body"] == "A"

    site.edit('resource = "customer"', 'resource = "client"')
    site.file.write_text(site.file.read_text().replace("owner = ", "client_id = "))
    for words in ("B", "C"):
        site.start("client")
        target.run(f"UPDATE note SET words = '{words}' WHERE id = 4")
        has(source, joined, [("A", "ann"), ("b", "ann"), ("c", "ann"), (words, "eve")])
    assert set(site.running.pipeline.routes) == flows and not status_of(site.running)["leftovers"]


@pairs("postgres mariadb", "mariadb sqlite")
def test_rows_arrive_from_between_several_migrations_while_the_hub_was_stopped(site, kinds):
    """Without verification, they can only come from the log."""
    no_reads = ("new_tables = true", "new_tables = true\nverify = false\nbackfill = false")
    source, target = with_notes(site, kinds, [])
    site.stop()
    site.edit(*no_reads)
    source.run(
        "INSERT INTO note VALUES (2, 'b', 'y', 1)",
        "ALTER TABLE note RENAME TO memo",
        "ALTER TABLE memo RENAME COLUMN body TO spare",
        "INSERT INTO memo VALUES (3, 'c', 'z', 1)",
        "ALTER TABLE memo RENAME COLUMN tag TO body",
        "ALTER TABLE memo RENAME COLUMN spare TO tag",
        "ALTER TABLE memo RENAME COLUMN id TO number",
        "ALTER TABLE memo RENAME TO remark",
        "DELETE FROM remark WHERE number = 1",
    )
    site.start()
    has(target, "SELECT number, tag, body FROM remark ORDER BY 1", [(2, "b", "y"), (3, "c", "z")])
    assert site.entities == {"customer", "note"}


@pairs("postgres postgres")
def test_without_the_option_the_copy_keeps_its_names_but_not_a_dropped_rule(site, kinds):
    source, target = with_notes(site, kinds, edits=[("follow_renames = true\n", "")])
    source.run("ALTER TABLE customer RENAME TO client", "ALTER TABLE note RENAME COLUMN body TO words")
    source.run("INSERT INTO client (name) VALUES ('bob')", "UPDATE note SET words = 'b'")
    has(target, "SELECT body, count(*) FROM note, customer GROUP BY 1", [("b", 2)])
    target.run("UPDATE note SET body = 'c'")
    has(source, "SELECT words FROM note", [("c",)])
    assert is_refused(target, "INSERT INTO note VALUES (9, 'z', NULL, 99)")
    drop_rules(source, "words")
    source.run("DELETE FROM client", "INSERT INTO note VALUES (2, 'spam', 'x', NULL)")
    has(target, "SELECT count(*) FROM customer", [(0,)])
    has(target, "SELECT body FROM note ORDER BY id", [("c",), ("spam",)])
    site.becomes_healthy()


def drop_rules(source, body="body"):
    if isinstance(source, SQLite):
        rebuild(source, "note", f"id int PRIMARY KEY, {body} varchar(90), tag varchar(20), owner int", "*")
        return
    wider = f"MODIFY {body}" if isinstance(source, MariaDB) else f"ALTER {body} TYPE"
    source.run(*(f"ALTER TABLE note DROP CONSTRAINT {name}" for name in ("owned", "one_tag", "no_spam")))
    source.run(f"ALTER TABLE note {wider} varchar(90)")


@pairs("postgres postgres", "mariadb mariadb", "postgres mariadb", "mariadb postgres", "postgres sqlite")
def test_a_copy_follows_dropped_rules_and_a_wider_type_before_the_next_row(site, kinds, caplog):
    source, target = with_notes(site, kinds)
    if not isinstance(target, SQLite):  # which has them from the start
        has(target, "SELECT DISTINCT 1 FROM information_schema.referential_constraints", [(1,)])
    site.stop()
    drop_rules(source)
    source.run("DELETE FROM customer", "INSERT INTO customer (name) VALUES ('bob')")
    source.run(
        "INSERT INTO note VALUES (2, 'spam', 'x', NULL)", f"INSERT INTO note VALUES (3, '{'w' * 80}', 'x', NULL)"
    )
    site.start()
    has(target, "SELECT name FROM customer", [("bob",)])
    for each in (target, source):
        has(each, "SELECT id, length(body) FROM note ORDER BY id", [(1, 1), (2, 4), (3, 80)])
    site.becomes_healthy()
    assert "dead letter" not in caplog.text


@long
@pytest.mark.parametrize("kinds", [("postgres", "mariadb")])
def test_a_wider_key_and_another_action_follow_between_kinds(site, kinds):
    source, target = with_notes(site, kinds, [])
    source.run("""ALTER TABLE customer ALTER id TYPE bigint; ALTER TABLE note ALTER owner TYPE bigint,
        DROP CONSTRAINT owned, ADD FOREIGN KEY (owner) REFERENCES customer ON DELETE SET NULL""")
    source.run("INSERT INTO customer VALUES (5000000000, 'bob')", "INSERT INTO note VALUES (2, 'b', 'y', 5000000000)")
    has(target, "SELECT owner FROM note ORDER BY id", [(1,), (5000000000,)])
    target.run("DELETE FROM customer WHERE id = 1")
    assert target.run("SELECT owner FROM note WHERE id = 1") == [(None,)]


@long
@pytest.mark.parametrize("kinds", [("postgres", "postgres")])
def test_the_keys_and_the_sequence_that_rails_renames_with_a_table_follow(site, kinds):
    source, target = with_notes(site, kinds)
    source.run("""ALTER TABLE customer RENAME TO client; ALTER INDEX customer_pkey RENAME TO client_pkey;
        ALTER INDEX customer_name_key RENAME TO client_name_key; ALTER TABLE customer_id_seq RENAME TO client_id_seq""")
    names = "SELECT relname FROM pg_class WHERE relname ~ '^(customer|client)' ORDER BY 1"
    has(target, names, source.run(names))
    target.run("INSERT INTO client (name) VALUES ('eve')")
    has(source, "SELECT name FROM client ORDER BY 1", [("ann",), ("eve",)])
    site.becomes_healthy()


def test_personal_data_stays_withheld_under_a_new_name_and_in_a_new_column(site):
    marks = [
        ("[entities.note]", "[entities.note]\nfields.tag = { pii = true }"),
        ("[systems.main]", f'[hub]\npii_key = "{KEY}"\n[systems.main]'),
    ]
    source, target = with_notes(site, SQLITE, [], marks)
    source.run("ALTER TABLE note RENAME tag TO email", "ALTER TABLE note ADD phone text DEFAULT 'secret'")
    source.run("UPDATE note SET body = 'b', email = 'secret'")
    site.warns("The new column 'phone' of note in main may hold personal data")
    has(target, "SELECT * FROM note", [(1, "b", 1)])
    site.edit("fields.tag = { pii = true }", "fields.email = { pii = true }\nfields.phone = { pii = false }")
    site.start()
    has(target, "SELECT * FROM note", [(1, "b", 1, "secret")])
    site.becomes_healthy()


@pytest.mark.parametrize("side", ["main", pytest.param("hub", marks=long)])
def test_a_rename_within_a_rebuilt_table_is_a_question_for_which_only_that_table_waits(site, side):
    source, target = site.prepare(SQLITE, TWO_WAY, "CREATE TABLE tag (id int PRIMARY KEY, label text)")
    source.run("INSERT INTO tag VALUES (1, 'a')")
    site.start()
    has(target, "SELECT * FROM tag", [(1, "a")])
    rebuild(source, "tag", "id int PRIMARY KEY, title text", "*")
    until(lambda: "rename" in waits_for(site))
    source.run("INSERT INTO tag VALUES (2, 'b')", "INSERT INTO customer (name) VALUES ('bob')")
    target.run("INSERT INTO tag VALUES (3, 'c')")
    has(target, "SELECT count(*) FROM customer", [(2,)])
    assert target.run("SELECT id FROM tag") == [(1,), (3,)] and source.run("SELECT id FROM tag") == [(1,), (2,)]
    answer(site, side)
    for each in (source, target):
        has(each, "SELECT id, title FROM tag ORDER BY id", [(1, "a"), (2, "b"), (3, "c" if side == "main" else None)])
    assert (target.rows("SELECT label FROM tag") is None) == (side == "main")
    letters = [each for _, each in site.running.pipeline.state.rows.items(state.DEAD_LETTERS)]
    reports = [] if side == "main" else [("report", "3", {"label": "c"})]  # the value in the dropped column
    assert [(each["kind"], each["key"], each["payload"]) for each in letters] == reports


@long
def test_a_table_that_was_built_again_under_another_name_is_a_question(site):
    source, target = with_notes(site)
    rebuild(source, "note", NOTES.partition("(")[2][:-1], "*", "memo")
    source.run("INSERT INTO memo VALUES (2, 'b', 'y', 1)")
    answer(site, "main")
    has(target, "SELECT id FROM memo ORDER BY id", [(1,), (2,)])
    assert site.entities == {"customer", "note"}


@pairs("postgres postgres", "mariadb mariadb")
def test_a_table_that_takes_the_name_of_a_renamed_one_continues_it(site, kinds):
    columns = "(id int PRIMARY KEY, label varchar(9))"
    source, target = site.prepare(kinds, [], f"CREATE TABLE tag {columns}", "INSERT INTO tag VALUES (1, 'a')")
    site.start()
    source.run(f"CREATE TABLE _tag_gho {columns}", "INSERT INTO _tag_gho VALUES (1, 'b')")
    swap = ("ALTER TABLE tag RENAME TO _tag_del", "ALTER TABLE _tag_gho RENAME TO tag")
    source.run(*(["RENAME TABLE tag TO _tag_del, _tag_gho TO tag"] if isinstance(source, MariaDB) else swap))
    has(target, "SELECT * FROM tag", [(1, "b")])
    source.run("ALTER TABLE tag RENAME TO yesterday")  # and the new one takes a while
    has(target, "SELECT * FROM yesterday", [(1, "b")])
    source.run(f"CREATE TABLE tag {columns}", "INSERT INTO tag VALUES (1, 'c')", "DROP TABLE yesterday")
    has(target, "SELECT * FROM tag", [(1, "c")])
    assert site.entities == {"customer", "tag"}


@long
@pytest.mark.parametrize("kinds", [("postgres", "sqlite")])
def test_a_table_whose_key_is_no_longer_unique_waits(site, kinds):
    source, target = with_notes(site, kinds)
    source.run("ALTER TABLE note DROP CONSTRAINT note_pkey, ADD PRIMARY KEY (id, body)")
    source.run("INSERT INTO note VALUES (1, 'twin', NULL, 1), (2, 'b', NULL, 1)")
    until(lambda: "key" in waits_for(site) and status_of(site.running)["state"] != "healthy")
    assert target.run("SELECT id, body FROM note") == [(1, "a")]
    source.run("DELETE FROM note WHERE body = 'twin'; ALTER TABLE note DROP CONSTRAINT note_pkey, ADD PRIMARY KEY (id)")
    has(target, "SELECT id, body FROM note ORDER BY id", [(1, "a"), (2, "b")])


@long
def test_a_table_without_a_key_keeps_its_rows_through_renames(site):
    source, target = site.prepare(SQLITE, TWO_WAY, "CREATE TABLE visit (guest int REFERENCES customer, day text)")
    source.run("INSERT INTO visit VALUES (1, 'mon'), (1, 'mon'), (1, 'tue')")
    site.start()
    has(target, "SELECT count(*) FROM visit", [(3,)])
    source.run("ALTER TABLE visit RENAME day TO at", "ALTER TABLE visit RENAME guest TO who")
    has(target, "SELECT who, at FROM visit ORDER BY at", [(1, "mon"), (1, "mon"), (1, "tue")])
    target.run("DELETE FROM visit WHERE at = 'tue'", "INSERT INTO visit VALUES (1, 'wed')")
    has(source, "SELECT at FROM visit ORDER BY at", [("mon",), ("mon",), ("wed",)])
    site.becomes_healthy()


@long
@pytest.mark.parametrize("options", [[], TWO_WAY])
def test_a_new_column_may_have_the_first_name_of_a_renamed_one(site, options):
    source, target = with_notes(site, SQLITE, options)
    source.run("ALTER TABLE note RENAME body TO words")
    has(target, "SELECT words FROM note", [("a",)])
    source.run("ALTER TABLE note ADD body text DEFAULT 'new'")
    has(target, "SELECT words, body FROM note", [("a", "new")])
    site.becomes_healthy()
