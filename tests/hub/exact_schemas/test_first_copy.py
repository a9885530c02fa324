"""A second PostgreSQL database gets the exact schema of the first."""

import gzip
import re
import subprocess
from contextlib import suppress
from pathlib import Path

import psycopg2
import pytest

from crdtsync.hub.connectors.postgres import Postgres
from crdtsync.hub.operations import actions
from crdtsync.hub.store import state
from tests.cli.running import call
from tests.hub.exact_schemas.dumps import await_same_schema, schema_differences
from tests.hub.helpers import until
from tests.hub.servers import sample
from tests.hub.whole_databases.comparison import await_equal
from tests.hub.whole_databases.databases import has, init, status_of

long = pytest.mark.long
EVERY_OBJECT = Path(__file__).with_name("every_object.sql").read_text()
SHOP = """
    CREATE TABLE customer (id int PRIMARY KEY, email text NOT NULL, credit int CHECK (credit >= 0), closed date);
    CREATE UNIQUE INDEX one_account ON customer (lower(email)) WHERE closed IS NULL;
    CREATE TABLE orders (id int PRIMARY KEY, customer_id int CONSTRAINT buyer REFERENCES customer, tracking text);
    CREATE INDEX by_tracking ON orders (tracking);
    CREATE VIEW buyers AS SELECT email FROM customer JOIN orders ON customer_id = customer.id;
    INSERT INTO customer VALUES (1, 'ida@example.com', 5), (2, 'tom@example.com', 0);
    INSERT INTO orders VALUES (1, 1, 'T1'), (2, 2, 'T2')"""
NAMES = "SELECT relname FROM pg_class UNION ALL SELECT conname FROM pg_constraint"


def names_in(database):
    return {name for (name,) in database.run(NAMES)}


def warnings_of(running):
    return " ".join(status_of(running)["warnings"])


@long
@pytest.mark.parametrize("options", [[], ["--two-way"]], ids=["one way", "two ways"])
def test_every_kind_of_object_is_copied(pair, connect, caplog, options):
    source, target = pair
    source.run(EVERY_OBJECT)
    running = connect(source, target, options=options)
    await_same_schema(source, target)
    await_equal(source, target, 20)
    assert target.run("SELECT count(*) FROM note") == [(4,)]  # the trigger has not run for the copied sales
    assert target.run("SELECT * FROM takings ORDER BY 1") == source.run("SELECT * FROM takings ORDER BY 1")
    assert target.run("SELECT id, greeting() FROM customer WHERE email = 'IDA@example.com' AND name = 'ida'") == [
        (10, "Hello YOU, 100%")
    ]
    assert target.run(
        "SELECT nextval('receipts') > 100, has_function_privilege('public', 'forget(int)', 'EXECUTE')"
    ) == [(True, False)]

    writer = target if options else source
    writer.run(
        "INSERT INTO customer (email) VALUES ('eve@example.com')",
        "UPDATE customer SET email = 'thomas@example.com' WHERE id = 11",
        "UPDATE memo SET body = 'changed'",
        "INSERT INTO sale (day, customer_id) VALUES ('2026-02-02', currval('customer_id_seq'))",
    )
    await_equal(source, target, 20)
    assert source.run("SELECT changes, letters FROM customer WHERE id = 11") == [(1, 18)]
    assert source.run("SELECT count(*) FROM note") == [(5,)]
    until(lambda: status_of(running)["state"] == "healthy")
    assert "dead letter" not in caplog.text and "cannot be" not in caplog.text


@long
@pytest.mark.timeout(1200)
def test_pagila_is_copied(pair, connect, postgres_server):
    source, target = pair
    for name in ("schema", "data"):
        text = gzip.decompress(sample(f"pagila/{name}.sql.gz").read_bytes()).decode()
        text = re.sub(r"^(ALTER .* OWNER TO|GRANT|REVOKE) .*", "", text, flags=re.MULTILINE)
        command = [postgres_server.bin / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", source.url]
        subprocess.run(command, input=text, text=True, check=True, stdout=subprocess.DEVNULL)
    running = connect(source, target, options=["--two-way"])
    until(lambda: "rental_category" in names_in(target), 900)  # of a view that waits for the last tables
    await_same_schema(source, target, 120)
    await_equal(source, target, 60)
    target.run("INSERT INTO customer (store_id, first_name, last_name, address_id) VALUES (1, 'Ida', 'New', 5)")
    has(source, "SELECT first_name FROM customer WHERE last_name = 'New'", [("Ida",)])
    with suppress(AssertionError):
        until(lambda: status_of(running)["state"] == "healthy", 120)
    status = status_of(running)
    assert (status["state"], status["problems"], status["warnings"]) == ("healthy", [], [])


@long
def test_what_refuses_rows_comes_first_and_the_rest_after_the_first_copy(
    pair, connect, hub, tmp_path, request, monkeypatch, caplog
):
    source, target = pair
    source.run(SHOP)
    with monkeypatch.context() as patch:
        patch.setattr("crdtsync.hub.stages.outbound.first_copy.FirstCopy.is_read", lambda _: False)
        running = connect(source, target, options=["--two-way"])
        until(lambda: "orders" in names_in(target))
        assert names_in(source) - names_in(target) >= {"buyer", "by_tracking"}
        assert names_in(target) >= {"one_account", "customer_credit_check", "buyers"}
        running.stop()
    request.addfinalizer(hub((tmp_path / "hub.toml").read_text()).stop)
    await_same_schema(source, target)
    await_equal(source, target, 20)
    for row in ("(3, 'Ida@example.com', 0)", "(3, 'eve@example.com', -1)"):
        with pytest.raises(psycopg2.IntegrityError):
            target.run(f"INSERT INTO customer VALUES {row}")
    source.run("INSERT INTO customer VALUES (3, 'eve@example.com', 0); INSERT INTO orders VALUES (3, 3)")
    source.run("DELETE FROM orders WHERE id = 1; DELETE FROM customer WHERE id = 1")
    await_equal(source, target, 20)
    assert "dead letter" not in caplog.text


@long
def test_a_partial_copy_gets_nothing_that_cannot_hold(pair, connect, tmp_path):
    source, target = pair
    source.run(SHOP, "CREATE SCHEMA vault; CREATE FUNCTION vault.secret() RETURNS text RETURN 'hidden'")
    running = connect(source, target, options=["--tables", "orders"])
    until(lambda: "by_tracking" in names_in(target))
    assert names_in(target).isdisjoint(["customer", "buyer", "buyers"])
    assert target.run("SELECT count(*), to_regnamespace('vault') FROM orders") == [(2, None)]
    until(lambda: status_of(running)["state"] == "healthy")


@long
def test_no_foreign_key_refers_to_a_filtered_table(pair, hub, tmp_path, request):
    source, target = pair
    source.run(SHOP)
    init(tmp_path, source, target)
    text = (tmp_path / "hub.toml").read_text()
    model, name = re.findall(r"^\[systems\.(.*)\]", text, re.MULTILINE)
    text += f'[[flows]]\nsystem = "{name}"\nentity = "customer"\ndirection = "out"\nall_columns = true\n'
    running = hub(f'{text}table_like = "{model}"\nschema = "whole"\nwhere = "credit > `0`"\n')
    request.addfinalizer(running.stop)
    until(lambda: "by_tracking" in names_in(target))
    assert target.run("SELECT (SELECT count(*) FROM customer), count(*) FROM orders") == [(1, 2)]
    missing, extra = schema_differences(source, target)
    assert [each.partition(";")[0] for each in missing + extra] == ["orders buyer"]
    until(lambda: status_of(running)["state"] == "healthy")


@long
def test_what_cannot_be_created_is_a_warning_and_stops_nothing_else(pair, connect):
    source, target = pair
    source.as_superuser.run("CREATE EXTENSION cube; CREATE EXTENSION pg_buffercache; CREATE EXTENSION xml2")
    source.run(SHOP, "CREATE TABLE page (id int PRIMARY KEY, body text CHECK (xml_valid(body)))")
    source.run("CREATE TABLE draft (id int PRIMARY KEY, title text DEFAULT xml_encode_special_chars('<'))")
    source.run("INSERT INTO page VALUES (1, '<a/>'); INSERT INTO draft VALUES (1)")
    running = connect(source, target)
    await_equal(source, target, 20)
    until(lambda: "buyer" in names_in(target) and "The table draft" in warnings_of(running))
    assert re.search(r"The extension xml2 cannot be created in .* Must be superuser", warnings_of(running))
    assert "since it needs the extension xml2" in warnings_of(running)
    target.as_superuser.run("CREATE EXTENSION pg_buffercache; CREATE EXTENSION xml2")
    until(lambda: "page_body_check" in names_in(target) and "cannot be created" not in warnings_of(running))
    target.run("DROP TABLE draft")
    await_same_schema(source, target)
    await_equal(source, target, 20)
    until(lambda: "draft" not in warnings_of(running))


@long
def test_the_schema_of_a_database_that_has_its_tables_is_left_alone(pair, connect):
    source, target = pair
    source.run(SHOP)
    target.run("CREATE TABLE customer (id int PRIMARY KEY, email text NOT NULL, credit int, closed date)")
    connect(source, target)
    until(lambda: "buyer" in names_in(target))
    assert names_in(target).isdisjoint(["one_account", "buyers"])


@long
def test_rows_can_be_delivered_again_to_an_identity_that_is_always_generated(pair, connect):
    source, target = pair
    source.run(
        "CREATE TABLE t (id int PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY, v text); INSERT INTO t VALUES (1)"
    )
    running = connect(source, target)
    await_equal(source, target, 20)
    target.run("UPDATE t SET v = 'spoilt'")
    store, flow = running.pipeline.state, running.pipeline.config.flows[-1]
    actions.deliver_again(store, flow.name, ["1"])
    await_equal(source, target, 20)
    assert not list(store.rows.items(state.DEAD_LETTERS))
    source.run("UPDATE t SET n = DEFAULT")
    until(lambda: list(store.rows.items(state.DEAD_LETTERS)))


def test_the_plan_lists_the_objects_and_creates_none(pair, tmp_path):
    source, target = pair
    source.run(SHOP)
    init(tmp_path, source, target, options=["--tables", "orders"])
    done = call("hub", "plan", str(tmp_path / "hub.toml"), "--first-start")
    assert re.search(r"Objects to create in \w+: index by_tracking of orders\.", done.out), done.out
    assert "the foreign key buyer of orders, since it needs a whole copy of the table customer" in done.out
    assert "the view public.buyers, since" in done.out
    assert "orders" not in names_in(target)


@long
def test_rows_that_refer_to_later_ones_are_written_once_before_their_foreign_keys(pair, connect, monkeypatch):
    source, target = pair
    source.run("""CREATE TABLE team (id int PRIMARY KEY, captain_id int);
        CREATE TABLE player (id int PRIMARY KEY, team_id int REFERENCES team, next_id int REFERENCES player);
        INSERT INTO team SELECT n, n FROM generate_series(1, 100) n;
        INSERT INTO player SELECT n, n % 100 + 1, nullif(n + 1, 12001) FROM generate_series(1, 12000) n;
        ALTER TABLE team ADD FOREIGN KEY (captain_id) REFERENCES player""")
    written, write = [], Postgres.write

    def counting(self, flow, writes):
        written.append(len(writes))
        return write(self, flow, writes)

    monkeypatch.setattr(Postgres, "write", counting)
    connect(source, target)
    await_same_schema(source, target, 120)
    await_equal(source, target, 20)
    assert sum(written) == 12_100
