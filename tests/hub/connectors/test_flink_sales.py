"""The example of examples/README.md: what Flink sends back equals the derived entity."""

import random
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal

import pytest

from tests.hub.connectors.test_files_examples import EXAMPLES, started
from tests.hub.servers import installed
from tests.hub.servers.kafka import Tansu
from tests.system.integration.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]

INPUTS = ("orders", "order-lines", "products")
MORNING = datetime(2026, 3, 1, 8, tzinfo=UTC)
CATEGORIES = ("tea", "coffee", "pots/pans")


class Shop:
    """Writes random records to a node, and knows what they add up to."""

    def __init__(self, node):
        self.node, self.random, self.records = node, random.Random(1), {}

    def put(self, key, **fields):
        self.records.setdefault(key, {}).update(fields)
        self.node.map(key).update(fields)

    def delete(self, key):
        self.records.pop(key, None)
        self.node.delete(key)

    def put_product(self, number):
        self.put(f"product:P{number}", category=self.random.choice(CATEGORIES))

    def put_order(self, number):
        created_at = MORNING + timedelta(seconds=self.random.uniform(0, 4 * 3600))
        zone = self.random.choice([UTC, timezone(timedelta(hours=2))])
        status = self.random.choice(["paid", "paid", "paid", "cancelled"])
        self.put(f"order:{number}", status=status, created_at=created_at.astimezone(zone))

    def put_line(self, number):
        pick = self.random.randrange
        fields = {"order_id": str(pick(40)), "sku": f"P{pick(10)}", "quantity": pick(1, 9)}
        self.put(f"order_line:{number}", **fields, price=Decimal(pick(1, 10_000)).scaleb(-2))

    def sales(self):
        groups = {}
        for line in (record for key, record in self.records.items() if key.startswith("order_line:")):
            order, product = self.records.get(f"order:{line['order_id']}"), self.records.get(f"product:{line['sku']}")
            if order and product and order["status"] != "cancelled":
                hour = f"{order['created_at'].astimezone(UTC):%Y-%m-%dT%H}"
                groups.setdefault((hour, product["category"]), []).append(line)
        return {
            group: (
                len({line["order_id"] for line in lines}),
                sum(line["quantity"] for line in lines),
                sum(line["quantity"] * line["price"] for line in lines),
            )
            for group, lines in groups.items()
        }


def sales_in(node, entity):
    return {
        key.removeprefix(f"{entity}:"): (record["orders"], record["units"], record["revenue"])
        for key, _, record in node.items(f"{entity}:")
    }


def await_agreement(shop, flink):
    def read():
        return sales_in(shop.node, "hourly_sales"), sales_in(shop.node, "derived_sales")

    def agree():
        assert flink.poll() is None, "Flink has stopped"
        returned, derived = read()
        return returned == derived and sorted(derived.values()) == expected

    expected = sorted(shop.sales().values())
    assert expected
    until(agree, 300, every=0.25, what=lambda: (*read(), expected))


def test_flinks_result_equals_the_derived_entity(hub, tmp_path):
    with Tansu() as kafka:  # its own, since the example names its topics
        for topic in (*INPUTS, "hourly-sales"):
            kafka.topic(topic, partitions=2)
        file = (EXAMPLES / "flink_sales" / "hub.toml").read_text()
        running = hub(file, environment={"KAFKA_SERVERS": kafka.address})
        shop = Shop(running.node)
        kinds = [
            ("product:P", shop.put_product, 10),
            ("order:", shop.put_order, 40),
            ("order_line:", shop.put_line, 150),
        ]
        for _, put, count in kinds:
            for number in range(count):
                put(number)
        shop.put("product:rare", category="books")
        shop.put("order:late", status="paid", created_at=MORNING + timedelta(days=1))
        shop.put("order_line:rare", order_id="late", sku="rare", quantity=1, price=Decimal("100.00"))
        jars = installed("flink").glob("jars/*.jar")
        with started("flink", "flink_sales.py", tmp_path, kafka.address, *jars) as flink:
            await_agreement(shop, flink)

            for topic in INPUTS:  # as after a failover, the last changes are delivered again
                for message in kafka.read(topic, 10)[-10:]:
                    kafka.produce(topic, {"key": message.key(), "value": message.value()})
            for prefix, put, count in kinds:
                for number in shop.random.sample(range(count + 5), count // 2):
                    put(number)
                for number in shop.random.sample(range(count), count // 10):
                    shop.delete(f"{prefix}{number}")
            await_agreement(shop, flink)

            groups = len(shop.sales())
            shop.delete("order_line:rare")
            await_agreement(shop, flink)
            assert len(sales_in(shop.node, "hourly_sales")) == groups - 1
        running.stop()
    assert not list(shop.node.keys("~hub/dead/"))
