"""The Shopify stand-in: its agreement with the real schema, and the rules that a schema does not express."""

import signal
import subprocess
import sys
import threading
import tomllib
from importlib import import_module
from pkgutil import walk_packages

import graphql
import pytest
import urllib3

from crdtsync.hub.connectors import shopify
from crdtsync.hub.connectors.shopify import queries
from crdtsync.hub.connectors.shopify.customers import saving
from crdtsync.hub.connectors.shopify.documents import Lookup, Nested
from crdtsync.hub.connectors.shopify.metafields import Name
from crdtsync.hub.connectors.shopify.mutations import Mutation
from crdtsync.hub.connectors.shopify.orders.queries import OrderQueries, OrderShape
from crdtsync.hub.connectors.shopify.products.creation import product_set
from crdtsync.hub.connectors.shopify.products.stock import SET_STOCK
from crdtsync.hub.connectors.shopify.records import VariantShape
from crdtsync.testing.shopify import cost
from crdtsync.testing.shopify.schema import introspected, subset
from crdtsync.testing.webhooks import Response, StandIn
from tests.hub.connectors import shopify_support
from tests.hub.connectors.shopify_support import SCHEMA
from tests.hub.servers import sample

shop = shopify_support.shop


def ask(settings, query, **variables):
    url, headers = (
        f"{settings['url']}/admin/api/2026-10/graphql.json",
        {"X-Shopify-Access-Token": settings["access_token"]},
    )
    with urllib3.PoolManager() as pool:
        return pool.request("POST", url, json={"query": query, "variables": variables}, headers=headers).json()


def documents():
    """Every document that the connector can send, at its largest."""
    names = tuple(Name("custom", f"key{index}") for index in range(20))
    variants = queries.VariantQueries(VariantShape("1", tuple(map(str, range(20))), True, names, names))
    customers = queries.CustomerQueries(list(names))
    holders = [variants, queries.VariantQueries(VariantShape()), customers]
    holders += [OrderQueries(OrderShape(*[wanted] * 4, names * wanted)) for wanted in (True, False)]
    holders += [import_module(each.name) for each in walk_packages(shopify.__path__, f"{shopify.__name__}.")]
    values = [value for holder in holders for value in vars(holder).values()]
    values += [product_set(variants.by_id.fields)]
    values += [saving(name, customers.by_id.fields) for name in ("customerCreate", "customerUpdate")]
    found = {}
    for value in values:  # it grows
        if isinstance(value, Mutation):
            found[value.document(2)] = {}
        elif isinstance(value, Lookup):
            found[value.document] = {"ids": [""] * value.size}
            values += value.nested
        elif isinstance(value, Nested):
            found[value.more] = {}
            values.append(value.inner)
        elif isinstance(value, str) and value.startswith(("query(", "mutation(", "{ product", "{ current")):
            found[value] = {}
    return found


@pytest.mark.long
def test_no_query_of_the_connector_exceeds_the_cost_limit():
    for text, variables in documents().items():
        (operation,) = graphql.parse(text).definitions
        assert cost.requested(operation.selection_set, {}, variables) <= cost.QUERY_COST_MAX, text


@pytest.mark.long
@pytest.mark.parametrize("real", [True, False])
def test_every_query_of_the_connector_is_valid_and_uses_nothing_deprecated(real):
    schema = introspected(sample(SCHEMA)) if real else subset()
    rules = [*graphql.specified_rules, graphql.NoDeprecatedCustomRule]
    assert len(documents()) > 55
    assert [error for text in documents() for error in graphql.validate(schema, graphql.parse(text), rules)] == []


def test_the_subset_agrees_with_the_real_schema():
    def same_inputs(ours, theirs):
        assert {name: str(item.type) for name, item in ours.items()} == {name: str(theirs[name].type) for name in ours}
        assert not [name for name in ours if theirs[name].deprecation_reason]
        required = (graphql.is_required_input_field(item) and name for name, item in theirs.items())
        assert set(filter(None, required)) <= set(ours)

    real = introspected(sample(SCHEMA))
    same_inputs(subset().get_directive("idempotent").args, real.get_directive("idempotent").args)
    for name, ours in subset().type_map.items():
        theirs = real.type_map[name]
        assert type(ours) is type(theirs)
        if graphql.is_enum_type(ours):
            assert set(ours.values) <= set(theirs.values)
        elif graphql.is_input_object_type(ours):
            same_inputs(ours.fields, theirs.fields)
        elif not graphql.is_scalar_type(ours):
            assert {str(each) for each in ours.interfaces} <= {str(each) for each in theirs.interfaces}
            for key, field in ours.fields.items():
                assert str(field.type) == str(theirs.fields[key].type), f"{name}.{key}"
                same_inputs(field.args, theirs.fields[key].args)


def test_stock_needs_a_compare_and_an_idempotency_key(shop):
    shop.add_product("A", "Anvil", 1, 5)
    found = ask(shop.settings, "{ productVariants(first: 1) { nodes { inventoryItem { id } } } }")
    item = found["data"]["productVariants"]["nodes"][0]["inventoryItem"]["id"]

    def outcome(key, query=SET_STOCK, **row):
        row |= {"inventoryItemId": item, "locationId": "gid://shopify/Location/1001"}
        answer = ask(
            shop.settings, query, key=key, input={"name": "available", "reason": "correction", "quantities": [row]}
        )
        return str(answer.get("errors") or answer["data"]["inventorySetQuantities"]["userErrors"])

    plain = SET_STOCK.replace("@idempotent(key: $key)", "").replace(", $key: String!", "")
    assert "@idempotent" in outcome("a", plain, quantity=6, changeFromQuantity=5)
    assert "changeFromQuantity" in outcome("a", quantity=6)
    assert "CHANGE_FROM_QUANTITY_STALE" in outcome("a", quantity=6, changeFromQuantity=4)
    assert "PARAMETER_MISMATCH" in outcome("a", quantity=6, changeFromQuantity=5)
    assert outcome("b", quantity=6, changeFromQuantity=None) == "[]"
    shop.sell({"A": 8})
    assert outcome("b", quantity=6, changeFromQuantity=None) == "[]"
    assert shop.products()["A"]["stock"] == -2


def test_invalid_and_costly_queries_are_refused(shop):
    assert "colour" in ask(shop.settings, "{ products(first: 1) { nodes { colour } } }")["errors"][0]["message"]
    costly = "{ products(first: 250) { nodes { variants(first: 9) { nodes { id } } } } }"
    assert ask(shop.settings, costly)["errors"][0]["extensions"] == {"code": "MAX_COST_EXCEEDED"}


def test_a_webhook_is_retried_with_its_original_payload(shop):
    attempts, done = [], threading.Event()

    class Receiver(StandIn):
        def handle(self, request):
            attempts.append((request.headers, request.body))
            if len(attempts) == 2:
                done.set()
            return Response(200 if done.is_set() else 500)

    shop.webhooks.retry_seconds = 0.01
    with Receiver() as receiver:
        shop.webhook_url = receiver.url
        shop.add_product("A", "Anvil", 1, 1)
        assert done.wait(30)
    assert attempts[0] == attempts[1]


@pytest.mark.long
def test_it_runs_as_a_program():
    command = [sys.executable, "-m", "crdtsync.testing.shopify", "--port", "0", "--products", "3"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            settings = tomllib.loads("".join(process.stdout.readline() for _ in range(8)))["systems"]["shopify"]
            assert ask(settings, queries.VARIANT_COUNT)["data"] == {"productVariantsCount": {"count": 3}}
        finally:
            process.send_signal(signal.SIGTERM)
