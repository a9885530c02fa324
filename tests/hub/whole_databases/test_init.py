"""`crdtsync hub init --from`: the file that it writes, and what it says."""

from types import SimpleNamespace

import pytest

import crdtsync.hub
from tests.cli.running import call
from tests.hub.whole_databases.databases import init


def test_it_says_what_it_leaves_out_and_changes_nothing(database, tmp_path):
    source, target = database("postgres"), database("sqlite")
    source.run("""
        CREATE UNLOGGED TABLE secret (id bytea PRIMARY KEY); CREATE TABLE log (); CREATE VIEW seen AS SELECT 1;
        CREATE UNLOGGED TABLE scratch (id int PRIMARY KEY); CREATE TABLE other (id int PRIMARY KEY);
        CREATE TABLE item (id serial PRIMARY KEY, other int REFERENCES other, price numeric);
    """)
    done = init(tmp_path, source, target, options=["--tables", "secret,log,seen,scratch,item"])
    assert done.code == 0
    for words in (
        "Left out secret: it is unlogged",
        "Left out log: it has no columns",
        "Left out seen: it is a view",
        "Left out scratch: it is unlogged",
        "item refers to other, which is left out",
        "will create in branch: 1.",
        "max_slot_wal_keep_size",
    ):
        assert words in done.err
    config = crdtsync.hub.load(tmp_path / "hub.toml")
    assert [(f.entity, f.direction, f.resource, f.key, bool(f.table_like)) for f in config.flows] == [
        ("item", "in", "item", "id", False),
        ("item", "out", "item", "id", True),
    ]
    assert (config.entities["item"].ids, config.entities["item"].fields["price"].type) == ("shared", "decimal")
    assert call("hub", "check", str(tmp_path / "hub.toml")).code == 0
    assert not target.path.exists() and source.run("SELECT * FROM pg_publication") == []
    assert "nothing to change" in init(tmp_path, source, target).err


def test_two_ways_get_local_ids_and_follow_them_through_other_keys(database, tmp_path):
    source, target = database("sqlite", "main"), database("sqlite")
    source.run(
        "CREATE TABLE person (id INTEGER PRIMARY KEY, email TEXT NOT NULL UNIQUE, boss INT REFERENCES person, extra)",
        "CREATE TABLE profile (id INTEGER PRIMARY KEY REFERENCES person, email TEXT REFERENCES person (email))",
        "CREATE TABLE line (person INT REFERENCES profile, n INT, PRIMARY KEY (person, n))",
        "CREATE TABLE note (code INT PRIMARY KEY, p INT, n INT, FOREIGN KEY (p, n) REFERENCES line)",
    )
    target.run(
        "CREATE TABLE PERSON (ID INTEGER PRIMARY KEY, Email TEXT UNIQUE, boss INT)", "CREATE VIEW note AS SELECT 1"
    )
    done = init(tmp_path, source, target, options=["--two-way"])
    assert "PERSON in branch lacks these columns, which are not copied there: extra." in done.err
    assert "Left out note for branch: note exists there, but it is a view." in done.err
    config = crdtsync.hub.load(tmp_path / "hub.toml")
    assert {name: (each.ids, each.match, each.foreign_keys) for name, each in config.entities.items()} == {
        "person": ("local", "", {"boss": "person"}),
        "profile": ("shared", "", {"id": "person"}),
        "line": ("shared", "", {"person": "person"}),
        "note": ("shared", "", {"p": "person"}),
    }
    assert {flow.resource: (flow.key, flow.map) for flow in config.flows_of("branch")} == {
        "PERSON": ("ID", {"email": "Email", "boss": "boss"}),
        "profile": ("id", {}),
        "line": (["person", "n"], {}),
    }


def test_a_column_without_a_foreign_key_is_named_and_not_declared_on_a_guess(database, tmp_path):
    source, target = database("sqlite", "main"), database("sqlite")
    source.run(
        "CREATE TABLE wp_posts (ID INTEGER PRIMARY KEY, stripe_user_id TEXT)",
        "CREATE TABLE categories (id INTEGER PRIMARY KEY)",
        "CREATE TABLE pages (id INTEGER PRIMARY KEY, parent_id INT)",
        "CREATE TABLE users (user_id INTEGER PRIMARY KEY)",
        "CREATE TABLE notes (id INTEGER PRIMARY KEY, note_post_ID INT, CategoryId INT, object_id INT, paid INT,"
        " user_id INT REFERENCES users)",
        "INSERT INTO wp_posts (ID) VALUES (4)",
        "INSERT INTO categories VALUES (1)",
        "INSERT INTO notes (note_post_ID, CategoryId) VALUES (4, 1), (0, 987)",
    )
    done = init(tmp_path, source, target, options=["--two-way"])
    entities = crdtsync.hub.load(tmp_path / "hub.toml").entities
    assert all(each.ids == "local" for each in entities.values())
    assert entities["notes"].foreign_keys == {"user_id": "users"}
    assert done.code == 0 and "Local ids are unsafe here." in done.err
    assert "the wrong rows: notes.note_post_ID, notes.CategoryId, notes.object_id, pages.parent_id" in done.err


def test_a_target_that_cannot_take_a_table_gets_none_that_holds_its_ids(database, tmp_path):
    source, target = database("sqlite", "main"), database("sqlite")
    source.run(
        *(
            f"CREATE TABLE {name} (id INTEGER PRIMARY KEY, up INT REFERENCES {up})"
            for name, up in ("aa", "ba", "cb", "dd")
        )
    )
    target.run("CREATE TABLE a (code TEXT PRIMARY KEY)")
    done = init(tmp_path, source, target, options=["--two-way"])
    assert "a exists there, but lacks the key column 'id'" in done.err and "Left out c for branch" in done.err
    assert [flow.entity for flow in crdtsync.hub.load(tmp_path / "hub.toml").flows_of("branch")] == ["d"]


def test_tables_are_chosen_by_name_and_pattern(database, tmp_path):
    source, target = database("sqlite", "main"), database("sqlite")
    source.run(*(f"CREATE TABLE {name} (id INT PRIMARY KEY)" for name in ("orders", "order_lines", "users", "other")))
    assert "Did you mean 'users'?" in init(tmp_path, source, target, options=["--tables", "user"]).err
    assert not (tmp_path / "hub.toml").exists()
    assert init(tmp_path, source, target, options=["--tables", "order*, USERS"]).code == 0
    assert list(crdtsync.hub.load(tmp_path / "hub.toml").entities) == ["order_lines", "orders", "users"]


@pytest.mark.parametrize("form", ["://postgres:s3cr%2Ft@{}", "://postgres@{}?password=s3cr%2Ft"])
def test_a_password_becomes_a_variable(database, tmp_path, form):
    source = database("postgres")
    source.run("CREATE TABLE item (id int PRIMARY KEY)")
    name = source.url.rpartition("/")[2]
    source.url = "postgresql" + form.format(source.url.partition("@")[2])
    done = init(tmp_path, source, database("sqlite"))
    assert done.code == 0 and f"export {name.upper()}_PASSWORD=" in done.err
    assert "s3cr" not in done.out + done.err + (tmp_path / "hub.toml").read_text()
    config = crdtsync.hub.load(tmp_path / "hub.toml", {f"{name.upper()}_PASSWORD": "given"})
    assert config.systems[name].settings.password == "given"


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("oracle://u:s3cret@127.0.0.1/db", "takes a URL such as postgresql://"),
        ("postgresql://u:s3cret/x@127.0.0.1/db", "write / as %2F"),
        ("postgresql://u:s3cret?x@127.0.0.1/db", "? as %3F"),
        ("sqlite://file.db", "sqlite:///relative/path.db"),
        ("sqlite:///absent.db", "does not exist"),
    ],
)
def test_a_bad_url_is_explained_without_its_password(database, tmp_path, url, words):
    done = init(tmp_path, SimpleNamespace(url=url), database("sqlite"))
    assert done.code != 0 and words in done.err and "s3cret" not in done.err
    assert not (tmp_path / "hub.toml").exists()


def test_incomplete_commands_are_refused(database, tmp_path):
    same = database("sqlite")
    assert "same database" in init(tmp_path, same, same).err
    assert "both --from and --to" in init(tmp_path, same).err


def test_check_says_what_hinders_the_creation_of_tables(database, tmp_path):
    source, target = database("sqlite"), database("postgres")
    source.run("CREATE TABLE a (id INT PRIMARY KEY)", "CREATE TABLE b (id INT PRIMARY KEY)")
    target.run("CREATE ROLE only_reads LOGIN; REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    target.url = target.url.replace("postgres@", "only_reads@")
    assert init(tmp_path, source, target).err.count('GRANT CREATE ON SCHEMA "public" TO "only_reads";') == 1


def test_a_mistake_in_a_group_of_flows_names_its_line(tmp_path):
    text = """
        [systems.a]
        type = "sqlite"
        path = "a.db"
        [[flows]]
        system = "a"
        entity = "*"
        direction = "both"
        [[flows]]
        system = "a"
        entity = ["two"]
        direction = "out"
        table_like = "a"
        [entities.one]
        resource = "ones"
        key = "not a path"
        [entities.two]
        resource = "twos"
        [entities.three]
        resource = "threes"
    """
    with pytest.raises(crdtsync.errors.ConfigError) as caught:
        crdtsync.hub.parse(text)
    assert [line.split(" ", 2)[:2] for line in caught.value.message.splitlines()] == [
        ["hub.toml:16:", "'not"],
        ["hub.toml:13:", "`table_like`"],
    ]
