"""Pagila and Sakila, from the file of `hub init --two-way`.  Both databases then get customers who rent and pay."""

import gzip
import re
import subprocess
import tomllib
from contextlib import closing

import pytest
import tomlkit

import crdtsync.hub
from crdtsync.hub.store import state
from tests.hub.helpers import until
from tests.hub.kinds.test_closest import is_healthy
from tests.hub.kinds.test_exact import await_same_schema
from tests.hub.servers import mysql, sample
from tests.hub.whole_databases.comparison import await_equal, dangling, references_of, sizes_of
from tests.hub.whole_databases.databases import status_of

pytestmark = pytest.mark.long

SECONDS = 900
UNDECLARED = {"pagila": ("store", "manager_staff_id", "staff"), "sakila": ("film_text", "film_id", "film")}
PAID = """
    SELECT c.last_name, p.amount FROM customer c JOIN rental r USING (customer_id)
    JOIN payment p ON p.rental_id = r.rental_id AND p.customer_id = c.customer_id
    WHERE c.first_name = 'New' ORDER BY p.amount
"""


def script_of(name):
    return "\n".join(
        gzip.decompress(sample(f"{name}/{part}.sql.gz").read_bytes()).decode() for part in ("schema", "data")
    )


def load_pagila(db, postgres_server):
    script = re.sub(r"(?m)^(ALTER .* OWNER TO|GRANT|REVOKE) .*", "", script_of("pagila"))
    command = [postgres_server.bin / "psql", "-Xq", "-v", "ON_ERROR_STOP=1", db.url]
    subprocess.run(command, input=script, text=True, check=True, stdout=subprocess.DEVNULL)


def load_sakila(db):
    """Under the database's own name.  A server needs no DELIMITER to find the end of a routine."""
    script = re.sub(r"(?m)^(DROP SCHEMA|CREATE SCHEMA|USE|DELIMITER) .*", "", script_of("sakila"))
    script = re.sub(r"(?m)END ?(;;|//|\$\$)\s*$", "END;", script)
    with closing(mysql.connect(db.url)) as connection, connection.cursor() as cursor:
        cursor.execute(script.replace(" sakila.", f" {db.url.rpartition('/')[2]}.").rstrip() + "\nCOMMIT")
        while cursor.nextset():
            pass


def trade(db, name, number):
    customer = f"FROM customer WHERE last_name = '{name}'"
    when = f"'2022-03-0{number} 10:00:00'"
    db.run(
        "BEGIN",
        f"INSERT INTO customer (store_id, first_name, last_name, address_id) VALUES (1, 'New', '{name}', 5)",
        "INSERT INTO rental (rental_date, inventory_id, customer_id, staff_id) "
        f"SELECT {when}, {number}, customer_id, 1 {customer}",
        "INSERT INTO payment (customer_id, staff_id, rental_id, amount, payment_date) "
        f"SELECT customer_id, 1, rental_id, {number}, {when} FROM rental "
        f"WHERE customer_id = (SELECT customer_id {customer})",
        "COMMIT",
    )


def declare_reference(running, file, table, column, parent):
    """Each sample has one reference without a foreign key.  The status says what to add to the file."""
    advice = f'in [entities.{table}], add {column} = {{ entity = "{parent}" }}'
    assert any(advice in text for text in status_of(running)["warnings"])
    document = tomlkit.parse(file.read_text())
    entity = document["entities"][table]
    entity.setdefault("foreign_keys", tomlkit.inline_table())[column] = {"entity": parent}
    file.write_text(tomlkit.dumps(document))
    running.reload(crdtsync.hub.load(file))


@pytest.mark.timeout(3 * SECONDS)
@pytest.mark.parametrize(
    ("name", "first", "second"),
    [("pagila", "postgres", "mariadb"), ("sakila", "mysql", "mysql"), ("sakila", "mariadb", "postgres")],
)
def test_a_sample_ends_equal_both_ways(database, connect, request, tmp_path, caplog, name, first, second):
    source, target = database(first), database(second)
    if name == "pagila":
        load_pagila(source, request.getfixturevalue("postgres_server"))
    else:
        load_sakila(source)
    sizes = sizes_of(source)
    running = connect(source, target, options=["--two-way"])
    for table in ("store", "rental", "payment"):
        until(lambda table=table: target.rows(f"SELECT count(*) FROM {table}") == [(sizes[table],)], SECONDS)
    await_equal(source, target, SECONDS)  # with the very same ids
    if first == second:
        await_same_schema(source, target)

    trade(source, "Ida", 1)
    trade(target, "Tom", 2)
    target.run("UPDATE customer SET email = 'new@example.com' WHERE customer_id = 1")
    source.run("UPDATE film SET title = 'RENAMED' WHERE film_id = 1")
    for db in (source, target):
        until(lambda db=db: db.rows(PAID) == [("Ida", 1), ("Tom", 2)], SECONDS)
        until(
            lambda db=db: db.rows("SELECT customer_id FROM customer WHERE email = 'new@example.com'") == [(1,)], SECONDS
        )
    entities = tomllib.loads((tmp_path / "hub.toml").read_text())["entities"].values()
    local_ids = {each["resource"]: each["key"] for each in entities if each.get("ids") == "local"}
    await_equal(source, target, SECONDS, local_ids=local_ids)
    grown = {table: sizes[table] + 2 for table in ("customer", "rental", "payment")}
    assert sizes_of(source) == sizes_of(target) == sizes | grown
    assert not dangling(target, references_of(source))
    declare_reference(running, tmp_path / "hub.toml", *UNDECLARED[name])
    try:
        until(lambda: status_of(running)["state"] == "healthy" and is_healthy(running), SECONDS / 3)
    except AssertionError:
        pytest.fail(str(status_of(running)["warnings"] or status_of(running)))
    assert not list(running.pipeline.state.rows.items(state.DEAD_LETTERS)) and "dead letter" not in caplog.text
