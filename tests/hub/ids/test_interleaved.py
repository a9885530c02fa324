"""`ids = "interleaved"` between MariaDB servers and PostgreSQL, from files that `hub init` wrote."""

import tomllib
from contextlib import ExitStack

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.operations.check import check
from crdtsync.hub.runtime.plan import plan
from crdtsync.hub.schema.tables import steps
from tests.cli.running import call
from tests.hub.helpers import until
from tests.hub.kinds.conftest import connect, database
from tests.hub.leaving.removing import edit, remove, schema, warnings
from tests.hub.servers import mysql
from tests.hub.whole_databases.databases import MariaDB, has, init, status_of

__all__ = ["connect", "database"]

TWO_WAY = ["--two-way"]
BLOG = (
    "CREATE TABLE posts (id int AUTO_INCREMENT PRIMARY KEY, title varchar(40) NOT NULL)",
    "CREATE TABLE meta (id int AUTO_INCREMENT PRIMARY KEY, post_id int, value varchar(40))",
    "CREATE TABLE texts (post_id int, language int, body varchar(40), PRIMARY KEY (post_id, language))",
    "INSERT INTO posts VALUES (1, 'one'), (2, 'two'), (3, 'three')",
)
POSTS = "SELECT id, title FROM posts WHERE id > 3 ORDER BY id"
INCREMENTS = "SELECT sequencename, increment_by FROM pg_sequences ORDER BY 1"


@pytest.fixture(autouse=True)
def quick_looks(monkeypatch):
    monkeypatch.setattr("crdtsync.hub.schema.tables.sequences.LOOK_SECONDS", 0.1)


@pytest.fixture(scope="module")
def own_servers():
    """Their settings would disturb the tests that share the usual one."""
    with mysql.MariaDBServer() as first, mysql.MariaDBServer(server_id=2) as second:
        yield first, second


@pytest.fixture
def mariadb(own_servers):
    """`mariadb(offset)` is an empty database on the first or the second server, which counts in tens."""

    def make(offset, *, step=10):
        server = own_servers[offset - 1]
        name = server.create_database()
        cleanup.callback(server.drop_database, name)
        set_series(db := MariaDB(server.url(name)), step, min(offset, step))
        return db

    with ExitStack() as cleanup:
        yield make


def set_series(db, step, offset):
    db.run(f"SET GLOBAL auto_increment_increment = {step}", f"SET GLOBAL auto_increment_offset = {offset}")


def post(db, title):
    return db.run(f"INSERT INTO posts (title) VALUES ('{title}') RETURNING id")[0][0]


def ids_in(folder):
    entities = tomllib.loads((folder / "hub.toml").read_text())["entities"]
    return {each.get("ids", "shared") for each in entities.values()}


def messages(folder, level):
    return " ".join(row["message"] for row in check(folder / "hub.toml") if row["level"] == level)


@pytest.mark.long
def test_following_the_advice_of_init_keeps_ids_inside_texts_right(mariadb, connect, hub, tmp_path):
    one, other = mariadb(1, step=1), mariadb(2, step=1)
    one.run(*BLOG)
    done = init(tmp_path, one, other, options=TWO_WAY)
    advice = [line.partition("Run: ")[2] for line in (done.out + done.err).splitlines() if "SET GLOBAL" in line]
    assert "local" in ids_in(tmp_path)
    for db, statements in zip((one, other), advice, strict=True):
        db.run(statements)

    running = connect(one, other, options=[*TWO_WAY, "--force"])
    assert ids_in(tmp_path) == {"interleaved"}
    has(other, "SELECT count(*) FROM posts", [(3,)])
    running.stop()
    for db, title in ((one, "ours"), (other, "theirs")):
        id = post(db, title)
        db.run(f"INSERT INTO meta (post_id, value) VALUES ({id}, 'image:{id}')")
    running = hub(running.config)
    joined = "SELECT m.id, p.id, title, value FROM meta m JOIN posts p ON p.id = post_id ORDER BY 1"
    for db in (one, other):
        has(db, joined, [(1, 11, "ours", "image:11"), (2, 12, "theirs", "image:12")])

    one.run("CREATE TABLE tags (id int AUTO_INCREMENT PRIMARY KEY, name text)", "INSERT INTO tags (name) VALUES ('a')")
    until(lambda: other.rows("SELECT id FROM tags") == [(1,)], 60)
    other.run("INSERT INTO tags (name) VALUES ('b')")
    has(one, "SELECT id, name FROM tags ORDER BY id", [(1, "a"), (2, "b")])
    assert running.pipeline.config.entities["tags"].ids == "interleaved"
    assert not warnings(running)
    running.stop()


@pytest.mark.long
def test_a_lost_setting_and_an_old_connection_are_named(mariadb, connect, hub, tmp_path, monkeypatch):
    one, other = mariadb(1), mariadb(2)
    one.run(*BLOG)
    running = connect(one, other, options=TWO_WAY)
    has(other, "SELECT count(*) FROM posts", [(3,)])
    set_series(other, 1, 1)
    remedy = "SET GLOBAL auto_increment_increment = 10; SET GLOBAL auto_increment_offset = 2;"
    until(lambda: remedy in warnings(running))
    assert remedy in messages(tmp_path, "error")
    set_series(other, 10, 1)
    until(lambda: "numbers new rows 1, 11, 21" in warnings(running) and remedy in warnings(running))
    assert warnings(running).count("The server of") == 1

    set_series(other, 1, 1)
    with other.cursor() as old:
        other.run(remedy)
        until(lambda: not warnings(running))
        other.run("DELETE FROM posts WHERE id = 3", "INSERT INTO posts VALUES (3, 'back')")
        has(one, "SELECT title FROM posts WHERE id = 3", [("back",)])
        assert running.pipeline.state.rows.get("~hub/stray-ids/" + running.config.flows[-1].system) is None
        old.execute("INSERT INTO posts (title) VALUES ('stray'), ('stray')")
    until(lambda: "A new row of posts" in warnings(running))
    monkeypatch.setattr("crdtsync.hub.rules.ids.interleaving.strays.WARNING_MINUTES", 0)
    until(lambda: not warnings(running))
    running.stop()


@pytest.mark.long
def test_two_rows_that_have_got_one_id_are_not_merged(mariadb, connect, hub):
    one, other = mariadb(1), mariadb(2)
    one.run(*BLOG)
    running = connect(one, other, options=TWO_WAY)
    has(other, "SELECT count(*) FROM posts", [(3,)])
    until(lambda: status_of(running)["state"] == "healthy")
    running.stop()
    set_series(other, 10, 1)
    assert {post(one, "ours"), post(other, "theirs")} == {11}
    set_series(other, 10, 2)
    running = hub(running.config)
    until(lambda: status_of(running)["open_conflicts"] == 1)
    later = post(one, "later")
    has(other, POSTS, [(11, "theirs"), (later, "later")])
    assert one.run(POSTS) == [(11, "ours"), (later, "later")]
    running.stop()


@pytest.mark.long
def test_a_replace_in_mariadb_changes_an_id_that_postgres_always_generates(mariadb, database, connect):
    """MariaDB logs it as an update of the id."""
    source, maria = database("postgres"), mariadb(1)
    source.run(
        "CREATE TABLE tags (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name varchar(9) UNIQUE, uses int)",
        "INSERT INTO tags (name, uses) VALUES ('a', 1), ('b', 1)",
    )
    running = connect(source, maria, options=TWO_WAY)
    has(maria, "SELECT count(*) FROM tags", [(2,)])
    maria.run("REPLACE INTO tags (name, uses) VALUES ('a', 2)")
    has(source, "SELECT id, name, uses FROM tags ORDER BY id", [(2, "b", 1), (11, "a", 2)])
    has(source, "SELECT attidentity FROM pg_attribute WHERE attrelid = 'tags'::regclass AND attnum = 1", [("a",)])
    assert not status_of(running)["dead_letters"]


@pytest.mark.long
def test_postgres_steps_its_sequences_until_the_hub_is_removed(mariadb, database, connect, tmp_path):
    source, copy, maria = database("postgres"), database("postgres"), mariadb(1)
    source.run(
        "CREATE TABLE posts (id serial PRIMARY KEY, title text NOT NULL)",
        "CREATE TABLE tags (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text)",
        "CREATE SEQUENCE pooled INCREMENT 50",
        "INSERT INTO posts (title) VALUES ('one'), ('two'), ('three')",
    )
    before = schema(source)
    assert init(tmp_path, source, copy, maria, options=TWO_WAY).code == 0
    assert "these sequences to 10: posts_id_seq, tags_id_seq." in messages(tmp_path, "ok")
    assert "these sequences to 10" in str(plan(crdtsync.hub.load(tmp_path / "hub.toml")))
    assert schema(source) == before

    running = connect(source, copy, maria, options=TWO_WAY)
    for db in (copy, maria):
        has(db, "SELECT count(*) FROM posts", [(3,)])
    until(lambda: copy.run("SELECT last_value % 10 FROM posts_id_seq") == [(9,)])
    made = sorted((post(db, name), name) for db, name in ((source, "s"), (copy, "c"), (maria, "m")))
    assert {name: id % 10 for id, name in made} == {"s": 0, "c": 9, "m": 1}
    for db in (source, copy, maria):
        has(db, POSTS, made)
    assert source.run("INSERT INTO tags (name) VALUES ('a') RETURNING id") == [(10,)]

    source.run("ALTER SEQUENCE posts_id_seq INCREMENT 1", "SELECT setval('posts_id_seq', 43)")
    has(source, "SELECT last_value FROM posts_id_seq", [(50,)])
    assert post(source, "again") == 60
    source.run("CREATE TABLE later (id serial PRIMARY KEY, name text)")
    stepped = [("later_id_seq", 10), ("pooled", 50), ("posts_id_seq", 10), ("tags_id_seq", 10)]
    for db in (source, copy):
        has(db, INCREMENTS, stepped)
    until(lambda: not warnings(running))

    remove(running)
    for db in (source, copy):
        assert db.run(INCREMENTS) == [(name, 1 if step == 10 else step) for name, step in stepped]
        assert post(db, "alone") > 60
    running.stop()


@pytest.mark.long
def test_the_sequence_of_a_removed_table_stays_in_its_series(mariadb, database, hub, tmp_path):
    maria, postgres = mariadb(1), database("postgres")
    maria.run(*BLOG)
    assert init(tmp_path, maria, postgres, options=TWO_WAY).code == 0
    running = hub(crdtsync.hub.load(tmp_path / "hub.toml"))
    has(postgres, "SELECT count(*) FROM posts", [(3,)])
    until(lambda: status_of(running)["state"] == "healthy")
    made = [(post(maria, title), title) for title in "ab"]
    has(postgres, POSTS, made)

    assert "sequence posts_id_seq" in str(remove(running, tables=["posts"]))
    ours, theirs = post(maria, "ours"), post(postgres, "theirs")
    assert (ours % 10, theirs % 10) == (1, 0) and theirs > made[-1][0]
    running.stop()


@pytest.mark.long
def test_a_copy_turns_two_way_and_a_third_database_joins(mariadb, database, connect, hub, tmp_path):
    one, other, postgres = mariadb(1, step=2), mariadb(2, step=2), database("postgres")
    one.run(*BLOG)
    running = connect(one, other)
    has(other, "SELECT count(*) FROM posts", [(3,)])
    running.stop()
    assert init(tmp_path, one, other, options=TWO_WAY).code == 0
    assert ids_in(tmp_path) == {"interleaved"}

    before = (tmp_path / "hub.toml").read_text()
    refusals = [init(tmp_path, one, each, options=TWO_WAY) for each in (postgres, database("sqlite"))]
    assert "SET GLOBAL auto_increment_increment = 10" in refusals[0].err
    assert "counts on from its highest id" in refusals[1].err
    assert all(each.code for each in refusals) and (tmp_path / "hub.toml").read_text() == before

    set_series(one, 10, 1)
    set_series(other, 10, 2)
    running = connect(one, postgres, options=TWO_WAY)
    assert ids_in(tmp_path) == {"interleaved"}
    has(postgres, "SELECT count(*) FROM posts", [(3,)])
    until(lambda: status_of(running)["state"] == "healthy")
    made = sorted((post(db, name), name) for db, name in ((one, "a"), (other, "b"), (postgres, "c")))
    assert {name: id % 10 for id, name in made} == {"a": 1, "b": 2, "c": 0}
    for db in (one, other, postgres):
        has(db, POSTS, made)
    running.stop()


@pytest.mark.long
def test_a_table_that_comes_back_keeps_its_ids_and_one_that_the_hub_never_had_is_compared(mariadb, hub, tmp_path):
    one, other, file = mariadb(1), mariadb(2), tmp_path / "hub.toml"
    one.run(*BLOG)
    for db, name in ((one, "ours"), (other, "theirs")):
        db.run(
            "CREATE TABLE tags (id int AUTO_INCREMENT PRIMARY KEY, name text)", f"INSERT INTO tags VALUES (1, '{name}')"
        )
    assert init(tmp_path, one, other, options=[*TWO_WAY, "--tables", "posts,texts"]).code == 0
    with crdtsync.open(tmp_path / "node") as node:
        running = hub(file.read_text(), node=node)
        has(other, "SELECT count(*) FROM posts", [(3,)])
        until(lambda: status_of(running)["state"] == "healthy")
        edit(running, lambda editor: editor.remove_entity("posts"))
        hub(file.read_text(), node=node).stop()
    other.run("UPDATE posts SET title = 'edited' WHERE id = 3")
    made = sorted((post(db, name), name) for db, name in ((one, "a"), (other, "b")))

    before = file.read_text()
    with crdtsync.open(tmp_path / "node"):  # so the command cannot read it
        advice = call("hub", "init", str(file), "--tables", "posts").err
    assert '"interleaved" before, put that back into the file before you apply it: posts.' in advice
    file.write_text(before)

    assert call("hub", "init", str(file), "--tables", "posts,tags").code == 0
    entities = tomllib.loads(file.read_text())["entities"]
    assert (entities["posts"]["ids"], entities["tags"]["ids"]) == ("interleaved", "local")
    with crdtsync.open(tmp_path / "node") as node:
        running = hub(file.read_text(), node=node)
        for db in (one, other):
            has(db, "SELECT id, title FROM posts WHERE id > 2 ORDER BY id", [(3, "edited"), *made])
        running.stop()


@pytest.mark.long
def test_a_new_table_counts_on_after_the_rows_that_it_is_about_to_get(mariadb, database, connect, monkeypatch):
    source, copies, made = mariadb(1), (mariadb(2), database("postgres")), {}
    source.run(BLOG[0], "INSERT INTO posts SELECT seq, 'old' FROM seq_1_to_25")
    prepare = steps.interleave_new_tables

    def prepare_and_post(config, store, system, flows):
        prepare(config, store, system, flows)
        if flows:
            place = list(config.systems).index(system) - 1
            made[place] = post(copies[place], "early")

    monkeypatch.setattr(steps, "interleave_new_tables", prepare_and_post)
    running = connect(source, *copies, options=TWO_WAY)
    until(lambda: len(made) == 2)
    assert min(made.values()) > 25 and (made[0] % 10, made[1] % 10) == (2, 0)
    for db in (source, *copies):
        has(db, "SELECT count(*) FROM posts", [(27,)])
    running.stop()


@pytest.mark.long
def test_databases_of_one_server_get_local_ids(mariadb, tmp_path):
    one, other = mariadb(1), mariadb(1)
    one.run(*BLOG)
    done = init(tmp_path, one, other, options=TWO_WAY)
    assert done.code == 0 and "SET GLOBAL" not in done.out + done.err
    assert ids_in(tmp_path) == {"local", "shared"}
    path = tmp_path / "hub.toml"
    path.write_text(path.read_text().replace('ids = "local"', 'ids = "interleaved"'))
    assert "are on one server" in messages(tmp_path, "error")


@pytest.mark.parametrize(
    ("system", "ids", "message"),
    [
        ('type = "sqlite"\npath = "b.db"', "interleaved", 'cannot keep to ids = "interleaved"'),
        ('type = "mysql"\nurl = "mysql://root@127.0.0.1/b"', "ranges", 'Give post ids = "interleaved" or "local"'),
    ],
)
def test_a_database_that_cannot_keep_its_ids_apart_is_refused(tmp_path, system, ids, message):
    flows = "".join(f'[[flows]]\nsystem = "{name}"\nentity = "post"\ndirection = "both"\n' for name in "ab")
    text = (
        f'[systems.a]\ntype = "postgres"\ndsn = "postgresql://127.0.0.1/a"\n[systems.b]\n{system}\n'
        f'[entities.post]\nresource = "posts"\nids = "{ids}"\nfields.title = "lww"\n{flows}'
    )
    with pytest.raises(ConfigError, match=message):
        crdtsync.hub.parse(text, tmp_path / "hub.toml")
