"""Runs the Debezium engine on a local PostgreSQL database, and appends each event's value to a file.

Usage, with the Python that has pydbzengine: debezium_engine.py PORT DATABASE OUTPUT [REGISTRY]

With the URL of a schema registry, Confluent's Avro converter encodes the events, and a line is a JSON array of the
topic, the key and the value, the last two in hex.
"""

import json
import sys
from functools import cache

import jpype
from pydbzengine import BasePythonChangeHandler, DebeziumEngine

port, database, output, *registry = sys.argv[1:]


@cache
def avro_converter(is_key):
    converter = jpype.JClass("io.confluent.connect.avro.AvroConverter")()
    converter.configure(jpype.JClass("java.util.HashMap")({"schema.registry.url": registry[0]}), is_key)
    return converter


def avro_line(record):
    key = avro_converter(True).fromConnectData(record.topic(), record.keySchema(), record.key())
    value = avro_converter(False).fromConnectData(record.topic(), record.valueSchema(), record.value())
    return json.dumps([str(record.topic()), *(None if part is None else bytes(part).hex() for part in (key, value))])


class Appender(BasePythonChangeHandler):
    def handleJsonBatch(self, records):
        lines = [avro_line(record.value()) if registry else record.value() for record in records]
        with open(output, "a") as file:
            file.writelines(f"{line}\n" for line in lines if line is not None)


properties = {
    "name": "test",
    "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
    "plugin.name": "pgoutput",
    "database.hostname": "127.0.0.1",
    "database.port": port,
    "database.user": "postgres",
    "database.password": "unused",
    "database.dbname": database,
    "topic.prefix": "erp",
    "offset.storage": "org.apache.kafka.connect.storage.MemoryOffsetBackingStore",
    "poll.interval.ms": 50,
    "heartbeat.interval.ms": 1000,
    "provide.transaction.metadata": "true",
}
options = ["-Xmx512m", "-XX:TieredStopAtLevel=1"]
DebeziumEngine(properties, Appender(), "connect" if registry else "json", jvm_opts=options).run()
