"""Partitions that read and write Kafka, and fill a Redis cache."""

import json

import pytest

from crdtsync.hub.operations import status, verify
from tests.hub.helpers import flow
from tests.hub.partitions.test_one_node import KEYS
from tests.hub.servers.kafka import kafka  # noqa: F401
from tests.hub.servers.redis import redis_server  # noqa: F401
from tests.system.integration.waiting import until

# ruff: noqa: F811

pytestmark = pytest.mark.long

ITEM = "[entities.item]\npartitions = 3\n"
SECONDS = 60


def message(key, name):
    return {"key": key, "value": name and json.dumps({"id": key, "name": name})}


def test_from_a_topic_with_tombstones_to_a_topic_and_a_cache(kafka, redis_server, hub):
    source, target, cache = kafka.topic(partitions=2), kafka.topic(), redis_server.client
    cache.flushall()
    text = ITEM + f'[systems.a]\ntype = "kafka"\nbootstrap_servers = "{kafka.address}"\n'
    text += f'[systems.cache]\ntype = "redis"\nurl = "{redis_server.url}"\n'
    text += flow("a", "in", f'resource = "{source}"') + flow("a", "out", f'resource = "{target}"')
    store = hub(text + flow("cache", "out", 'mode = "write-through"\nresource = "item:{key}"')).pipeline.state
    kafka.produce(source, *(message(key, "first") for key in KEYS), {"key": "x", "value": "no JSON"})
    until(lambda: cache.dbsize() == len(KEYS), SECONDS)
    kafka.read(target, len(KEYS))
    kafka.produce(source, *(message(key, None) for key in KEYS[:10]))
    until(lambda: cache.dbsize() == len(KEYS) - 10, SECONDS)
    assert sorted(each.key().decode() for each in kafka.read(target, len(KEYS) + 10)) == sorted(KEYS + KEYS[:10])
    cache.flushall()
    until(lambda: verify.verify(store, "cache") and cache.dbsize() == len(KEYS) - 10, SECONDS)
    assert status.status(store)["dead_letters"] == 1
