"""Pagila, of which a branch holds the first store."""

import pytest

from tests.hub.helpers import until
from tests.hub.kinds.test_samples import PAID, load_pagila, trade
from tests.hub.whole_databases.databases import init

pytestmark = pytest.mark.long

# A rental belongs to the stores of its customer, its copy of the film and its clerk.
SELECTED = """
    WITH c AS (SELECT customer_id FROM customer WHERE store_id = 1),
    i AS (SELECT inventory_id FROM inventory WHERE store_id = 1), s AS (SELECT staff_id FROM staff WHERE store_id = 1),
    own AS (
        SELECT rental_id FROM rental
        WHERE customer_id IN (TABLE c) OR inventory_id IN (TABLE i) OR staff_id IN (TABLE s)
    ),
    p AS (SELECT * FROM payment WHERE customer_id IN (TABLE c) OR staff_id IN (TABLE s) OR rental_id IN (TABLE own)),
    r AS (SELECT * FROM rental WHERE rental_id IN (TABLE own UNION SELECT rental_id FROM p))
"""
KEYS = {
    "payment": "SELECT payment_id FROM p",
    "rental": "SELECT rental_id FROM r",
    "customer": "TABLE c UNION SELECT customer_id FROM r UNION SELECT customer_id FROM p",
    "inventory": "TABLE i UNION SELECT inventory_id FROM r",
    "staff": "TABLE s UNION SELECT staff_id FROM r UNION SELECT staff_id FROM p",
    "film": "SELECT film_id FROM film",
}


def await_rows(database, query, expected):
    def read():
        return set(database.rows(query) or ())

    def difference():
        return f"{query}: {len(set(expected) - read())} rows are missing, and {len(read() - set(expected))} are extra"

    until(lambda: read() == set(expected), 300, every=3, what=difference)


def await_selected(office, branch):
    """Return how many rows the branch has of each table."""
    selected = {table: office.run(SELECTED + query) for table, query in KEYS.items()}
    for table, keys in selected.items():
        await_rows(branch, f"SELECT {table}_id FROM {table}", keys)
    return {table: len(keys) for table, keys in selected.items()}


@pytest.mark.timeout(900)
def test_a_store_has_its_rows_before_and_after_customers_move(chain, postgres_server, caplog):
    office, branch = chain.empty("postgres", "office"), chain.empty("postgres", "branch")
    load_pagila(office, postgres_server)
    ((rentals,),) = office.run("SELECT count(*) FROM rental")
    assert init(chain.folder, office, branch, options=["--two-way"]).code == 0
    chain.replace(heading := f"[systems.{chain.names[1]}]\n", heading + 'subset = "store_id = 1"\n')
    chain.start()
    before = await_selected(office, branch)
    chain.await_rest()
    trade(branch, "Tom", 2)
    await_rows(office, PAID, [("Tom", 2)])
    office.run("UPDATE customer SET store_id = 2 WHERE customer_id <= 100")
    after = await_selected(office, branch)
    assert after["rental"] < before["rental"] < rentals
    assert chain.is_in_step() and "dead letter" not in caplog.text
    assert office.run("SELECT count(*) FROM rental") == [(rentals + 1,)]
