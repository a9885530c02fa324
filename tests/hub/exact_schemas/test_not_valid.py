"""A constraint that is NOT VALID spares the old rows.  From PostgreSQL 18 on, a NOT NULL can be one."""

import time

import pytest

from crdtsync.hub.schema.tables.keeper import LOOK_SECONDS
from crdtsync.hub.stages.outbound.batches import Batch
from tests.hub.exact_schemas.dumps import await_same_schema
from tests.hub.exact_schemas.test_first_copy import warnings_of
from tests.hub.helpers import until
from tests.hub.whole_databases.comparison import await_equal
from tests.hub.whole_databases.copying import is_in_step
from tests.hub.whole_databases.databases import has, status_of

pytestmark = pytest.mark.long


@pytest.mark.parametrize("options", [[], ["--two-way"]], ids=["one way", "two ways"])
def test_such_a_constraint_follows_the_changes_from_before_it(
    pair, connect, hub, tmp_path, caplog, monkeypatch, options
):
    def write_late(batch, connector, write=Batch.write):
        time.sleep(2 * LOOK_SECONDS)
        write(batch, connector)

    source, target = pair
    source.run(
        """CREATE TABLE maker (id int PRIMARY KEY);
        CREATE TABLE item (id int PRIMARY KEY, price int, maker int); INSERT INTO item VALUES (1, 5, NULL)"""
    )
    running = connect(source, target, options=options)
    await_equal(source, target, 20)
    running.stop()
    source.run(
        "INSERT INTO item VALUES (2, -1, NULL), (3, 1, 99); UPDATE item SET price = -5 WHERE id = 1",
        "ALTER TABLE item ADD CHECK (price > 0) NOT VALID, ADD FOREIGN KEY (maker) REFERENCES maker NOT VALID",
    )
    monkeypatch.setattr(Batch, "write", write_late)
    running = hub((tmp_path / "hub.toml").read_text())
    try:
        await_equal(source, target, 20)
        await_same_schema(source, target)
        assert is_in_step(running) and "dead letter" not in caplog.text
    finally:
        running.stop()


def test_a_not_null_that_is_not_valid_lets_the_old_rows_in(newest_pair, connect, caplog):
    source, target = newest_pair
    source.run(
        """CREATE TABLE person (id int PRIMARY KEY, email text, phone text);
        CREATE TABLE visit (id int PRIMARY KEY, page text) PARTITION BY RANGE (id);
        CREATE TABLE early PARTITION OF visit FOR VALUES FROM (0) TO (10);
        INSERT INTO person VALUES (1, NULL, NULL), (2, 'tom@example.com', '2'); INSERT INTO visit VALUES (1, NULL);
        ALTER TABLE person ADD CONSTRAINT reachable NOT NULL email NOT VALID;
        ALTER TABLE visit ADD CONSTRAINT somewhere NOT NULL page NOT VALID"""
    )
    running = connect(source, target, options=["--two-way"])
    await_equal(source, target, 20)
    await_same_schema(source, target)

    target.run("INSERT INTO person VALUES (3, 'eve@example.com', '3'); INSERT INTO visit VALUES (2, '/')")
    has(source, "SELECT count(*) FROM person", [(3,)])
    source.run(
        "UPDATE person SET email = 'ida@example.com' WHERE id = 1",
        "ALTER TABLE person VALIDATE CONSTRAINT reachable, ADD CONSTRAINT callable NOT NULL phone NOT VALID",
    )
    await_same_schema(source, target)
    await_equal(source, target, 20)
    assert is_in_step(running) and "dead letter" not in caplog.text


def test_an_older_server_gets_such_a_not_null_once_it_is_valid(newest_pair, pair, connect):
    source, target = newest_pair[0], pair[1]
    if int(target.run("SHOW server_version_num")[0][0]) >= 18_0000:
        pytest.skip("the usual server is no older")
    source.run("CREATE TABLE person (id int PRIMARY KEY, email text); INSERT INTO person VALUES (1)")
    source.run("ALTER TABLE person ADD CONSTRAINT reachable NOT NULL email NOT VALID")
    running = connect(source, target)
    has(target, "TABLE person", [(1, None)])
    until(lambda: "takes PostgreSQL 18" in warnings_of(running))
    source.run("UPDATE person SET email = 'ida@example.com'; ALTER TABLE person VALIDATE CONSTRAINT reachable")
    has(target, "SELECT attnotnull FROM pg_attribute WHERE (attrelid, attnum) = ('person'::regclass, 2)", [(True,)])
    until(lambda: status_of(running)["state"] == "healthy")
