"""The built-in connectors, and the lookup of a connector by a system's `type`."""

from __future__ import annotations

import importlib

from crdtsync.hub.connector import Connector
from crdtsync.support.extras import install_advice

# type -> (class, extra that has its client library).  They work from a source tree, which has no entry points.
BUILT_IN = {
    "postgres": ("crdtsync.hub.connectors.postgres:Postgres", "postgres"),
    "mysql": ("crdtsync.hub.connectors.mysql:MySQL", "mysql"),
    "mariadb": ("crdtsync.hub.connectors.mysql:MySQL", "mysql"),
    "sqlite": ("crdtsync.hub.connectors.sqlite:SQLite", "hub"),
    "shopify": ("crdtsync.hub.connectors.shopify:Shopify", "shopify"),
    "woocommerce": ("crdtsync.hub.connectors.woocommerce:WooCommerce", "woocommerce"),
    "debezium": ("crdtsync.hub.connectors.debezium:Debezium", "debezium"),
    "http": ("crdtsync.hub.connectors.http:Http", "http"),
    "kafka": ("crdtsync.hub.connectors.kafka:Kafka", "kafka"),
    "rabbitmq": ("crdtsync.hub.connectors.rabbitmq:RabbitMQ", "rabbitmq"),
    "sqs": ("crdtsync.hub.connectors.sqs:SQS", "sqs"),
    "redis": ("crdtsync.hub.connectors.redis:Redis", "redis"),
    "opensearch": ("crdtsync.hub.connectors.opensearch:OpenSearch", "opensearch"),
    "elasticsearch": ("crdtsync.hub.connectors.opensearch:OpenSearch", "opensearch"),
    "neo4j": ("crdtsync.hub.connectors.neo4j:Neo4j", "neo4j"),
    "files": ("crdtsync.hub.connectors.files:Files", "files"),
    "delta": ("crdtsync.hub.connectors.delta:Delta", "delta"),
}
ENTRY_POINTS = "crdtsync.connectors"


def connector_class(type_name: str) -> type[Connector]:
    """The connector for a `type`: a built-in one, an entry point's name, or "module:Class".

    Raises LookupError with a message for the user.
    """
    target, extra = BUILT_IN.get(type_name, (type_name, ""))
    if ":" not in target:
        from importlib import metadata  # it is slow to load

        installed = {point.name: point.value for point in metadata.entry_points(group=ENTRY_POINTS)}
        if target not in installed:
            raise LookupError(f"Unknown type {type_name!r}. Use one of {', '.join(sorted({*BUILT_IN, *installed}))}.")
        target = installed[target]
    module, _, name = target.partition(":")
    try:
        found = getattr(importlib.import_module(module), name)
    except (ImportError, AttributeError) as error:
        advice = f" {install_advice(extra)}" if extra else ""
        raise LookupError(f"The connector {type_name} cannot be loaded: {error}.{advice}") from error
    if not (isinstance(found, type) and issubclass(found, Connector)):
        raise LookupError(f"{target} is not a subclass of crdtsync.hub.Connector.")
    return found
