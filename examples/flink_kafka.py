"""Flink follows the Kafka topic that a hub writes, and prints the total price of the current records as it changes.

    pip install apache-flink
    python examples/flink_kafka.py 127.0.0.1:9092 products flink-sql-connector-kafka-*.jar

PyFlink has no Kafka connector of its own, so pass its jar.  docs/reference/connectors/kafka.md describes the messages.
"""

import argparse
import os
from pathlib import Path

from pyflink.common import Configuration, RowKind
from pyflink.table import DataTypes, EnvironmentSettings, Schema, TableDescriptor, TableEnvironment

ADDRESSES = (
    "rest.address", "rest.bind-address", "jobmanager.rpc.address", "jobmanager.bind-host", "taskmanager.host",
    "taskmanager.bind-host",
)  # fmt: skip


def local_flink(jars: list[Path]) -> TableEnvironment:
    """A cluster in this process that listens on loopback only."""
    os.environ["_python_worker_execution_mode"] = "process"  # noqa: SIM112 - else PyFlink listens on every interface
    settings = Configuration.from_dict({**dict.fromkeys(ADDRESSES, "127.0.0.1"), "parallelism.default": "1"})
    builder = EnvironmentSettings.new_instance().in_streaming_mode().with_configuration(settings)
    flink = TableEnvironment.create(builder.build())
    flink.get_config().set("pipeline.jars", ";".join(jar.resolve().as_uri() for jar in jars))
    return flink


def main() -> None:
    parser = argparse.ArgumentParser(description="Follow the total price in a hub's Kafka topic.")
    parser.add_argument("servers")
    parser.add_argument("topic")
    parser.add_argument("jars", nargs="+", type=Path)
    arguments = parser.parse_args()
    flink = local_flink(arguments.jars)
    schema = Schema.new_builder().column("record_key", "STRING NOT NULL").column("price", DataTypes.DECIMAL(18, 2))
    # The hub keys each message by its record and sends a tombstone for a deletion, which is what upsert-kafka expects.
    # A message replaces the record's earlier one, so a repeated delivery does not count twice.
    flink.create_temporary_table(
        "products",
        TableDescriptor.for_connector("upsert-kafka")
        .schema(schema.primary_key("record_key").build())
        .option("properties.bootstrap.servers", arguments.servers)
        .option("topic", arguments.topic)
        .option("key.format", "raw")
        .option("value.format", "json")
        .option("value.fields-include", "EXCEPT_KEY")
        .build(),
    )
    with flink.execute_sql("SELECT count(*), sum(price) FROM products").collect() as changes:
        for row in changes:
            if row.get_row_kind() in (RowKind.INSERT, RowKind.UPDATE_AFTER):
                print(f"{row[0]} records, total {row[1]}", flush=True)


if __name__ == "__main__":
    main()
