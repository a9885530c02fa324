"""Which tables `crdtsync hub init` takes, now and later."""

import re
import shlex

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from tests.hub.whole_databases.databases import init

HOSTED = """
    CREATE TABLE products (sku text PRIMARY KEY); CREATE TABLE "a.b" (sku text PRIMARY KEY);
    CREATE SCHEMA auth; CREATE TABLE auth.users (id serial PRIMARY KEY, password_hash text NOT NULL);
"""


def resources(folder):
    return {entity.resource for entity in crdtsync.hub.load(folder / "hub.toml").entities.values()}


@pytest.mark.long
def test_another_schema_is_named_and_taken_only_as_advised(database, tmp_path):
    source, target = database("postgres"), database("sqlite")
    source.run(HOSTED)
    done = init(tmp_path, source, target)
    assert "Left out the other schemas: auth (tables: 1)." in done.err
    assert resources(tmp_path) == {"products", "public.a.b"} and "auth" not in (tmp_path / "hub.toml").read_text()

    advice = shlex.split(re.search("again with: (.*)", done.err)[1])
    assert "Left out" not in init(tmp_path, source, target, options=advice).err
    assert resources(tmp_path) == {"products", "public.a.b", "auth.users"}

    assert "these schemas: auth." in init(tmp_path, source, target, options=["--force", "--tables", "*"]).err
    assert resources(tmp_path) == {"products", "public.a.b", "auth.users"}

    init(tmp_path, source, target, options=["--force", "--tables", "auth.users"])
    assert resources(tmp_path) == {"auth.users"} and not crdtsync.hub.load(tmp_path / "hub.toml").followed


def test_an_empty_default_schema_is_refused_with_the_names_of_the_others(database, tmp_path):
    source = database("postgres")
    source.run("CREATE SCHEMA app; CREATE TABLE app.item (id int PRIMARY KEY)")
    done = init(tmp_path, source, database("sqlite"))
    assert done.code != 0 and "--tables '.*,app.*'" in done.err


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ('entity = "*"\ndirection = "in"', 'entity = "item"\ndirection = "in"', 'is for a flow with entity = "*"'),
        ('direction = "in"', 'direction = "out"', "is for a flow that reads"),
        ("new_tables = true", "new_tables = 1.5", "`new_tables`"),
    ],
)
def test_a_misplaced_new_tables_is_refused_with_its_line(database, tmp_path, old, new, words):
    source = database("sqlite", "main")
    source.run("CREATE TABLE item (id INT PRIMARY KEY)")
    init(tmp_path, source, database("sqlite"))
    text = (tmp_path / "hub.toml").read_text().replace(old, new)
    line = next(number for number, each in enumerate(text.splitlines(), 1) if each.startswith("new_tables"))
    with pytest.raises(ConfigError, match=rf"hub.toml:{line}: .*{re.escape(words)}"):
        crdtsync.hub.parse(text)
