"""Finds the hub's webhook subscriptions and what else it has left in a shop, and deletes the former."""

from __future__ import annotations

from itertools import chain

from crdtsync.hub.connector import Unavailable
from crdtsync.hub.connectors.shopify import queries
from crdtsync.hub.connectors.shopify.api import Api
from crdtsync.hub.connectors.shopify.mutations import Mutation
from crdtsync.hub.connectors.webhook_objects import webhook_objects
from crdtsync.hub.kit.hub_objects import HubObject

UNSUBSCRIBE = Mutation("webhookSubscriptionDelete", {"id": "ID!"})
KEY_DEFINITION = HubObject(
    "metafield definition",
    "Parent SKU",
    stays="Shopify deletes it only with its values, by which a later hub would recognise the products. If you do not "
    "need those, delete it in the shop's settings.",
)
UNLISTED_WEBHOOKS = HubObject(
    "webhooks",
    "that the app's configuration or the shop's admin may have",
    serves_reading=True,
    stays="The API does not list those. Delete them where you have added them.",
)


def subscriptions(api: Api, system: str) -> list[HubObject]:
    nodes = chain(*api.pages(queries.SUBSCRIPTIONS, "webhookSubscriptions"))
    return webhook_objects(system, ((node["id"], node["topic"], node["uri"]) for node in nodes))


def unsubscribe(api: Api, found: HubObject) -> None:
    try:
        UNSUBSCRIBE.call(api, id=found.former)
    except ValueError as error:
        raise Unavailable(str(error)) from None
