"""Two different orders get one number, and neither may get a line of the other."""

import pytest

from tests.hub.cases.dimensions import BRANCH, OFFICE
from tests.hub.created_twice.business import also_on_servers

long = pytest.mark.long
TABLES = (
    "CREATE TABLE orders (number int PRIMARY KEY, customer text)",
    "CREATE TABLE items (number int, position int, article text, quantity int, PRIMARY KEY (number, position), "
    "FOREIGN KEY (number) REFERENCES orders (number) ON UPDATE CASCADE ON DELETE CASCADE)",
)
LINES = "SELECT customer, number, position, article, quantity FROM orders JOIN items USING (number)"
ADA = {1: "tea", 2: "cup", 5: "jam"}  # the first position is equal in both orders, and the second differs
BEN = {1: "tea", 2: "oven", 3: "kettle"}


def lines(customer, number, articles):
    return [(customer, number, position, article, 1) for position, article in articles.items()]


def order(business, site, customer, articles):
    inserts = (f"INSERT INTO items VALUES {line[1:]}" for line in lines(customer, 2, articles))
    business.run(site, f"INSERT INTO orders VALUES (2, '{customer}')", *inserts)
    business.hubs.work(0.5)


def order_at_both_sites(business, heard_first=OFFICE):
    business.start(*TABLES)
    with business.outage(heard_first):
        order(business, OFFICE, "Ada", ADA)
        order(business, BRANCH, "Ben", BEN)
    assert business.rows(LINES) == [lines("Ada", 2, ADA), lines("Ben", 2, BEN)]
    assert business.conflicts().keys() == {"orders:2", "items:2/1", "items:2/2"}
    assert {each["key"] for each in business.letters() if "orders:2" in each["reason"]} >= {"2/3", "2/5"}


def ends_with(business, expected, query=LINES):
    business.until(lambda: business.rows(query) == [expected] * 2 and not (business.conflicts() or business.letters()))


@pytest.mark.parametrize("heard_first", [OFFICE, pytest.param(BRANCH, marks=long)])
@also_on_servers
def test_each_order_keeps_its_lines_when_one_gets_another_number(business, heard_first):
    order_at_both_sites(business, heard_first)
    business.run(BRANCH, "UPDATE orders SET number = 3")
    ends_with(business, lines("Ada", 2, ADA) + lines("Ben", 3, BEN))


@long
def test_a_deleted_order_takes_only_its_own_lines(business):
    order_at_both_sites(business)
    business.run(OFFICE, "DELETE FROM orders")
    ends_with(business, lines("Ben", 2, BEN))


@long
def test_a_chosen_order_gets_the_lines_of_both(business):
    order_at_both_sites(business)
    for record in business.conflicts():
        business.answer(record, OFFICE)
    ends_with(business, lines("Ada", 2, dict(sorted((BEN | ADA).items()))))


@long
def test_equal_parents_share_their_children_without_a_person(business):
    business.start(*TABLES)
    with business.outage():
        order(business, OFFICE, "Ada", {1: "tea", 5: "jam"})
        order(business, BRANCH, "Ada", {1: "tea", 3: "kettle"})
    ends_with(business, [("Ada", 2, 1, "tea", 2), *lines("Ada", 2, {3: "kettle", 5: "jam"})])


@long
def test_a_child_in_its_parents_table_waits_too(business):
    business.start("CREATE TABLE staff (number int PRIMARY KEY, name text, boss int REFERENCES staff)")
    with business.outage():
        business.run(OFFICE, "INSERT INTO staff VALUES (1, 'Eve', 1), (2, 'Ida', 1)")
        business.run(BRANCH, "INSERT INTO staff VALUES (1, 'Tom', 1), (3, 'Max', 1)")
    assert business.rows("SELECT name FROM staff") == [[("Eve",), ("Ida",)], [("Max",), ("Tom",)]]
