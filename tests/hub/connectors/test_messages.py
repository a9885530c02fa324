"""The message format, CloudEvents and Standard Webhooks signatures."""

import json
from datetime import date
from decimal import Decimal

import pytest

from crdtsync.hub.connector import Write
from crdtsync.hub.connectors import messages, standard_webhooks
from crdtsync.hub.spec import Flow
from tests.hub.connectors.messaging import FORMATS, assert_arrived, exchange
from tests.hub.servers import sample

FLOW = Flow("broker", "product", "out", name="broker.product")


@pytest.mark.parametrize("format", FORMATS)
def test_what_is_encoded_is_decoded_and_headers_stay_text(format):
    writes = exchange()
    encoded = [messages.encode(FLOW, write, format) for write in writes]
    assert all(value.isascii() and value.isprintable() for _, headers in encoded for value in headers.values())
    assert_arrived([event for message in encoded for event in messages.decode("topic", *message)], writes)


def test_the_body_is_the_plain_record():
    data = {"item": {"price": Decimal("1.10")}, "launched": date(2024, 2, 29)}
    body, _ = messages.encode(FLOW, Write("7", {"item": {"id": "7"}}, data, data))
    assert json.loads(body) == {"item": {"id": "7", "price": "1.10"}, "launched": "2024-02-29"}


def test_the_broker_fills_in_what_the_message_lacks():
    first, second = messages.decode("queue", b'[{"id": 1}, {"id": 2}]', {}, id="m", time=5, version=6)
    assert (first.id, second.id, second.time, second.version) == ("m#0", "m#1", 5, 6)
    (event,) = messages.decode("queue", None, {"crdtsync-time": "2024-01-01T00:00:00Z"}, version=6, key={"id": "7"})
    assert (event.data, event.deleted, event.time, event.version) == ({"id": "7"}, True, 1_704_067_200, None)


@pytest.mark.parametrize(
    ("body", "headers", "reason"),
    [
        (b"\xff{", {}, "not JSON"),
        (b'"text"', {}, "not a JSON object"),
        (b"null", {}, "names no record"),
        (b"null", {"crdtsync-key": "{"}, "not JSON"),
        (b"null", {"crdtsync-key": "7"}, "not a JSON object"),
        (b"{}", {"crdtsync-version": "nan"}, "not a number"),
        (b"{}", {"crdtsync-version": "9" * 30}, "not a number"),
        (b"{}", {"crdtsync-time": "yesterday"}, "not a time"),
        (b'{"specversion": "1.0", "data": {}}', {}, "lacks the attribute `id`"),
        (b'{"specversion": "0.3", "id": "1", "source": "s", "type": "t"}', {}, "version 1.0"),
    ],
)
def test_an_unreadable_message_becomes_an_error(body, headers, reason):
    (event,) = messages.decode("queue", body, headers)
    assert reason in event.error
    assert event.data["body"]


def test_the_examples_of_the_cloudevents_specification():
    structured = sample("cloudevents/structured.jsonl").read_bytes().splitlines()
    binary = [json.loads(line) for line in sample("cloudevents/binary_mode.jsonl").read_text().splitlines()]
    cases = [(line, {}) for line in structured] + [(case["body"].encode(), case["headers"]) for case in binary]
    cases.append(
        (sample("cloudevents/batch.json").read_bytes(), {"content-type": "application/cloudevents-batch+json"})
    )
    events = [event for case in cases for event in messages.decode("topic", *case)]
    records = [{"appinfoA": "abc", "appinfoB": 123, "appinfoC": True}, {"xyz": 123}]
    assert len(events) == 13
    assert [event.data for event in events if not event.error] == [*records, *records, records[0]]


def test_the_published_signature():
    vector = json.loads(sample("standard-webhooks/sign_vector.json").read_text())
    secret, headers, body = vector["secret"], vector["headers"], vector["body"].encode()
    now = int(headers["webhook-timestamp"])
    assert standard_webhooks.sign(secret, headers["webhook-id"], body, now=now) == headers
    assert standard_webhooks.Verifier(secret).refusal(headers, body, now=now) == ""


def test_signatures_are_verified():
    verifier = standard_webhooks.Verifier(["whsec_b2xkIHNlY3JldA", "new secret"])
    headers = standard_webhooks.sign("new secret", "a.b\n", b"body", now=1000)
    several = {**headers, "webhook-signature": "v1a,AAAA v1,é " + headers["webhook-signature"]}
    assert verifier.refusal(several, b"body", now=1299) == ""
    assert verifier.refusal(standard_webhooks.sign("old secret", "a", b"body"), b"body") == ""
    assert "does not match" in verifier.refusal(headers, b"Body", now=1000)
    assert "does not match" in verifier.refusal({**headers, "webhook-id": "other"}, b"body", now=1000)
    assert "five minutes" in verifier.refusal(headers, b"body", now=1301)
    assert "five minutes" in verifier.refusal(headers, b"body", now=699)
    assert "whole seconds" in verifier.refusal({**headers, "webhook-timestamp": "9" * 400}, b"body")
    assert "Send the headers" in verifier.refusal({}, b"body")
    assert "does not match" in standard_webhooks.Verifier("").refusal(standard_webhooks.sign("", "a", b""), b"")


def test_a_secret_without_the_prefix_is_accepted_as_text_and_as_base64():
    verifier = standard_webhooks.Verifier("b2xkIHNlY3JldA==")
    for senders in ("b2xkIHNlY3JldA==", "whsec_b2xkIHNlY3JldA=="):
        assert verifier.refusal(standard_webhooks.sign(senders, "a", b"body"), b"body") == ""
    assert "does not match" in verifier.refusal(standard_webhooks.sign("", "a", b"body"), b"body")
