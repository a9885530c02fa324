"""What `crdtsync hub check` tests in a shop."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain

from crdtsync.hub.connector import Problem
from crdtsync.hub.connectors.shop_catalogue import PARENTS
from crdtsync.hub.connectors.shopify import queries
from crdtsync.hub.connectors.shopify.api import Withheld
from crdtsync.hub.connectors.shopify.catalogue import checks as catalogue_checks
from crdtsync.hub.connectors.shopify.installation import ROUTING_SCOPES
from crdtsync.hub.connectors.shopify.reader import Reader
from crdtsync.hub.connectors.shopify.usage import writes_stock, written_paths
from crdtsync.hub.connectors.webhook_objects import leads_to
from crdtsync.hub.spec import Flow

TOPICS = {
    "products": ["products/create", "products/update", "products/delete"],
    PARENTS: ["products/create", "products/update", "products/delete"],
    "orders": ["orders/create", "orders/updated"],
    "customers": ["customers/create", "customers/update", "customers/delete"],
}
ORDER_SCOPES = {
    # The first is for the journal, and the last shows which units one fulfillment can take.
    "shipments": {"write_orders", "write_merchant_managed_fulfillment_orders", "read_locations"},
    "cancellations": {"write_orders"},
    "order_notes": {"write_orders"},
}


def problems(reader: Reader, system: str, flows: Sequence[Flow]) -> Iterator[Problem]:
    api, granted = reader.api, reader.installation.scopes
    settings = api.settings
    if api.version != settings.api_version:
        message = f"Shopify does not serve API version {settings.api_version}, and answers with {api.version}."
        yield Problem(f"{message} Set `api_version` to that.", key="api_version", warning=True)
    for flow in flows:
        if missing := sorted(_scopes(flow, reader) - granted):
            yield Problem(f"The app lacks access scopes. Add {', '.join(missing)}, and install it again.", flow)
        if flow.resource == "orders" and flow.backfill and "read_all_orders" not in granted:
            message = "Without the scope read_all_orders, only the orders of the last 60 days are read."
            yield Problem(message, flow, "backfill", warning=True)
        yield from catalogue_checks.problems(reader, flow)
        if flow.movements:
            yield from _blind_spots(reader, flow)
        if flow.resource == "shipments" and flow.options.notify_customer is None:
            message = "Buyers will get no email with their tracking number. Set notify_customer = true to send it,"
            yield Problem(f"{message} or false if they hear of it otherwise.", flow, "notify_customer", warning=True)
    yield from _protected_data(reader, flows)
    if reader.installation.locations:
        yield from _locations(reader, flows)
    if settings.signing_secrets:
        yield from _subscriptions(reader, system)


def _scopes(flow: Flow, reader: Reader) -> set[str]:
    if flow.resource in ORDER_SCOPES:
        return ORDER_SCOPES[flow.resource]
    usage, resource = reader.usage, "products" if flow.resource == PARENTS else flow.resource
    scopes = {f"{'write' if flow.outbound else 'read'}_{resource}"} | catalogue_checks.scopes(flow)
    if flow.resource == "orders" and not flow.movements:
        scopes.add("read_customers")
    if flow.resource == "products" and (reader.api.settings.location or usage.levels or usage.all_levels):
        scopes.add("read_inventory")
    return scopes | ({"write_inventory", "read_locations"} if writes_stock(flow) else set())


def _blind_spots(reader: Reader, flow: Flow) -> Iterator[Problem]:
    """The scopes without which the flow runs, but books some movements wrongly."""
    if "read_returns" not in reader.installation.scopes:
        message = "Without the scope read_returns, goods that a return puts back into stock are not booked. Add it."
        yield Problem(message, flow, warning=True)
    if reader.orders.may_need_routing and not reader.installation.locations:
        message = "Without the scope read_locations, the sales of all the shop's locations are taken from one. Add it."
        yield Problem(message, flow, warning=True)
    elif reader.orders.needs_routing and not reader.installation.shows_routing:
        message = f"The shop has several locations. Without the scope {ROUTING_SCOPES[0]}, the sales of all of them"
        yield Problem(f"{message} are taken from one. Add it.", flow, warning=True)
    elif reader.orders.needs_routing and ROUTING_SCOPES[1] not in reader.installation.scopes:
        services, usage = reader.installation.services, reader.usage
        if followed := services if usage.all_levels else services & {str(reader.api.settings.location), *usage.levels}:
            message = f"A fulfillment service runs the location {min(followed)}. Without the scope {ROUTING_SCOPES[1]},"
            yield Problem(f"{message} its sales are not booked. Add it.", flow, warning=True)


def _protected_data(reader: Reader, flows: Sequence[Flow]) -> Iterator[Problem]:
    """Only a read shows whether the app may see orders and customers.  A shop that has none shows nothing."""
    granted = reader.installation.scopes
    for resource in ("orders", "customers"):
        using = [flow for flow in flows if flow.resource == resource]
        if using and all(_scopes(flow, reader) <= granted for flow in using):
            try:
                next(reader.scan(resource, "0"))
            except Withheld as error:
                yield Problem(str(error), using[0])


def _locations(reader: Reader, flows: Sequence[Flow]) -> Iterator[Problem]:
    found, location = reader.installation.locations, reader.api.settings.location
    choices = ", ".join(f"{id} ({name})" if name else id for id, name in found.items())
    needed = any(path == ("stock",) for flow in flows for _, path in written_paths(flow))
    if location and location not in found:
        yield Problem(f"The shop has no active location {location}. Use one of {choices}.", key="location")
    elif needed and not location and len(found) != 1:
        yield Problem(f"Stock is written to one location. Set `location` to one of {choices}.", key="location")
    for id in reader.usage.levels:
        if id not in found:
            yield Problem(f"The shop has no active location {id}, which a flow maps in `levels`. Use one of {choices}.")


def _subscriptions(reader: Reader, system: str) -> Iterator[Problem]:
    api, usage = reader.api, reader.usage
    wanted = list(dict.fromkeys(topic for resource in sorted(usage.inbound) for topic in TOPICS[resource]))
    if "products" in usage.inbound and (api.settings.location or usage.levels or usage.all_levels):
        wanted.append("inventory_levels/update")
    nodes = chain(*api.pages(queries.SUBSCRIPTIONS, "webhookSubscriptions")) if wanted else ()
    present = {node["topic"] for node in nodes if leads_to(node["uri"], system)}
    if missing := [topic for topic in wanted if topic.upper().replace("/", "_") not in present]:
        yield Problem(
            f"No webhook subscription sends {', '.join(missing)} to /hooks/{system}. Subscribe to them, unless the "
            "app's configuration or Shopify's admin does: the API does not list those.",
            warning=True,
        )
