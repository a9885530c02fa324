"""A write's trace context survives each broker."""

import dataclasses

import pytest

from tests.hub.connectors.messaging import change, connect, flow, hub_file, read, write  # noqa: F401
from tests.hub.servers.kafka import kafka  # noqa: F401
from tests.hub.servers.rabbitmq import rabbitmq  # noqa: F401
from tests.hub.servers.sqs import sqs  # noqa: F401

# ruff: noqa: F811

pytestmark = pytest.mark.long  # it starts each server once more

CONTEXT = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01", "tracestate": "shop=1,erp=a b"}


def assert_carried(connect, kind, settings, resource):
    deletion = dataclasses.replace(change("K", "c-1"), **CONTEXT)  # it has the most headers, and SQS allows ten
    assert write(connect(hub_file(kind, settings, flow("out", resource))), deletion) == ["ok"]
    (event,), _ = read(connect(hub_file(kind, settings, flow("in", resource))).stream(None), 1)
    assert {"traceparent": event.traceparent, "tracestate": event.tracestate} == CONTEXT


def test_kafka(kafka, connect):
    assert_carried(connect, "kafka", f'bootstrap_servers = "{kafka.address}"', kafka.topic())


def test_rabbitmq(rabbitmq, connect):
    assert_carried(connect, "rabbitmq", f'url = "{rabbitmq.url}"', rabbitmq.queue())


def test_sqs(sqs, connect):
    assert_carried(connect, "sqs", sqs.settings, sqs.queue())
