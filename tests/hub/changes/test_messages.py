"""The messages of changes, and how they arrive at real systems."""

import dataclasses
import json
import random
import subprocess
import sys
import time
from contextlib import closing
from datetime import datetime
from itertools import pairwise

import pytest
import redis

from crdtsync.hub import Flow, Request, Transition, Write, parse
from crdtsync.hub.config.checks import new_connector
from crdtsync.hub.connectors import messages
from crdtsync.hub.connectors.debezium.decoder import Decoder, Message
from crdtsync.hub.operations import letters
from crdtsync.hub.store import state
from tests.hub.connectors.messaging import flow, hub_file
from tests.hub.connectors.test_http import BEARER, INBOUND, api  # noqa: F401
from tests.hub.helpers import ready, rows, until
from tests.hub.servers import sample
from tests.hub.servers.kafka import kafka  # noqa: F401
from tests.hub.servers.postgres import execute
from tests.hub.servers.redis import redis_server  # noqa: F401
from tests.system.integration import waiting

# ruff: noqa: F811

FLOW = Flow("outside", "order", "out", name="orders")
NEW, PAID = {"status": "new"}, {"status": "paid"}


def write_of(number, kind, before, after, erase=False):
    return Write(
        "7", {"id": "7"}, after or {}, after or {}, after is None, erase, id=f"change-{number}", time=1_700_000_000.25,
        version=1_700_000_001_000_000 + number, transition=Transition(kind, before, "erp", "556"),
    )  # fmt: skip


CREATION, UPDATE, SNAPSHOT, DELETION, ERASURE = WRITES = [
    write_of(0, "create", None, NEW),
    write_of(1, "update", NEW, PAID),
    write_of(2, "snapshot", None, PAID),
    write_of(3, "delete", PAID, None),
    write_of(4, "delete", None, None, erase=True),
]
UPDATE_BODY = {
    "op": "update", "key": {"id": "7"}, "old": {"id": "7", **NEW}, "new": {"id": "7", **PAID}, "system": "erp",
    "transaction": "556",
}  # fmt: skip


def assert_read_back(events):
    found = [(each.data, each.deleted, each.erase, each.version, each.transaction, each.error) for each in events]
    assert found == [(one.key_data | one.data, one.deleted, one.erase, one.version, "556", "") for one in WRITES]


def test_the_body_of_a_change_has_both_records():
    body, headers = messages.encode(FLOW, UPDATE)
    assert json.loads(body) == UPDATE_BODY and headers["crdtsync-change"] == "update"
    events = [json.loads(messages.encode(FLOW, write, "cloudevents")[0]) for write in WRITES]
    actions = ["created", "updated", "snapshot", "deleted", "erased"]
    assert [event["type"] for event in events] == [f"crdtsync.order.{action}" for action in actions]
    assert events[1]["data"] == UPDATE_BODY


def test_the_message_of_a_state_is_as_it_was_released():
    body, headers = messages.encode(FLOW, dataclasses.replace(UPDATE, transition=None), "cloudevents")
    assert headers == {"crdtsync-id": "change-1", "content-type": "application/cloudevents+json"}
    assert body == (
        b'{"specversion":"1.0","id":"change-1","source":"/crdtsync/orders","type":"crdtsync.order.updated",'
        b'"subject":"7","time":"2023-11-14T22:13:20.250000Z","crdtsyncversion":"1700000001000001",'
        b'"datacontenttype":"application/json","data":{"id":"7","status":"paid"}}'
    )


@pytest.mark.parametrize("format", ["json", "cloudevents"])
def test_another_hub_consumes_the_changes_from_a_broker(format):
    assert_read_back([messages.decode("", *messages.encode(FLOW, write, format))[0] for write in WRITES])


@pytest.mark.parametrize("body", [b"null", b"{}", b'{"new": 1}', b'"text"'])
def test_a_message_that_is_only_marked_as_a_change_is_unreadable(body):
    (event,) = messages.decode("", body, {"crdtsync-change": "update"})
    assert "neither `new` nor `key`" in event.error


def posted(api, format):
    text = hub_file("http", api.settings, flow("out", more=f'deliver = "changes"\nformat = "{format}"'))
    with closing(new_connector(parse(text), "outside")) as sender:
        assert {sender.write(sender.flows[0], [write])[0].status for write in WRITES} == {"ok"}
    return api.requests


@pytest.mark.parametrize("format", ["json", "cloudevents", "cloudevents-binary"])
def test_another_hub_receives_the_changes_as_webhooks(api, format):
    receiver = new_connector(parse(hub_file("http", INBOUND, flow("in"))), "outside")
    requests = [Request("POST", "", each.headers | BEARER, each.body) for each in posted(api, format)]
    assert_read_back([event for request in requests for event in receiver.receive(request).events])
    assert [request.headers["webhook-id"] for request in requests] == [write.id for write in WRITES]


def test_the_decoder_reads_debeziums_envelope(api):
    settings = (
        parse(hub_file("debezium", 'bootstrap_servers = "127.0.0.1:9092"\ntopics = ["t"]')).systems["outside"].settings
    )
    decoder = Decoder(settings, [])
    events = [event for each in posted(api, "debezium") for event in decoder.decode(Message(json.loads(each.body)))]
    assert [(each.resource, each.type, each.time, each.error) for each in events] == [
        ("product", kind, 1_700_000_000.25, "") for kind in ("create", "update", "snapshot", "delete", "delete")
    ]
    assert [each.data.get("status") for each in events] == ["new", "paid", "paid", "paid", None]
    assert all(one.version < other.version and one.id != other.id for one, other in pairwise(events))


@pytest.mark.parametrize(("write", "recording"), [(UPDATE, "pg_update.json"), (DELETION, "pg_delete.json")])
def test_the_envelope_has_the_shape_of_debeziums_own(write, recording):
    theirs = json.loads(sample(f"debezium/{recording}").read_text())
    ours = json.loads(messages.encode(FLOW, write, "debezium")[0])
    assert {name: type(ours[name]) for name in theirs} == {name: type(value) for name, value in theirs.items()}
    assert ours["op"] == theirs["op"]
    assert theirs["source"].keys() - ours["source"].keys() == {"schema", "lsn", "xmin"}  # which only PostgreSQL has


def test_the_envelope_has_times_in_utc():
    times = {"zoned": datetime.fromisoformat("2026-03-01T10:00+02:00"), "local": datetime(2026, 3, 1, 10)}
    after = json.loads(messages.encode(FLOW, dataclasses.replace(UPDATE, data=times), "debezium")[0])["after"]
    assert (after["zoned"], after["local"]) == ("2026-03-01T08:00:00Z", "2026-03-01T10:00:00")


@pytest.mark.parametrize(
    ("format", "key", "tombstones"), [("json", b"7", [ERASURE]), ("debezium", b'{"id":"7"}', [DELETION, ERASURE])]
)
def test_kafka_gets_a_tombstone_after_an_erasure_and_after_debeziums_deletion(kafka, format, key, tombstones):
    topic = kafka.topic()
    changes = flow("out", topic, f'deliver = "changes"\nformat = "{format}"')
    text = hub_file("kafka", f'bootstrap_servers = "{kafka.address}"', changes)
    with closing(new_connector(parse(text), "outside")) as producer:
        assert {producer.write(producer.flows[0], [write])[0].status for write in WRITES} == {"ok"}
    expected = [(key, is_tombstone) for write in WRITES for is_tombstone in [False, True][: 1 + (write in tombstones)]]
    assert [(each.key(), each.value() is None) for each in kafka.read(topic, len(expected))] == expected


# -- from PostgreSQL

LIFE = ["new", "paid", "packed", "shipped"]
ORDERS = "CREATE TABLE orders (id int PRIMARY KEY, status text, total int)"
HISTORY = """CREATE TABLE history (id int, status text CHECK (status != 'lost'), total int, valid_from timestamptz,
    valid_to timestamptz, current boolean, version bigint, PRIMARY KEY (id, valid_from))"""


def orders_file(dsn, url):
    changes = 'entity = "order"\ndirection = "out"\ndeliver = "changes"'
    return f"""
[entities.order]
[systems]
erp = {{ type = "postgres", dsn = "{dsn}" }}
bus = {{ type = "redis", url = "{url}" }}
[[flows]]
system = "erp"\nentity = "order"\ndirection = "in"\nresource = "orders"
[[flows]]
system = "erp"\n{changes}\nmode = "history"\nresource = "history"
[[flows]]
system = "bus"\n{changes}\nmode = "stream"\nresource = "orders"
"""


@pytest.fixture
def orders(postgres_dsn, redis_server):
    """(the hub file, a function that returns the id and body of each entry of the stream)."""
    execute(postgres_dsn, f"{ORDERS}; {HISTORY}")
    with redis.Redis.from_url(redis_server.url) as client:
        client.delete("orders")

        def entries():
            return [(fields[b"crdtsync-id"], json.loads(fields[b"body"])) for _, fields in client.xrange("orders")]

        yield orders_file(postgres_dsn, redis_server.url), entries


def periods(dsn):
    return execute(dsn, "SELECT id, status, current FROM history ORDER BY id, valid_from")


@pytest.mark.long
def test_one_transaction_becomes_an_entry_and_a_period_for_each_of_its_changes(hub, postgres_dsn, orders):
    text, entries = orders
    running = ready(hub(text))
    updates = [f"UPDATE orders SET status = '{status}'" for status in LIFE[1:]]
    execute(postgres_dsn, "; ".join(["INSERT INTO orders VALUES (1, 'new', 5)", *updates, "UPDATE orders SET id = 2"]))
    until(lambda: periods(postgres_dsn) == [*((1, status, False) for status in LIFE), (2, "shipped", True)])
    until(lambda: len(entries()) == 6)
    states = [{"id": "1", "status": status, "total": 5} for status in LIFE]
    expected = [*pairwise([None, *states, None]), (None, states[-1] | {"id": "2"})]
    assert [(body["old"], body["new"]) for _, body in entries()] == expected

    execute(postgres_dsn, "UPDATE orders SET status = 'lost'; UPDATE orders SET status = 'found'")
    until(lambda: periods(postgres_dsn)[-1] == (2, "found", True))
    execute(postgres_dsn, "ALTER TABLE history DROP CONSTRAINT history_status_check")
    (outcome,) = letters.replay(running.pipeline.state, [each["id"] for each in rows(running, state.DEAD_LETTERS)])
    assert outcome["status"] == "failed" and "later period" in outcome["reason"]


@pytest.mark.long
def test_kills_lose_no_change_and_keep_the_order(postgres_dsn, orders, tmp_path):
    text, entries = orders
    (tmp_path / "hub.toml").write_text(text)
    command = [sys.executable, "-m", "crdtsync", "start", "data", "--hub", "hub.toml", "--listen", "127.0.0.1:0"]
    command += ["--admin", "127.0.0.1:0", "--serve", "", "--metrics", ""]
    execute(postgres_dsn, "INSERT INTO orders SELECT n, 'new', 0 FROM generate_series(1, 5) n")
    chance, total = random.Random(0), 0
    for is_last in [False] * 6 + [True]:
        with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                before = len(entries())
                if before:  # the first run only copies the table
                    execute(postgres_dsn, "UPDATE orders SET total = total + 1;" * 60)
                    total += 60
                waiting.until(lambda before=before: len(entries()) > before, 120)
                time.sleep(chance.random() / 10)
                if is_last:
                    count = 5 * (total + 1)
                    waiting.until(lambda count=count: len(dict(entries())) == len(periods(postgres_dsn)) == count, 120)
            finally:
                process.kill()
    assert len({(id, json.dumps(body)) for id, body in entries()}) == len(dict(entries()))
    for key in "12345":
        totals = [body["new"]["total"] for _, body in entries() if body["key"] == {"id": key}]
        assert totals == sorted(totals) and set(totals) == set(range(total + 1))
