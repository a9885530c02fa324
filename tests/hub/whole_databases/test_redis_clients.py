"""A Redis client reads and edits the rows that a hub keeps in step, and cannot delete them by accident."""

import base64
from contextlib import ExitStack
from decimal import Decimal

import pytest

from crdtsync.errors import ConfigError
from crdtsync.redis import serve_redis
from tests.hub.helpers import flow, ready, system, until
from tests.hub.idleness import settle
from tests.hub.whole_databases.databases import has
from tests.redis.commands import FORWARD
from tests.redis.wire import NULL, OK, Wire, refused, words

PRODUCTS = (
    "CREATE TABLE product (id integer PRIMARY KEY, name varchar(20), price decimal(8, 2), stock integer)",
    "INSERT INTO product VALUES (1, 'Lamp', 12.50, NULL), (2, 'Desk', 120.25, 4)",
)
SIDE_EFFECTS = [
    "FLUSHDB", "FLUSHDB ASYNC", "FLUSHALL", "EXPIRE product:1 100", "PEXPIREAT product:1 1", "SET product:1 x",
    "MSET a 1 product:1 x", "SETEX product:1 100 x", "SET product:9 x EX 100", "SUNIONSTORE product:1 nothing",
    "RENAME product:1 moved", "RENAME session product:1", "RENAME session product:9",
]  # fmt: skip


@pytest.fixture
def wire_to():
    with ExitStack() as stack:
        yield lambda node: stack.enter_context(Wire(stack.enter_context(serve_redis(node, "127.0.0.1:0")).address))


@pytest.mark.parametrize("kind", ["sqlite", pytest.param("postgres", marks=pytest.mark.long)])
def test_hset_changes_a_row_and_nothing_deletes_one_as_a_side_effect(database, connect, wire_to, kind):
    erp, branch = database(kind, "erp"), database("sqlite")
    erp.run(*PRODUCTS)
    running = connect(erp, branch, options=["--two-way"])
    wire = wire_to(running.node)
    has(branch, "SELECT count(*) FROM product", [(2,)])
    assert wire.pipeline("HMGET product:2 name price stock", "HGET product:1 stock") == [
        [b"Desk", b"120.25", b"4"],
        NULL,
    ]
    assert wire("KEYS *") == [b"product:1", b"product:2"]

    assert wire.pipeline("HSET product:1 price 9.50 stock 3", "HSET product:3 name Bulb price 0.25") == [1, 2]
    rows = [("Lamp", Decimal("9.50"), 3), ("Desk", Decimal("120.25"), 4), ("Bulb", Decimal("0.25"), None)]
    has(erp, "SELECT name, price, stock FROM product ORDER BY id", rows)
    assert refused(wire("HSET product:1 price cheap"), "The field 'price' holds a")
    assert refused(wire("HSET product:3 stock many"), "holds an integer")
    assert refused(wire("HINCRBY product:2 stock -1"), "concurrent increments would be lost")

    assert wire.pipeline("SET session x EX 100", "SELECT 1", "SET cached 1", "SELECT 0") == [OK] * 4
    for command in SIDE_EFFECTS:
        assert refused(wire(command), "hub"), command
    assert refused(wire.pipeline("MULTI", "HSET product:8 name X", "EXPIRE product:8 5", "EXEC")[-1], "cannot expire")
    assert refused(wire.pipeline("MULTI", "FLUSHDB", "EXEC")[-1], "hub's records")
    assert wire("DEL", "~hub/config", "~hub/links/product") == 0
    assert wire.pipeline("DBSIZE", "SELECT 1", "DBSIZE", "FLUSHDB", "DBSIZE", "SELECT 0") == [4, OK, 1, OK, 0, OK]

    assert wire("DEL product:3") == 1
    has(erp, "SELECT name, price, stock FROM product ORDER BY id", rows[:2])


@pytest.mark.parametrize("cached", ["SET item:1 page EX 1000", "HSET item:1 user ada; EXPIRE item:1 1000"])
def test_a_new_entity_is_refused_while_keys_of_its_name_have_deadlines(hub, systems, wire_to, cached):
    with_item = "[entities.item]\n" + system("shop", "Shop") + flow("shop", "both")
    running = ready(hub(with_item.replace("item", "other")))
    wire = wire_to(running.node)
    wire.pipeline("SET items:1 x EX 1000", *cached.split(";"))
    running.stop()
    systems["shop"].put("1", name="Lamp")
    with pytest.raises(ConfigError, match="keys that begin with 'item:' have deadlines"):
        hub(with_item)
    assert wire("DEL item:1") == 1
    ready(hub(with_item))
    until(lambda: wire("HGET item:1 name") == b"Lamp")
    assert wire("TTL item:1") == -1


@pytest.mark.parametrize("through", [[], ["EVAL", FORWARD, 0]], ids=["directly", "in a script"])
def test_personal_fields_are_encrypted_as_for_other_clients(hub, systems, wire_to, through):
    file = '[hub]\npii_key = "${KEY}"\n[entities.item.fields]\nemail = { pii = true }\n'
    file += system("shop", "Shop") + flow("shop", "both", "pii = true")
    running = ready(hub(file, environment={"KEY": base64.b64encode(bytes(32)).decode()}))
    connection = wire_to(running.node)

    def wire(command):
        return connection([*through, *words(command)])

    systems["shop"].put("1", email="ada@example.com", age=36)
    until(lambda: wire("EXISTS item:1"))
    read = wire("HGETALL item:1")
    assert b"ada" not in b"".join(read) and wire("HGET item:1 email").startswith(b"pii:1:")
    assert wire(["HSET", "item:1", *read]) == 0
    settle(running)
    assert not systems["shop"].writes
    wire("HSET item:1 email new@example.com")
    until(lambda: systems["shop"].get("1", "email") == "new@example.com")
    until(lambda: wire("HGET item:1 email").startswith(b"pii:1:"))


def test_hincrby_posts_a_movement_to_a_ledger(hub, systems, wire_to):
    file = '[entities.item.fields]\nstock = "ledger"\n' + system("shop", "Shop") + flow("shop", "both")
    wire = wire_to(ready(hub(file)).node)
    systems["shop"].put("1", name="Lamp", stock=10)
    until(lambda: wire("HGET item:1 stock") == b"10")
    assert refused(wire("HSET item:1 stock 7"), "Use HINCRBY")
    assert wire.pipeline("HSET item:1 stock 10", "HINCRBY item:1 stock -3") == [0, 7]
    until(lambda: systems["shop"].get("1", "stock") == 7)
