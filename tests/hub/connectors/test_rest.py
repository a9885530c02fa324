"""REST resources that a hub file describes: the connector alone, and then through a hub."""

import base64
import itertools
import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pytest

from crdtsync.errors import ConfigError
from crdtsync.hub import config
from crdtsync.hub.config.routes import options_that_count
from crdtsync.hub.connector import Request, Unavailable, Write
from crdtsync.hub.connectors.http.rest import pairs, preconditions
from crdtsync.hub.kit.terms import Term
from crdtsync.hub.operations.check import check
from crdtsync.testing.connectors import TwoWayContract
from tests.hub.connectors.messaging import RETRY_SOON, connect  # noqa: F401
from tests.hub.connectors.rest_api import LOST, rest  # noqa: F401

# ruff: noqa: F811

ROOT = Path(__file__).parents[3]
BY_SKU, LOCAL = 'key = "sku"\n', 'ids = "local"\n'
_ids = itertools.count()


def file(rest, options=BY_SKU, entity="", direction="both", system="", path="items"):
    return (
        f'[entities.item]\n{entity}\n[systems.outside]\ntype = "http"\nurl = "{rest.url}"\n{system}\n'
        f'[[flows]]\nsystem = "outside"\nentity = "item"\ndirection = "{direction}"\nformat = "rest"\n'
        f"path = '{path}'\n{options}\n"
    )


def creation(key, field="sku", **data):
    return Write(key, {field: key}, data, data, id=f"write-{next(_ids)}")


def update(record, known=None, **changed):
    known = {name: record[name] for name in changed} if known is None else known
    return Write(record["sku"], {"sku": record["sku"]}, changed, changed, ref=str(record["id"]), known=known)


def deletion(record):
    return Write(record["sku"], {"sku": record["sku"]}, {}, {}, deleted=True, ref=str(record["id"]))


def send(connector, write, flow=0):
    (result,) = connector.write(connector.flows[flow], [write])
    return result


def scan(connector, flow=0):
    return [event for page in connector.scan(connector.flows[flow], None) for event in page.events]


@pytest.fixture
def restart(connect):
    """Makes a new instance of a connector, as after a kill, with the notes of the old one."""

    def make(old, text):
        new = connect(text)
        new.stored_notes = old.stored_notes
        return new

    return make


# -- calls


@pytest.mark.parametrize("path", ["items", "items/"])
def test_a_conventional_resource_needs_only_its_path(rest, connect, path):
    connector = connect(file(rest, path=path))
    created = send(connector, creation("A", title="Lamp", price=Decimal("1.50"))).event
    assert (created.ref, created.data["price"]) == ("1", "1.50")
    assert send(connector, update(created.data, title="Desk")).event.data["title"] == "Desk"
    assert [send(connector, deletion(created.data)).status for _ in range(2)] == ["ok", "ok"]
    writes = [(each.method, each.path) for each in rest.requests if each.method != "GET"]
    one = "/api/items/1" + "/" * path.endswith("/")
    assert writes == [("POST", f"/api/{path}"), ("PATCH", one), ("DELETE", one)]
    assert (rest.sent("PATCH"), rest.items) == ([{"title": "Desk"}], {})


def test_another_spelling_of_a_number_or_a_time_is_not_written_but_that_of_a_text_is(rest, connect):
    record = rest.add(sku="A", price="1.5", seen="2026-01-01T11:00:00+01:00", size="1.10")
    connector = connect(file(rest))
    result = send(connector, update(record, price=Decimal("1.50"), seen=datetime(2026, 1, 1, 10, tzinfo=UTC)))
    assert (result.status, result.event.data, rest.sent("PATCH")) == ("ok", record, [])
    send(connector, update(record, size="1.1"))
    assert rest.sent("PATCH") == [{"size": "1.1"}]


def test_calls_envelopes_and_constants(rest, connect):
    options = 'wrap = "item"\ndecimals = "number"\nquery = "v=2"\ncreate = \'POST new {"notify": false}\'\n'
    options += "find = 'GET search?q=base64([\"sku\",{key:json}])'\ndelete = 'PATCH {\"active\": false}'"
    rest.answer = lambda request: (200, [] if "search" in request.path else {"item": {"id": 7, "sku": 'A"&'}}, {})
    connector = connect(file(rest, BY_SKU + options))
    event = send(connector, creation('A"&', price=Decimal("1.50"))).event
    send(connector, deletion(event.data))
    look_up, post, *_, patch = rest.requests
    assert (look_up.path, json.loads(base64.urlsafe_b64decode(look_up.query["q"]))) == ("/api/search", ["sku", 'A"&'])
    assert (post.path, post.body) == ("/api/new", b'{"notify":false,"item":{"price":1.50,"sku":"A\\"&"}}')
    assert (patch.path, patch.body) == ("/api/items/7", b'{"active":false}')
    assert {each.query["v"] for each in rest.requests} == {"2"}


def test_a_put_and_a_nested_field_keep_what_the_flow_does_not_map(rest, connect):
    record = rest.add(sku="A", colour="red", address={"city": "Ulm", "zip": "1"})
    options = BY_SKU + 'map = { city = "address.city" }\n'
    change = update(record, {"address": {"city": "Ulm"}}, address={"city": "Bonn"})
    send(connect(file(rest, options)), change)
    record = rest.edit(1, address=record["address"])
    send(connect(file(rest, options + 'update = "PUT"')), change)
    moved = {"address": {"city": "Bonn", "zip": "1"}}
    assert (rest.sent("PATCH"), rest.sent("PUT")) == ([moved], [record | moved])


def test_an_update_does_not_overwrite_an_edit_that_the_hub_has_not_seen(rest, connect):
    connector, record = connect(file(rest)), rest.add(sku="A", title="Lamp", price="2.50")
    rest.edit(1, title="Edited")
    result = send(connector, update(record, title="Desk"))
    assert (result.status, result.event.data["title"], rest.sent("PATCH")) == ("stale", "Edited", [])
    assert send(connector, update(record, {"price": Decimal("2.5")}, price=3)).status == "ok"


def with_etags(rest, shown='"{}"', after_read=lambda: None):
    """The API refuses a write unless its `If-Match` is the record's present ETag, in quotes."""

    def answer(request):
        version = rest.items[1]["at"]
        if request.headers.get("if-match", f'"{version}"') != f'"{version}"':
            return 412, {}, {}
        status, body, _ = rest.serve(request)
        if len(rest.requests) == 1:
            after_read()
        return status, body, {"etag": shown.format(version)}

    rest.answer = answer


def test_an_update_does_not_overwrite_an_edit_that_follows_its_read(rest, connect):
    record = rest.add(sku="A", title="Lamp")
    with_etags(rest, after_read=lambda: rest.edit(1, title="Edited"))
    result = send(connect(file(rest)), update(record, title="Desk"))
    assert (result.status, result.event.data["title"], rest.items[1]["title"]) == ("stale", "Edited", "Edited")


@pytest.mark.parametrize("direction", ["both", "out"])
def test_a_put_keeps_an_edit_of_another_field_that_follows_its_read(rest, connect, direction):
    connector = connect(file(rest, BY_SKU + 'update = "PUT"', direction=direction))
    change = update(rest.add(sku="A", title="Lamp", colour="red"), title="Desk")
    with_etags(rest, after_read=lambda: rest.edit(1, colour="blue"))
    assert [send(connector, change).status for _ in range(2)] == ["retry", "ok"]
    assert (rest.items[1]["title"], rest.items[1]["colour"]) == ("Desk", "blue")


@pytest.mark.parametrize(("shown", "options"), [('W/"{}"', ""), ('"{}-proxy"', "if_match = false")])
def test_an_etag_that_can_never_match_is_not_sent(rest, connect, shown, options):
    record = rest.add(sku="A", title="Lamp")
    with_etags(rest, shown)
    assert send(connect(file(rest, BY_SKU + options)), update(record, title="Desk")).status == "ok"
    assert (rest.items[1]["title"], len(rest.sent("PATCH"))) == ("Desk", 1)


@pytest.mark.parametrize("catches_up", [True, False])
def test_a_refused_etag_is_never_left_out(rest, connect, monkeypatch, catches_up):
    """Reads come from a cache, which has the record from before a person's edit."""
    connector, cached, pauses = connect(file(rest)), rest.add(sku="A", title="Lamp"), []
    monkeypatch.setattr(preconditions, "pause", lambda seconds, _: pauses.append(seconds))
    rest.edit(1, title="Edited")

    def answer(request):
        if request.method != "GET":
            return rest.serve(request) if "if-match" not in request.headers else (412, {}, {})
        shown = rest.items[1] if catches_up and len(pauses) == 2 else cached
        return 200, shown, {"etag": f'"{shown["title"]}"'}

    rest.answer = answer
    result = send(connector, update(cached, title="Desk"))
    if catches_up:
        assert (result.status, result.event.data["title"]) == ("stale", "Edited")
    else:
        assert (result.status, "if_match = false" in result.reason) == ("retry", True)
        assert (send(connector, deletion(cached)).status, len(pauses)) == ("retry", len(preconditions.LAG_PAUSES))
    assert rest.items[1]["title"] == "Edited"


@pytest.mark.parametrize("direction", ["both", "out"])
@pytest.mark.parametrize(("etag", "refusal"), [('"1"', 409), ('W/"1"', 428), ("in the record", 400)])
def test_an_api_that_requires_its_etag_gets_it(rest, connect, direction, etag, refusal):
    record = rest.add(sku="A", title="Lamp", **({} if '"' in etag else {"@odata.etag": etag}))

    def answer(request):
        if request.method != "GET" and request.headers.get("if-match") != etag:
            return refusal, {}, {}
        return *rest.serve(request)[:2], {"etag": etag} if '"' in etag else {}

    rest.answer, connector = answer, connect(file(rest, direction=direction))
    writes = [update(record, title="Desk"), update(record, {}, title="Urn"), deletion(record)]
    results = [send(connector, each if direction == "both" else replace(each, ref=None)) for each in writes]
    assert ([each.status for each in results], rest.items) == (["ok"] * 3, {})
    assert len(rest.sent("PATCH")) == (2 if direction == "both" else 3)


def test_a_field_can_be_written_in_another_form_than_it_is_read(rest, connect):
    options = 'map = { goal = "milestone.id", first = "first", last = "last" }\n'
    options += """write_map = { milestone = "milestone.id || `0`", name = "join(' ', [first, last])" }"""
    connector, data = connect(file(rest, BY_SKU + options)), {"milestone": {"id": 3}, "first": "A", "last": "B"}
    send(connector, creation("A", **data))
    record = rest.edit(1, **data | {"milestone": {"id": 3, "title": "Spring"}})
    send(connector, update(record, {"milestone": {"id": 3}}, milestone={"id": None}))
    send(connector, replace(update(record, last="C"), data=data | {"last": "C"}))
    assert rest.sent("POST") == [{"sku": "A", "milestone": 3, "name": "A B"}]
    assert rest.sent("PATCH") == [{"milestone": 0}, {"name": "A C"}]
    assert "`write_map` has failed" in send(connector, creation("B", first=None, last="B")).reason


def test_a_text_that_looks_like_the_same_number_is_written(rest, connect):
    send(connect(file(rest)), update(rest.add(sku="A", release="1.1"), release="1.10"))
    assert rest.items[1]["release"] == "1.10"


def test_a_look_up_can_be_about_one_record(rest, connect):
    connector = connect(file(rest, BY_SKU + 'find = "GET skus/{key}"', direction="out"))
    rest.tables["skus"][5] = rest.add(sku="5", title="Old")
    connector.write(connector.flows[0], [creation("5", title="Lamp"), creation("6", title="Desk")])
    assert [(each["sku"], each["title"]) for each in rest.items.values()] == [("5", "Lamp"), ("6", "Desk")]


def test_one_refused_record_does_not_stop_the_others(rest, connect):
    connector = connect(file(rest))
    results = connector.write(connector.flows[0], [creation("A", title="refused"), creation("B", title="Desk")])
    assert [result.status for result in results] == ["rejected", "ok"]
    assert "Not allowed" in results[0].reason


def test_an_api_that_ignores_the_filter_is_not_listed_for_each_record(rest, connect):
    rest.filters = False
    for number in range(30):
        rest.add(sku=f"S{number}", title="old")
    connector = connect(file(rest, direction="out"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("crdtsync.hub.connectors.http.rest.finder.INDEX_LIFE", 1e6)
        connector.write(connector.flows[0], [creation(f"S{number}", title="new") for number in range(25, 33)])
    assert [each["sku"] for each in rest.items.values() if each["title"] == "new"] == [f"S{n}" for n in range(25, 33)]
    assert (len(rest.items), len(rest.sent("GET"))) == (33, 7)


def test_an_api_that_ignores_the_hubs_id_is_reported(rest, connect):
    result = send(connect(file(rest, "accepts_ids = true")), creation("77", "id", title="Lamp"))
    assert (result.status, rest.sent("POST")) == ("rejected", [{"title": "Lamp", "id": "77"}])
    assert "remove `accepts_ids`" in result.reason


# -- lost answers


@pytest.mark.parametrize("applied", [True, False])
@pytest.mark.parametrize("failure", [LOST, (504, {}, {})])
@pytest.mark.parametrize(
    ("options", "entity"), [(BY_SKU, ""), ('unique = "sku"', LOCAL), ('idempotency_header = "Idempotency-Key"', LOCAL)]
)
def test_a_lost_creation_is_not_doubled(rest, connect, restart, monkeypatch, options, entity, failure, applied):
    text = file(rest, options, entity)
    connector = connect(text)
    write = creation("A", title="Lamp") if options == BY_SKU else creation("A", "id", sku="A", title="Lamp")
    rest.fail_once("POST", failure, applied=applied)
    with pytest.raises(Unavailable):
        send(connector, write)
    connector = restart(connector, text)
    if not applied and "idempotency" not in options:
        with pytest.raises(Unavailable, match="looks for it again"):  # the request may still be on its way
            send(connector, write)
        later = time.time() + 21
        monkeypatch.setattr("time.time", lambda: later)
        assert "replay this letter" in send(connector, write).reason  # or it may take the API longer still
        assert len(rest.sent("POST")) == 1
        write = replace(write, id="replay")
    assert send(connector, write).status == "ok"
    assert [(each["sku"], each["title"]) for each in rest.items.values()] == [("A", "Lamp")]
    assert [event.data["id" if entity else "sku"] for event in scan(connector)] == ["A"]


def test_only_a_replay_repeats_a_creation_whose_sender_was_killed(rest, connect, restart, monkeypatch):
    def kill_at_a_post(self, call, *arguments):
        raise KeyboardInterrupt

    connector, write = connect(file(rest)), creation("A", title="Lamp")
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr("crdtsync.hub.connectors.http.rest.resource.Resource.send", kill_at_a_post)
        send(connector, write)
    connector, later = restart(connector, file(rest)), time.time() + 3600
    monkeypatch.setattr("time.time", lambda: later)
    assert ("replay this letter" in send(connector, write).reason, rest.items) == (True, {})
    assert (send(connector, replace(write, id="replay")).status, len(rest.items)) == ("ok", 1)


@pytest.mark.parametrize("direction", ["both", "out"])
def test_without_a_way_to_find_out_a_lost_creation_waits_for_a_replay(rest, connect, direction):
    connector, write = connect(file(rest, "", LOCAL, direction)), creation("7", "id", title="Lamp")
    rest.fail_once("POST", applied=False)
    with pytest.raises(Unavailable):
        send(connector, write)
    edited = creation("7", "id", title="Desk")
    for each in (write, write, edited):
        assert "replay this letter" in send(connector, each).reason
    assert len(rest.sent("POST")) == 1
    assert send(connector, replace(edited, id="replay", forced=direction == "out")).status == "ok"
    assert [each["title"] for each in rest.items.values()] == ["Desk"]


def test_an_idempotency_key_is_not_trusted_after_a_day(rest, connect, monkeypatch):
    connector = connect(file(rest, 'idempotency_header = "Idempotency-Key"', LOCAL))
    write, later = creation("7", "id", title="Lamp"), time.time() + 86_400
    rest.fail_once("POST")
    with pytest.raises(Unavailable):
        send(connector, write)
    monkeypatch.setattr("time.time", lambda: later)
    assert (send(connector, write).status, len(rest.sent("POST"))) == ("rejected", 1)


def test_a_lost_creation_is_found_in_the_apis_spelling(rest, connect):
    connector, write = connect(file(rest)), creation("Ann@Example.org", title="Ann")
    rest.fail_once("POST", (500, {}, {}))
    assert send(connector, write).status == "retry"
    rest.edit(1, sku="ann@example.org")
    assert (send(connector, write).status, len(rest.items)) == ("ok", 1)


def test_an_archived_record_does_not_hide_a_lost_creation(rest, connect):
    connector, write = connect(file(rest, BY_SKU + 'deleted_when = "archived"')), creation("A", title="Lamp")
    rest.fail_once("POST", (500, {}, {}))
    assert send(connector, write).status == "retry"
    rest.add(sku="A", archived=True)
    assert (send(connector, write).event.ref, len(rest.items), rest.sent("PATCH")) == ("1", 2, [])


def test_a_look_up_that_misses_listed_records_allows_no_repeat(rest, connect):
    connector, write = connect(file(rest, BY_SKU + 'find = "GET ?code={key}"')), creation("A", title="Lamp")
    rest.fail_once("POST", (500, {}, {}))
    assert send(connector, write).status == "retry"
    assert "Correct `find`" in send(connector, write).reason
    assert len(rest.items) == 1


def test_a_request_that_had_no_effect_is_simply_repeated(rest, connect):
    connector, write = connect(file(rest, "", LOCAL)), creation("7", "id", title="Lamp")
    rest.fail_once("POST", (401, {}, {}), applied=False)
    with pytest.raises(Unavailable, match="credentials"):
        send(connector, write)
    assert (send(connector, write).status, len(rest.items)) == ("ok", 1)


# -- generated ids


def test_a_listing_that_overtakes_the_answer_does_not_make_a_second_record(rest, connect, restart):
    text, is_created, is_listed = file(rest, "", LOCAL), threading.Event(), threading.Event()
    writer = connect(text)

    def answer(request):
        response = rest.serve(request)
        (is_created if request.method == "POST" else is_listed).set()
        assert is_listed.wait(20)
        return response

    rest.add(title="Theirs")
    rest.answer = answer
    with ThreadPoolExecutor() as pool:
        pool.submit(send, writer, creation("7", "id", title="Ours"))
        assert is_created.wait(20)
        assert [event.data["id"] for event in scan(restart(writer, text))] == ["outside-1", "7"]


def test_a_new_record_with_all_values_of_a_lost_creation_is_that_creation(rest, connect, monkeypatch):
    monkeypatch.setattr(pairs, "WAIT_SECONDS", 0)
    connector, write = connect(file(rest, "", LOCAL)), creation("7", "id", title="Lamp", price=Decimal("2.50"))
    rest.add(title="Lamp", price="2.5")
    scan(connector)
    rest.fail_once("POST")
    with pytest.raises(Unavailable):
        send(connector, write)
    with pytest.raises(Unavailable, match="creation of item:7"):
        scan(connector)
    assert send(connector, write).status == "rejected"
    assert [event.data["id"] for event in scan(connector)] == ["outside-1", "7"]
    assert (send(connector, replace(write, id="replay")).status, len(rest.items)) == ("ok", 2)


def test_a_creation_that_is_never_repeated_holds_new_records_only_for_a_while(rest, connect, monkeypatch):
    monkeypatch.setattr(pairs, "WAIT_SECONDS", 0)
    connector, now = connect(file(rest, "", LOCAL)), time.time()
    for key in "12":
        rest.add(title="Theirs")
        rest.fail_once("POST", applied=False)
        with pytest.raises(Unavailable):
            send(connector, creation(key, "id", title="Lamp"))
        with pytest.raises(Unavailable, match=f"creation of item:{key}"):
            scan(connector)
        now += 2 * pairs.HOLD_SECONDS
        monkeypatch.setattr("time.time", lambda now=now: now)
        assert len(scan(connector)) == int(key)


def test_references_are_translated_both_ways(rest, connect):
    lines = '[entities.line]\nids = "local"\nforeign_keys = { item = "item" }\n[[flows]]\nsystem = "outside"\n'
    lines += 'entity = "line"\ndirection = "both"\nformat = "rest"\nresource = "lines"\n'
    connector, line = connect(file(rest, "", LOCAL) + lines), creation("3", "id", item=7)
    assert "does not have" in send(connector, line, 1).reason
    send(connector, creation("7", "id", title="Lamp"))
    send(connector, line, 1)
    rest.add("lines", item=rest.add(title="Theirs")["id"])
    assert rest.sent("POST")[1] == {"item": 1}
    assert [(e.data["id"], e.data["item"]) for e in scan(connector, 1)] == [("3", "7"), ("outside-4", "outside-3")]


@pytest.mark.parametrize("unset", ["", 0, None])
def test_a_reference_that_is_not_set_is_null(rest, connect, unset):
    connector = connect(file(rest, "", LOCAL + 'foreign_keys = { parent = "item" }'))
    rest.add(parent=rest.add(parent=unset)["id"])
    assert [event.data["parent"] for event in scan(connector)] == [None, "outside-1"]
    write = Write("outside-1", {}, {"parent": "outside-2"}, {"parent": "outside-2"}, ref="1", known={"parent": None})
    assert (send(connector, write).status, rest.sent("PATCH")) == ("ok", [{"parent": 2}])


def test_a_unique_value_of_another_record_is_not_taken_over(rest, connect):
    rest.add(sku="A", title="Theirs")
    result = send(connect(file(rest, 'unique = "sku"', LOCAL)), creation("7", "id", sku="A", title="Ours"))
    assert (result.status, [each["title"] for each in rest.items.values()]) == ("rejected", ["Theirs"])


# -- absence


def test_an_empty_answer_to_a_bad_token_deletes_nothing(rest, connect):
    connector, record = connect(file(rest)), rest.add(sku="A", title="Lamp")
    rest.add(sku="B")
    del rest.items[1]
    assert [event.deleted for event in connector.fetch(connector.flows[0], ["1", "2"])] == [True, False]
    assert send(connector, update(record, title="Desk")).event.deleted
    rest.answer = lambda request: (200, [], {}) if request.path == "/api/items" else (404, {}, {})
    assert connector.fetch(connector.flows[0], ["1", "2"]) == []
    result = send(connector, update(record, title="Desk"))
    assert (result.status, result.event) == ("rejected", None)


def test_a_wrong_path_is_not_taken_for_a_deletion(rest, connect):
    record = rest.add(sku="A", title="Lamp")
    connector = connect(file(rest, BY_SKU + 'read = "GET item/{id}"'))
    with pytest.raises(Unavailable, match="Check `read`"):
        connector.fetch(connector.flows[0], ["1"])
    for reads in ("", "read = false"):
        connector = connect(
            file(rest, BY_SKU + f'update = "PATCH item/{{id}}"\ndelete = "DELETE item/{{id}}"\n{reads}')
        )
        assert send(connector, update(record, title="Desk")).status == "rejected"
        assert send(connector, deletion(record)).status == ("retry" if reads else "rejected")


def test_a_webhook_is_a_hint_to_read(rest, connect):
    connector = connect(file(rest, BY_SKU + 'webhook_id = "ids"', system='webhook_token = "secret"'))
    rest.add(sku="A", title="Lamp")

    def post(body, token="secret"):
        return connector.receive(Request("POST", "items", {"authorization": f"Bearer {token}"}, body))

    assert post(b"{}", "wrong").status == 401
    assert [(each.poll, each.events) for each in map(post, (b"ping", b'{"ids": [".."]}'))] == [(True, [])] * 2
    events = connector.complete_webhooks(post(b'{"ids": [1, 1, 9], "title": "Old"}').events)
    assert [(event.ref, event.data.get("title"), event.deleted) for event in events] == [
        ("1", "Lamp", False),
        ("9", None, True),
    ]


# -- paging

RECORDS = [{"id": number, "sku": f"S{number}"} for number in range(5)]


def _by_page(request):
    """It caps the size at 2, and has no page past the end."""
    start = 2 * (int(request.query.get("page", 1)) - 1)
    return (200, {"count": 5, "results": RECORDS[start : start + 2]}, {}) if start < 5 else (404, {}, {})


def _by_last_id(request):
    start = int(request.query.get("cursor", -1)) + 1
    assert start < 5
    return 200, {"data": RECORDS[start : start + 2], "has_more": start + 2 < 5}, {}


def _by_header(name, value):
    def answer(request):
        start = int(request.query.get("cursor", 0))
        return 200, RECORDS[start : start + 2], {name: value.format(start + 2)} if start < 3 else {}

    return answer


def _always_linked(results):
    """As Sentry, whose link says whether it has results."""

    def answer(request):
        start = int(request.query.get("cursor", 0))
        mark = results.format("true" if start < 3 else "false")
        assert start < 5 or not mark
        return 200, RECORDS[start : start + 2], {"link": f'<?cursor={start + 2}>; rel="next"{mark}'}

    return answer


def _waiting_at_the_end(request):
    start = int(request.query.get("cursor", 0))
    return 200, {"data": RECORDS[start:], "next": "?cursor=5"}, {}


def _by_body(request):
    start = json.loads(request.body).get("offset", 0)
    return 200, RECORDS[start : start + 2], {}


@pytest.mark.parametrize(
    ("options", "answer"),
    [
        ('paging = "page"', _by_page),
        ('paging = "cursor"\nnext = "data[-1].id"', _by_last_id),
        ('paging = "offset"\nlist = \'POST items/search {"limit": 100}\'', _by_body),
        ("", _by_header("Next-Page", "/api/items?cursor={}")),
        ('paging = "cursor"\nnext = "header:X-Cursor"', _by_header("x-cursor", "{}")),
        ("", _always_linked('; results="{}"; cursor="0:0:0"')),
        ("", _always_linked("")),
        ("", _waiting_at_the_end),
    ],
)
def test_paging_ends_where_the_records_do(rest, connect, options, answer):
    rest.answer = answer
    assert [event.data for event in scan(connect(file(rest, BY_SKU + options, path="items?limit=100")))] == RECORDS


def test_a_record_that_an_insert_has_pushed_to_the_next_page_is_no_endless_paging(rest, connect):
    pages = iter([RECORDS[:2], RECORDS[2:3], RECORDS[2:3], []])
    rest.answer = lambda _: (200, next(pages), {})
    assert len(scan(connect(file(rest, BY_SKU + 'paging = "offset"')))) == 4


def test_a_header_with_a_cursor_that_is_not_followed_stops_the_listing(rest, connect):
    rest.answer = _by_header("X-Next-Cursor", "{}")
    with pytest.raises(Unavailable, match="further page at `header:X-Next-Cursor`"):
        scan(connect(file(rest)))


@pytest.mark.parametrize("removed", [1, 5])
@pytest.mark.parametrize("paging", ["page", "offset", "link"])
@pytest.mark.parametrize("is_poll", [True, False])
def test_records_that_move_up_between_two_pages_are_not_skipped(rest, connect, paging, removed, is_poll):
    records = [{"id": number, "sku": f"S{number}", "at": 5} for number in range(10)]

    def answer(request):
        start = int(request.query.get("offset", 0)) + 2 * (int(request.query.get("page", 1)) - 1)
        if start == 6 and len(records) == 10:
            del records[:removed]
        link = {"link": f"<?offset={start + 2}>; rel=next"} if paging == "link" and start + 2 < len(records) else {}
        return 200, records[start : start + 2], link

    rest.answer = answer
    connector = connect(file(rest, f'{BY_SKU}paging = "{paging}"\nupdated_field = "at"\nsince_param = "since"'))
    events = [each for page in connector.poll({"items": 1}) for each in page.events] if is_poll else scan(connector)
    assert {event.data["id"] for event in events} == set(range(10))


def test_only_the_first_scan_reads_pages_twice_and_resumes_a_page_early(rest, connect):
    rest.answer = _by_page
    connector = connect(file(rest, BY_SKU + 'paging = "page"\nupdated_field = "at"\nsince_param = "since"'))
    connector.term = Term("hub/outside", 1)
    for requests, resumed in (6, "items"), (4, "items?page=2"):
        rest.requests.clear()
        first, *_ = connector.scan(connector.flows[0], None)
        assert (len(rest.requests), first.position) == (requests, f"{rest.url}/{resumed}")


def test_what_a_response_says_about_another_list_does_not_end_the_paging(rest, connect):
    def answer(request):
        start = int(request.query.get("offset", 0))
        return 200, {"tags": {"has_more": False}, "found": {"list": RECORDS[start : start + 2]}}, {}

    rest.answer = answer
    assert len(scan(connect(file(rest, BY_SKU + 'paging = "offset"\nrecords = "found.list"')))) == 5


def test_a_missing_first_page_is_a_failure(rest, connect):
    rest.answer = lambda _: (404, {}, {})
    with pytest.raises(Unavailable, match="answered 404"):
        scan(connect(file(rest, BY_SKU + 'paging = "page"', path="items?page=1")))


@pytest.mark.parametrize("more", [{"has_more": True}, {"meta": {"nextCursor": "/x=="}}, {"total_pages": 3}])
def test_only_the_first_page_is_never_read_in_silence(rest, connect, caplog, more):
    rest.answer = lambda _: (200, {"data": RECORDS, **more}, {})
    with pytest.raises(Unavailable, match="Set `paging`"):
        scan(connect(file(rest)))
    assert len(scan(connect(file(rest, BY_SKU + 'paging = "none"')))) == 5
    assert not caplog.text
    released = file(rest, 'resource = "items"\nrecords = "data"', direction="in").replace('format = "rest"', "")
    assert len(scan(connect(released))) == 5
    assert "Set `paging`" in caplog.text


@pytest.mark.parametrize(("response", "path"), [({"items": RECORDS, "total": 9}, "items"), (RECORDS, "items?limit=5")])
def test_a_page_that_may_not_be_the_last_gets_a_warning(rest, connect, response, path):
    rest.answer = lambda _: (200, response, {})
    (problem,) = connect(file(rest, path=path)).check()
    assert (problem.key, problem.warning) == ("paging", True)


@pytest.mark.parametrize(
    ("position", "expected"),
    [(1_767_225_660, "2026-01-01 01:00:00"), (1_792_888_260, "2026-10-25 01:30:00")],  # 02:30 comes twice that day
)
def test_the_cursor_has_the_apis_spelling(rest, connect, position, expected):
    options = 'updated_field = "at"\nsince_param = "filter"\nsince_format = "%Y-%m-%d %H:%M:%S"\n'
    options += 'since_value = \'at>="{since}"\'\napi_time_zone = "Europe/Berlin"'
    rest.answer = lambda _: (200, [{"id": 1, "at": "2026-01-01 01:00:00"}], {})
    page, _ = connect(file(rest, BY_SKU + options)).poll({"items": position})
    assert (rest.requests[0].query["filter"], page.events[0].time) == (f'at>="{expected}"', 1_767_225_600)


def test_a_counter_misses_no_change_on_a_page_that_was_already_read(rest, connect, monkeypatch):
    versions, position, now = {1: 5, 2: 6}, None, 0

    def answer(request):
        id, after = int(request.query.get("part", 1)), int(request.query.get("after", 0))
        if (id, now) == (2, 100):
            versions.update({1: 7, 2: 8})
        records = [{"id": id, "sku": f"S{id}", "version": str(versions[id])}] * (versions[id] > after)
        return 200, {"data": records, "next": f"?part=2&after={after}" if id == 1 else None}, {}

    rest.answer, seen = answer, []
    monkeypatch.setattr("time.time", lambda: now)
    connector = connect(file(rest, BY_SKU + 'counter_field = "version"\nsince_param = "after"'))
    for now in (0, 100, 130, 200, 300):  # noqa: B007
        pages = list(connector.poll(position))
        position = pages[-1].position
        seen.append([event.data["version"] for page in pages for event in page.events])
    assert seen == [[], ["8"], ["7", "8"], ["7", "8"], []]


@pytest.mark.parametrize(("system", "seconds"), [("", 0.25), ("requests_per_minute = 60", 2)])
def test_verification_rests_as_long_as_the_budget_needs(rest, connect, system, seconds):
    assert connect(file(rest, system=system)).page_pause() == seconds


# -- the file


def test_check_makes_one_read_and_shows_what_it_found(rest, tmp_path):
    for number in range(7):
        rest.add(sku=f"S{number}", title="Lamp")
    (tmp_path / "hub.toml").write_text(file(rest, BY_SKU + 'map = { name = "titel" }'))
    findings = [(each["level"], each["message"]) for each in check(tmp_path / "hub.toml")]
    page = f"{rest.url}/items has 5 records on its first page, and the hub will ask for the next."
    assert findings[:2] == [
        ("ok", f"{page} Their fields are at, id, sku, title."),
        ("warning", "No record on the first page has `titel`. They have at, id, sku, title. Correct `map`."),
    ]
    assert len(rest.requests) == 1


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("", 'ids = "local"'),
        (BY_SKU + 'update = "items/{id}"', "must be a method"),
        (BY_SKU + 'delete = "DELETE items"', "needs the placeholder"),
        (BY_SKU + 'read = "GET items/{sku}"', "cannot have the placeholder"),
        (BY_SKU + "create = 'POST {\"a\": }'", "not JSON"),
        (BY_SKU + 'unique = "title"', "Remove `unique`"),
        (BY_SKU + 'api_time_zone = "Mars"', "Europe/Berlin"),
        (BY_SKU + 'since_format = "ISO"', "pattern"),
        (BY_SKU + 'write_map = { a = "`1`" }', "its source"),
    ],
)
def test_mistakes_in_the_file(rest, options, message):
    with pytest.raises(ConfigError, match=message):
        config.parse(file(rest, options))


def test_the_examples_of_the_manual_are_valid():
    page = (ROOT / "docs/reference/connectors/http.md").read_text()
    blocks = re.findall(r"^```toml\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
    files = [block for block in blocks if "[systems." in block and "[[flows]]" in block]
    environment = dict.fromkeys(re.findall(r"\$\{(\w+)\}", page), "a secret that is long enough")
    flows = [config.parse(text, environment=environment).flows[-1] for text in files]
    assert [flow.options.is_rest for flow in flows] == [True, True, True, False]  # the last has webhooks


def test_check_warns_that_nothing_pairs_the_existing_records(rest, connect):
    rest.add(title="Lamp")
    assert not connect(file(rest, "", LOCAL + 'match = "title"')).check()
    (problem,) = connect(file(rest, "", LOCAL)).check()
    assert (problem.key, problem.warning, "doubled" in problem.message) == ("key", True, True)


def test_a_released_flow_keeps_its_fingerprint(rest):
    (flow,) = config.parse(file(rest, 'resource = "items"', direction="in").replace('format = "rest"', "")).flows
    released = "path format updated_field deleted_when records since_param since_format overlap paging next page_param"
    assert list(options_that_count(flow.options)) == released.split()


# -- through a hub


class Items:
    """One record stays out of the tests, since a person is asked when an API lists none."""

    def __init__(self, rest, options):
        self.rest = rest
        rest.add(sku="other")
        text = file(rest, f"{BY_SKU}{options}\n{RETRY_SOON}\n", system='poll_interval = "50ms"')
        self.toml = text.removeprefix("[entities.item]\n") + "verify_every = 0.2\nwhere = \"sku != 'other'\"\n"

    def _id(self, key):
        return next((id for id, each in self.rest.items.copy().items() if each["sku"] == key), None)

    def put(self, key, title, quantity):
        values = {"sku": key, "title": title, "quantity": quantity}
        self.rest.edit(id, **values) if (id := self._id(key)) else self.rest.add(**values)

    def set_title(self, key, title):
        self.rest.edit(self._id(key), title=title)

    def delete(self, key):
        del self.rest.items[self._id(key)]

    def read(self):
        _, *records = self.rest.items.copy().values()
        return {each["sku"]: (each["title"], each["quantity"]) for each in records}


@pytest.mark.long
class TestBothWays(TwoWayContract):
    @pytest.fixture(params=['updated_field = "at"', ""])
    def two_way(self, rest, request):
        return Items(rest, request.param)
