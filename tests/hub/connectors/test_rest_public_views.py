"""An API that answers a lapsed token as it answers anybody: with its public records."""

import itertools
from dataclasses import replace

import pytest

from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.connectors.http import api
from crdtsync.hub.connectors.http.rest import absence
from crdtsync.hub.connectors.http.rest.hints import HINT
from crdtsync.hub.operations import actions
from crdtsync.hub.operations.status import status
from crdtsync.hub.operations.verify import verify
from crdtsync.hub.store import state
from tests.hub.connectors.messaging import connect  # noqa: F401
from tests.hub.connectors.rest_api import RestApi, rest  # noqa: F401
from tests.hub.connectors.test_rest import BY_SKU, creation, deletion, file, scan, send, update
from tests.hub.connectors.test_rest_with_database import shop  # noqa: F401
from tests.hub.contract import SECONDS
from tests.hub.helpers import ready
from tests.system.integration.waiting import until

# ruff: noqa: F811

TOKEN = 'token = "s3cret"'
FIXED = {
    "token": TOKEN,
    "header": 'headers = { X-Api-Key = "s3cret", X-Version = "2" }',
    "query": 'query_keys = { api_key = "s3cret" }',
    "basic": 'user = "s3cret"',
}
PASSWORD = 'user = "hub"\npassword = "word"\nlogin = "POST login"'


class PublicView:
    """Without a valid token, the API shows the records that are not `private`, without `cost`, and a null `price`.

    It then takes no writes.
    """

    def __init__(self, rest):
        self._rest, self._numbers, rest.answer, rest.filters = rest, itertools.count(), self._answer, False
        self.tokens, self.gives_tokens = {"s3cret", "czNjcmV0Og=="}, True

    def _answer(self, request):
        if request.path == "/api/login":
            if not self.gives_tokens:
                return 503, {}, {}
            self.tokens.add(token := f"token-{next(self._numbers)}")
            return 200, {"access_token": token, "token_type": "Bearer"}, {}
        if self.tokens & set(credentials_of(request)):
            return (200, {}, {}) if request.path == "/api/me" else self._rest.serve(request)
        if request.method != "GET" or request.path == "/api/me":
            return 401, {}, {}
        public = RestApi(0)
        public.url, public.filters = self._rest.url, False
        for table, records in self._rest.tables.copy().items():
            for id, record in records.copy().items():
                if not record.get("private"):
                    public.tables[table][id] = {name: value for name, value in record.items() if name != "cost"}
                    public.tables[table][id] |= {"price": None} if "price" in record else {}
        return public.serve(request)


def credentials_of(request):
    headers = request.headers
    sent = headers.get("authorization", "").rpartition(" ")[2], headers.get("x-api-key"), request.query.get("api_key")
    return list(filter(None, sent))


def are_deleted(connector, *refs):
    return [event.deleted for event in connector.fetch(connector.flows[0], refs)]


def verify_until(store, condition):
    """A pass leaves out the records that the hub has only just written."""
    until(lambda: verify(store, wait=SECONDS) and condition(), SECONDS)


def open_conflicts(store):
    return [row for _, row in store.rows.items(state.OPEN_CONFLICTS)]


def oauth(rest):
    return f'oauth = {{ url = "{rest.url}/login", client_id = "hub", client_secret = "word" }}'


@pytest.mark.parametrize("options", ["", "read = false"])
@pytest.mark.parametrize("system", FIXED.values(), ids=FIXED)
def test_a_hidden_record_is_neither_deleted_nor_taken_for_deleted(rest, connect, system, options):
    view, connector = PublicView(rest), connect(file(rest, BY_SKU + options, system=system))
    hidden, _ = rest.add(sku="A", title="Lamp", private=True), rest.add(sku="B")
    assert len(scan(connector)) == 2
    view.tokens.clear()
    assert are_deleted(connector, "1") == []
    by_ref = [] if options else [update(hidden, title="Desk"), deletion(hidden)]  # without `read`, these get a 401
    for write in [*by_ref, replace(deletion(hidden), ref=None)]:
        result = send(connector, write)
        assert (result.status, result.curable, result.event) == ("rejected", True, None)


@pytest.mark.parametrize("public", [0, 1, 12], ids=["nothing public", "on the first page", "on the third page"])
@pytest.mark.parametrize("system", FIXED.values(), ids=FIXED)
def test_a_private_record_proves_the_login(rest, connect, system, public):
    PublicView(rest)
    for number in range(public):
        rest.add(sku=f"S{number}")
    rest.add(sku="A", private=True)
    connector = connect(file(rest, system=system))
    assert are_deleted(connector, "99") == [True]
    assert connector.doubt_about_login(connector.flows[0]) == ""


def test_a_private_field_proves_the_login(rest, connect):
    view, connector = PublicView(rest), connect(file(rest, system=TOKEN))
    rest.add(sku="A", cost=3)
    assert are_deleted(connector, "99") == [True]
    view.tokens.clear()
    assert are_deleted(connector, "99") == []


def test_a_field_that_a_revoked_token_hides_is_read_with_a_new_one(rest, connect, monkeypatch):
    monkeypatch.setattr(api.Api.renew, "__defaults__", (0,))  # so that every token is old
    view, _, _ = PublicView(rest), rest.add(sku="A", cost=3), rest.add(sku="B")
    connector = connect(file(rest, BY_SKU + 'deleted_when = "!cost"', system=PASSWORD))
    assert [event.deleted for event in scan(connector)] == [False, True]
    view.tokens.clear()
    with pytest.raises(Unavailable, match="may have expired"):
        scan(connector)
    assert [event.deleted for event in scan(connector)] == [False, True]


@pytest.mark.parametrize("options", ["", "read = false"])
@pytest.mark.parametrize("system", FIXED.values(), ids=FIXED)
def test_a_value_that_a_lapsed_token_is_shown_is_no_edit(rest, connect, system, options):
    view, connector = PublicView(rest), connect(file(rest, BY_SKU + options, system=system))
    lamp = rest.add(sku="A", title="Lamp", price=5)
    assert [event.data["price"] for event in scan(connector)] == [5]
    tokens, view.tokens = view.tokens, set()
    reads = [scan, lambda _: list(connector.poll({"items": 0})), lambda _: are_deleted(connector, "1")]
    for read in reads + [lambda _: send(connector, update(lamp, price=6))] * (not options):
        with pytest.raises(Unavailable, match="may have expired"):
            read(connector)
    view.tokens, rest.items[1]["price"] = tokens, None
    rest.add(sku="B", price=7)
    assert [event.data["price"] for event in scan(connector)] == [None, 7]


@pytest.mark.parametrize("options", ["", "read = false"])
@pytest.mark.parametrize("is_new", [False, True], ids=["update", "creation"])
def test_a_lapse_is_noticed_if_the_hub_has_written_the_first_private_value(rest, connect, options, is_new):
    view, connector = PublicView(rest), connect(file(rest, BY_SKU + options, system=TOKEN))
    lamp = rest.add(sku="A", title="Lamp", price=None)
    assert len(scan(connector)) == 1
    assert send(connector, creation("B", price=5) if is_new else update(lamp, price=5)).status == "ok"
    view.tokens.clear()
    with pytest.raises(Unavailable, match="may have expired"):
        scan(connector)


@pytest.mark.parametrize(("options", "listings"), [("", 0), ("read = false", 1)])
def test_writes_of_public_values_are_not_each_looked_for_in_the_listing(rest, connect, options, listings):
    PublicView(rest)
    lamp, connector = rest.add(sku="A", title="Lamp"), connect(file(rest, BY_SKU + options, system=TOKEN))
    scan(connector)
    rest.requests.clear()
    for title in "Desk", "Sofa", "Bed":
        assert send(connector, update(lamp, title=title)).status == "ok"
        lamp = rest.items[1]
    assert sum(each.path == "/api/items" and not credentials_of(each) for each in rest.requests) == listings


def test_a_private_value_far_down_the_listing_proves_the_login(rest, connect):
    view, connector = PublicView(rest), connect(file(rest, system=TOKEN))
    for number in range(130):
        rest.add(sku=f"S{number}", price=5 if number == 120 else None)
    assert [len(scan(connector)) for _ in range(2)] == [130, 130]
    view.tokens.clear()
    with pytest.raises(Unavailable, match="may have expired"):
        scan(connector)


@pytest.mark.parametrize("login", [lambda _: PASSWORD, oauth], ids=["password", "oauth"])
def test_values_are_read_again_with_a_new_token(rest, connect, monkeypatch, login):
    monkeypatch.setattr(api.Api.renew, "__defaults__", (0,))  # so that every token is old
    view, _, connector = PublicView(rest), rest.add(sku="A", price=5), connect(file(rest, system=login(rest)))
    scan(connector)
    for change, price in (view.tokens.clear, 5), (lambda: rest.edit(1, price=None), None):
        change()
        with pytest.raises(Unavailable, match="may have expired"):
            scan(connector)
        assert [event.data["price"] for _ in range(2) for event in scan(connector)] == [price] * 2


def test_an_api_that_hides_nothing_is_read_without_proof(rest, connect):
    def echo_key(request):
        rest.items[1] |= {"views": len(rest.requests), "link": f"/items/1?api_key={request.query.get('api_key')}"}
        return rest.serve(request)

    rest.add(sku="A")
    rest.filters, rest.answer = False, echo_key
    connector = connect(file(rest, system=FIXED["query"]))
    assert [len(scan(connector)) for _ in range(2)] == [1, 1]
    assert are_deleted(connector, "1", "99") == [False]


def test_a_record_that_goes_before_the_comparison_is_not_taken_for_private(rest, connect):
    def delete_before_the_anonymous_read(request):
        if not credentials_of(request):
            rest.items.pop(1, None)
        return rest.serve(request)

    rest.add(sku="A"), rest.add(sku="B")
    rest.answer, connector = delete_before_the_anonymous_read, connect(file(rest, system=TOKEN))
    assert [are_deleted(connector, ref) for ref in "12"] == [[False], [False]]


def test_a_listing_that_demands_a_login_costs_no_further_requests(rest, connect):
    rest.answer = lambda request: rest.serve(request) if credentials_of(request) else (401, {}, {})
    for number in range(12):
        rest.add(sku=f"S{number}")
    scan(connect(file(rest, system=TOKEN)))
    assert len({str(each.query) for each in rest.requests}) == len(rest.requests) - 1


def test_another_resource_proves_the_login_only_while_the_hub_can_read_it(rest, connect):
    view, _, _ = PublicView(rest), rest.add(sku="A"), rest.add("users", name="Ann")
    serve = rest.answer

    def keep_users_private(request):
        is_refused = request.path == "/api/users" and not view.tokens & set(credentials_of(request))
        return (401, {}, {}) if is_refused else serve(request)

    rest.answer = keep_users_private
    users = '[entities.user]\n[[flows]]\nsystem = "outside"\nentity = "user"\ndirection = "in"\nformat = "rest"\n'
    connector = connect(f'{file(rest, system=TOKEN)}\n{users}path = "users"')
    assert are_deleted(connector, "99") == [True]
    view.tokens.clear()
    assert are_deleted(connector, "99") == []


def test_a_key_that_the_api_demands_does_not_vouch_for_the_token_beside_it(rest, connect):
    view, _, _ = PublicView(rest), rest.add(sku="A", private=True), rest.add(sku="B")
    serve = rest.answer
    rest.answer = lambda request: serve(request) if "x-app-key" in request.headers else (401, {}, {})
    connector = connect(file(rest, system='headers = { X-App-Key = "program", X-Api-Key = "s3cret" }'))
    assert are_deleted(connector, "99") == [True]
    view.tokens.clear()
    assert are_deleted(connector, "1") == []


def test_a_webhook_deletes_nothing_while_verification_asks(rest, connect):
    view, _, _ = PublicView(rest), rest.add(sku="A", private=True), rest.add(sku="B")
    connector = connect(file(rest, system=f'{TOKEN}\nwebhook_token = "hook"'))
    view.tokens.clear()
    assert len(scan(connector)) == 1 and "may have expired" in connector.doubt_about_login(connector.flows[0])
    assert connector.complete_webhooks([Event("items", {}, ref="1", type=HINT)]) == []


def test_the_request_without_credentials_has_the_other_headers(rest, connect):
    PublicView(rest), rest.add(sku="A", private=True)
    are_deleted(connect(file(rest, system=FIXED["header"])), "99")
    assert [each.headers["x-version"] for each in rest.requests if not credentials_of(each)] == ["2"]


def test_an_api_that_demands_a_login_gets_one_request_without_it(rest, connect):
    rest.answer = lambda request: rest.serve(request) if credentials_of(request) else (401, {}, {})
    rest.add(sku="A")
    connector = connect(file(rest, system=TOKEN))
    assert [are_deleted(connector, ref) for ref in "789"] == [[True]] * 3
    assert sum(not credentials_of(each) for each in rest.requests) == 1


@pytest.mark.parametrize("system", ["", 'headers = { X-Version = "2" }'])
def test_an_api_without_a_login_needs_no_proof(rest, connect, system):
    rest.add(sku="A")
    connector = connect(file(rest, system=system))
    assert (are_deleted(connector, "99"), connector.doubt_about_login(connector.flows[0])) == ([True], "")


@pytest.mark.parametrize("answer", [(429, {}, {}), (500, {}, {}), (200, [], {"age": "30"})], ids=str)
def test_a_failure_or_a_cached_page_proves_nothing(rest, connect, answer):
    rest.answer = lambda request: rest.serve(request) if credentials_of(request) else answer
    rest.add(sku="A")
    assert are_deleted(connect(file(rest, system=TOKEN)), "99") == []


def test_a_record_that_is_deleted_during_the_comparison_proves_nothing(rest, connect):
    def delete_before_the_anonymous_request(request):
        if not credentials_of(request):
            rest.items.pop(2, None)
        return rest.serve(request)

    rest.add(sku="A"), rest.add(sku="B")
    rest.answer = delete_before_the_anonymous_request
    assert are_deleted(connect(file(rest, system=TOKEN)), "99") == []


@pytest.mark.parametrize("login", [lambda _: PASSWORD, oauth], ids=["password", "oauth"])
def test_only_a_new_token_settles_what_a_revoked_one_has_hidden(rest, connect, monkeypatch, login):
    monkeypatch.setattr(api, "JUST_NOW", 0)  # so that every token is old
    monkeypatch.setattr(absence, "JUST_NOW", 0)
    rest.add(sku="A", private=True), rest.add(sku="B")
    view = PublicView(rest)
    for gives_tokens, expected in (True, [False, True]), (False, []):
        scan(connector := connect(file(rest, system=login(rest))))
        view.tokens, view.gives_tokens = set(), gives_tokens
        assert are_deleted(connector, "1", "99") == expected


@pytest.mark.parametrize("login", [lambda _: PASSWORD, oauth], ids=["password", "oauth"])
def test_a_new_token_needs_no_private_record(rest, connect, login):
    PublicView(rest), rest.add(sku="A")
    connector = connect(file(rest, system=login(rest)))
    assert [are_deleted(connector, ref) for ref in "789"] == [[True]] * 3


@pytest.mark.parametrize("is_url", [False, True])
def test_login_check_proves_the_login_where_all_records_are_public(rest, connect, is_url):
    view, _ = PublicView(rest), rest.add(sku="A")
    assert are_deleted(connect(file(rest, system=TOKEN)), "99") == []
    connector = connect(file(rest, system=f'{TOKEN}\nlogin_check = "{f"{rest.url}/" * is_url}me"'))
    assert (are_deleted(connector, "99"), connector.check()) == ([True], [])
    view.tokens.clear()
    with pytest.raises(Unavailable, match="/api/me answered 401"):
        are_deleted(connector, "99")
    assert [problem.key for problem in connector.check()] == ["login_check"]


def test_a_login_check_that_is_public_proves_nothing(rest, connect):
    PublicView(rest), rest.add(sku="A")
    connector = connect(file(rest, system=f'{TOKEN}\nlogin_check = "items"'))
    assert are_deleted(connector, "99") == []
    assert ["without credentials" in problem.message for problem in connector.check()] == [True]


@pytest.mark.long
def test_a_lapsed_token_deletes_no_row_and_a_working_one_asks_nothing(hub, shop):
    rest, view = shop.rest, PublicView(shop.rest)
    rest.edit(2, private=True), rest.add(mail="di@x", name="Di", private=True)
    text = shop.file('match = "email"', "verify_every = 0").replace("poll_interval", f"{TOKEN}\npoll_interval")
    store = ready(hub(text)).pipeline.state
    until(lambda: shop.names() == (["Ann", "Bob", "Cy", "Di"],) * 2, SECONDS)
    tokens, view.tokens = view.tokens, set()
    verify_until(store, lambda: "may have expired" in str(status(store)["problems"]) or len(shop.names()[0]) < 4)
    assert shop.names()[0] == ["Ann", "Bob", "Cy", "Di"]
    view.tokens = tokens
    verify_until(store, lambda: not status(store)["problems"])
    del rest.items[3]
    verify_until(store, lambda: shop.names()[0] == ["Ann", "Bob", "Cy"])
    assert not open_conflicts(store)


@pytest.mark.long
@pytest.mark.parametrize("kind", ['format = "rest"', 'resource = "items"\ncomplete = true'], ids=["REST", "polled"])
def test_a_person_confirms_a_deletion_that_no_login_vouches_for(hub, rest, kind):
    PublicView(rest), rest.add(sku="A", title="Lamp"), rest.add(sku="B", title="Desk")
    text = file(rest, BY_SKU + 'map = { title = "title" }\nverify_every = 0', direction="in", system=TOKEN)
    running = ready(hub(text.replace('format = "rest"', kind)))
    del rest.items[1]
    verify_until(store := running.pipeline.state, lambda: open_conflicts(store))
    assert "title" in running.node.map("item:A")
    (conflict,) = open_conflicts(store)
    actions.resolve(store, conflict["id"], side="outside", by="test", reason="It is gone")
    until(lambda: "title" not in running.node.map("item:A"), SECONDS)


@pytest.mark.long
def test_a_hidden_field_deletes_no_row(hub, shop):
    rest, view = shop.rest, PublicView(shop.rest)
    shop.run("DELETE FROM customers")
    rest.edit(1, cost=3), rest.edit(2, cost=4)
    text = shop.file('match = "email"', 'deleted_when = "!cost"', "in")
    store = ready(hub(text.replace("poll_interval", f"{TOKEN}\npoll_interval"))).pipeline.state
    until(lambda: shop.names()[0] == ["Ann", "Cy"], SECONDS)
    tokens, view.tokens = view.tokens, set()
    rest.edit(1, name="Cyd")
    until(lambda: "may have expired" in str(status(store)) or len(shop.names()[0]) < 2, SECONDS)
    assert shop.names()[0] == ["Ann", "Cy"]
    del rest.edit(2, name="Anna")["cost"]
    view.tokens = tokens
    until(lambda: shop.names()[0] == ["Cyd"], SECONDS)
