"""New rows under one key that differ in their times."""

import pytest

from crdtsync.hub import parse
from crdtsync.hub.stages.merge.time_stamps import ignorable_stamps
from tests.hub.cases.dimensions import BRANCH, OFFICE
from tests.hub.created_twice.business import also_on_servers

EARLY, LATE = "2030-05-06 09:00:00", "2030-05-06 09:30:00"
FILE = """
[systems.erp]
type = "sqlite"
path = "erp.db"
[entities.totals]
key = "code"
fields.sold = "sum"
[entities.orders]
key = "code"
fields.total = "sum"
[entities.notes]
key = "code"
foreign_keys = { code = "orders" }
[entities.names]
key = "code"
"""
FLOWS = "".join(
    f'[[flows]]\nsystem = "erp"\nentity = "{name}"\nresource = "{name}"\ndirection = "both"\n'
    for name in ("totals", "orders", "notes", "names")
)


@pytest.fixture(scope="module")
def ignored(tmp_path_factory):
    config = parse(FILE + FLOWS, tmp_path_factory.mktemp("file") / "hub.toml")
    references = {name: entity.foreign_keys for name, entity in config.entities.items()}
    return lambda entity, key, row: ignorable_stamps(references, config.flows_about(entity)[0], key, [row])


def test_only_times_of_creation_and_change_are_stamps(ignored):
    stamps = dict.fromkeys(["created_at", "updatedAt", "date_added", "last_update", "modified", "write_date"], EARLY)
    others = dict.fromkeys(["ordered_on", "placed_at", "date", "credited_at", "price_changed_at"], EARLY)
    numbers = {"inserted_at": 1_900_000_000, "change": 5, "created_by": 7}
    assert ignored("names", "tea", stamps | others | numbers) == {*stamps, "inserted_at"}


@pytest.mark.parametrize(
    ("entity", "key", "are_ignored"),
    [
        ("orders", "1004", False),
        ("names", "SO-1004-A", False),
        ("orders", "2030-05-06", True),
        ("totals", "A-1", True),
        ("notes", "1004", True),
    ],
)
def test_stamps_tell_numbered_documents_apart(ignored, entity, key, are_ignored):
    assert bool(ignored(entity, key, {"created_at": EARLY})) == are_ignored


def as_texts(rows_by_site):
    """SQLite returns a time as a text, and a server does not."""
    return [[tuple(map(str, row)) for row in rows] for rows in rows_by_site]


@also_on_servers
def test_totals_add_up_and_orders_stay_apart(business):
    business.start(
        "CREATE TABLE items (day date PRIMARY KEY, quantity int, created_at timestamp, updated_at timestamp)",
        "CREATE TABLE orders (number int PRIMARY KEY, customer text, created_at timestamp)",
        "CREATE TABLE bookings (name varchar(20) PRIMARY KEY, booked_on timestamp)",
    )
    upsert = "ON DUPLICATE KEY UPDATE" if business.engine == "mariadb" else "ON CONFLICT (day) DO UPDATE SET"
    with business.outage():
        for site, sales, now in (OFFICE, 3, EARLY), (BRANCH, 4, LATE):
            sale = f"INSERT INTO items VALUES ('2030-05-06', 1, '{now}', '{now}') {upsert} "
            business.run(site, *[sale + "quantity = items.quantity + 1"] * sales)
            business.run(site, f"INSERT INTO orders VALUES (2, 'Ada', '{now}')")
            business.run(site, f"INSERT INTO bookings VALUES ('Ada', '{now}')")
            business.hubs.work(1)
    assert as_texts(business.rows("SELECT quantity, updated_at FROM items")) == [[("7", LATE)]] * 2
    assert business.conflicts().keys() == {"orders:2", "bookings:Ada"}
    times = business.rows("SELECT created_at, booked_on FROM orders, bookings")
    assert as_texts(times) == [[(EARLY, EARLY)], [(LATE, LATE)]]


@pytest.mark.long
def test_an_edit_that_makes_the_rows_equal_may_move_a_stamp(business):
    business.start("CREATE TABLE tags (name text PRIMARY KEY, colour text, updated_at timestamp)")
    with business.outage():
        business.run(OFFICE, f"INSERT INTO tags VALUES ('sale', 'red', '{EARLY}')")
        business.run(BRANCH, f"INSERT INTO tags VALUES ('sale', 'blue', '{EARLY}')")
    assert business.conflicts().keys() == {"tags:sale"}
    business.run(BRANCH, f"UPDATE tags SET colour = 'red', updated_at = '{LATE}'")
    business.hubs.work(5)
    office, branch = business.rows("SELECT * FROM tags")
    assert (office, business.conflicts()) == (branch, {})
