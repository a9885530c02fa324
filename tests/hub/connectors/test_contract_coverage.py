"""Every built-in connector runs every contract, or has the reason here why it cannot."""

import importlib

import pytest

from crdtsync.hub.connectors import BUILT_IN
from crdtsync.testing.connectors import SinkContract, SourceContract, TwoWayContract

MODULES = {
    "shopify": "shopify_hub",
    "woocommerce": "woocommerce_hub",
    "elasticsearch": "opensearch",
    "mariadb": "mysql",
}
OWN_MESSAGES = "The hub would consume its own messages, so it refuses to read and write one resource."
ONLY_WRITTEN = dict.fromkeys([SourceContract, TwoWayContract], "An index is only written.")
NOT_APPLICABLE = {
    "debezium": dict.fromkeys([SinkContract, TwoWayContract], "Debezium is only read."),
    "opensearch": ONLY_WRITTEN,
    "elasticsearch": ONLY_WRITTEN,
    "neo4j": dict.fromkeys([SourceContract, TwoWayContract], "A graph is only written."),
    "delta": dict.fromkeys([SourceContract, TwoWayContract], "A lake is only written."),
    "kafka": {TwoWayContract: OWN_MESSAGES},
    "rabbitmq": {TwoWayContract: OWN_MESSAGES},
    "sqs": {TwoWayContract: OWN_MESSAGES},
    "redis": {TwoWayContract: OWN_MESSAGES},
    "files": {TwoWayContract: "A flow either reads files or writes Parquet."},
}


@pytest.mark.parametrize("name", BUILT_IN)
def test_a_connector_runs_the_contracts_that_apply(name):
    module = importlib.import_module(f"tests.hub.connectors.test_{MODULES.get(name, name)}")
    classes = [value for key, value in vars(module).items() if key.startswith("Test")]
    for contract in SourceContract, SinkContract, TwoWayContract:
        runs = any(issubclass(each, contract) for each in classes)
        assert runs != (contract in NOT_APPLICABLE.get(name, {})), contract.__name__
