"""A REST API beside a database, as the guide describes it: existing records, `hub plan`, types and schedules."""

import shutil
import sqlite3
from contextlib import closing, nullcontext

import pytest

import crdtsync.hub
from crdtsync.errors import ConfigError
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.connectors.http.rest.hints import HINT
from crdtsync.hub.operations import actions, letters
from crdtsync.hub.operations.status import status
from crdtsync.hub.runtime.plan import plan
from crdtsync.hub.store import state
from tests.hub.connectors.messaging import RETRY_SOON, connect  # noqa: F401
from tests.hub.connectors.rest_api import rest  # noqa: F401
from tests.hub.connectors.test_rest import LOCAL, file, scan
from tests.hub.contract import SECONDS
from tests.hub.helpers import ready, rows
from tests.hub.identity.support import until_healthy
from tests.system.integration.waiting import until

# ruff: noqa: F811

DATABASE = '[systems.shop]\ntype = "sqlite"\npath = "shop.db"\n'
MATCH = 'match = "email"'
NAMES = 'map = { email = "mail", name = "name" }\n'


class Shop:
    """A database with the customers Ann and Bob, beside an API that has Cy and Ann."""

    def __init__(self, folder, rest):
        self.folder, self.rest = folder, rest
        self.run("CREATE TABLE customers (id INTEGER PRIMARY KEY, email TEXT, name TEXT)")
        self.run("INSERT INTO customers VALUES (1, 'ann@x', 'Ann'), (2, 'bob@x', 'Bob')")
        rest.add(mail="cy@x", name="Cy")
        rest.add(mail="ann@x", name="Ann")

    def run(self, sql):
        with closing(sqlite3.connect(self.folder / "shop.db", timeout=SECONDS, isolation_level=None)) as db:
            return db.execute(sql).fetchall()

    def flow(self, entity="customer", more=""):
        return f'[[flows]]\nsystem = "shop"\nentity = "{entity}"\ndirection = "both"\nresource = "{entity}s"\n{more}\n'

    def api_flow(self, entity="customer", path="items", direction="both", more=NAMES):
        return (
            f'[[flows]]\nsystem = "crm"\nentity = "{entity}"\ndirection = "{direction}"\nformat = "rest"\n'
            f'path = "{path}"\n{RETRY_SOON}\n{more}\n'
        )

    def file(self, entity="", options="", direction="both", more=None):
        """The flow of the API comes first, which must not matter."""
        return (
            f'[entities.customer]\nids = "local"\n{entity}\n{DATABASE}'
            f'[systems.crm]\ntype = "http"\nurl = "{self.rest.url}"\npoll_interval = "50ms"\n'
            f"{self.api_flow(direction=direction, more=NAMES + options)}{self.flow() if more is None else more}"
        )

    def plan(self, text):
        return plan(crdtsync.hub.parse(text, self.folder / "hub.toml"))

    def names(self):
        """In the database, and in the API."""
        in_api = sorted(each["name"] for each in self.rest.items.copy().values())
        return [name for (name,) in self.run("SELECT name FROM customers ORDER BY 1")], in_api


@pytest.fixture
def shop(tmp_path, rest):
    return Shop(tmp_path, rest)


def creations(planned):
    assert not errors(planned)
    effects = [each for each in planned["effects"] if each["action"] == "create"]
    return {name: sum(each["rows"] for each in effects if each["system"] == name) for name in ("shop", "crm")}


def errors(planned):
    return " ".join(error for system in planned["systems"] for error in system["errors"])


@pytest.mark.parametrize(("entity", "options"), [(MATCH, ""), ("", 'unique = "mail"')])
def test_a_plan_pairs_the_records_that_both_have_and_writes_nothing(shop, entity, options):
    assert creations(shop.plan(shop.file(entity, options))) == {"shop": 1, "crm": 1}
    assert {each.method for each in shop.rest.requests} == {"GET"}


def test_an_empty_or_repeated_value_pairs_nothing(shop):
    shop.run("INSERT INTO customers VALUES (3, '', 'Di'), (4, NULL, 'Ed')")
    for mail in ("bob@x", "bob@x", "", None):
        shop.rest.add(mail=mail, name="Other")
    assert creations(shop.plan(shop.file(MATCH))) == {"shop": 5, "crm": 3}


@pytest.mark.long
def test_a_first_start_that_could_double_records_asks(shop):
    assert "Set `match`" in errors(shop.plan(shop.file()))
    assert creations(shop.plan(shop.file(options="shares_records = false"))) == {"shop": 2, "crm": 2}
    assert "no record with `email`" in errors(shop.plan(shop.file(MATCH).replace('"mail"', '"email"')))
    shop.run("DELETE FROM customers")
    assert creations(shop.plan(shop.file())) == {"shop": 2, "crm": 0}


@pytest.mark.parametrize("good_answers", [0, 2])
def test_an_empty_answer_to_a_bad_token_does_not_end_the_comparison(rest, connect, good_answers):
    """With two good answers, the token expires after the first page of the comparison."""
    connector = connect(file(rest, "", LOCAL + 'match = "sku"'))
    connector.existing_records = lambda flow: [("ours", {"sku": "S6"})]
    for number in range(7):
        rest.add(sku=f"S{number}")
    rest.answer = lambda request: rest.serve(request) if len(rest.requests) <= good_answers else (200, [], {})
    with pytest.raises(Unavailable, match="Check the credentials"):
        scan(connector)
    rest.answer = rest.serve
    assert [event.data["id"] for event in scan(connector)] == [*(f"outside-{id}" for id in range(1, 7)), "ours"]


def test_an_api_that_is_really_empty_starts_once_the_file_says_so(shop):
    shop.rest.items.clear()
    assert "shares_records = false" in errors(shop.plan(shop.file(MATCH)))
    assert creations(shop.plan(shop.file(MATCH, "shares_records = false"))) == {"shop": 0, "crm": 2}


def with_deals(rest, direction="both", entity='match = "sku"', options=""):
    """A file whose first flow has deals with local ids, and whose second has items with a shared key."""
    deals = file(rest, options, LOCAL + entity, direction, path="deals").replace("item", "deal")
    return deals + "[entities.item]\n[[flows]]" + file(rest).partition("[[flows]]")[2]


def connect_with_records(connect, text):
    connector = connect(text)
    connector.existing_records = lambda flow: [("ours", {"sku": "D"})]
    return connector


@pytest.mark.parametrize("entity", ['match = "sku"', ""])
def test_an_empty_listing_is_believed_if_another_shows_a_record(rest, connect, entity):
    rest.add(sku="A")
    assert scan(connect_with_records(connect, with_deals(rest, entity=entity))) == []
    assert [each.path for each in rest.requests[-2:]] == ["/api/deals", "/api/items"]


def test_many_empty_resources_do_not_each_ask_all_others(rest, connect):
    text = file(rest, "", LOCAL + 'match = "sku"')
    flow = "[[flows]]" + text.partition("[[flows]]")[2]
    text += "".join(f'[entities.e{n}]\n{LOCAL}match = "sku"\n' + flow.replace("item", f"e{n}") for n in range(9))
    assert sum("first start waits" in each.message for each in connect(text).check()) == 10
    assert len(rest.requests) <= 30


def test_a_resource_that_waits_keeps_its_cursor_and_holds_up_no_other(rest, connect):
    connector = connect_with_records(connect, with_deals(rest))
    item, deal = rest.add(sku="A"), rest.add("deals", title="It has no sku")
    hints = [Event(name, {}, ref=str(each["id"]), type=HINT) for name, each in (("deals", deal), ("items", item))]
    assert [event.data for event in connector.complete_webhooks(hints)] == [item]
    *pages, last = connector.poll({"deals": 1, "items": 1})
    assert [event.data for page in pages for event in page.events] == [item]
    assert (last.position["deals"], list(last.blocked)) == (1, [connector.flows[0].name])
    rest.edit(deal["id"], "deals", sku="D")
    first, *_, last = connector.poll(last.position)
    assert ([event.data["id"] for event in first.events], last.blocked) == (["ours"], {})


@pytest.mark.long
def test_the_status_names_only_the_flow_that_waits(hub, shop):
    shop.run("CREATE TABLE deals (id INTEGER PRIMARY KEY, email TEXT, name TEXT)")
    shop.run("INSERT INTO deals VALUES (1, 'd@x', 'Deal')")
    deal = shop.rest.add("deals", name="It has no mail")
    deals = f"[entities.deal]\n{LOCAL}{MATCH}\n{shop.api_flow('deal', 'deals')}{shop.flow('deal')}"
    running = hub(deals + shop.file(MATCH).replace('"50ms"', '"500ms"'))

    def failing():
        flows = status(running.pipeline.state)["flows"]
        return [(each["entity"], "no record with `mail`" in each["error"]) for each in flows if each["error"]]

    until(lambda: "Cy" in shop.names()[0], SECONDS)
    shop.rest.add(mail="di@x", name="Di")
    until(lambda: "Di" in shop.names()[0] and set(failing()) == {("deal", True)}, SECONDS)
    shop.rest.edit(deal["id"], "deals", mail="d@x", name="Edited")
    until(lambda: shop.run("SELECT id, name FROM deals") == [(1, "Edited")] and not failing(), SECONDS)
    shop.run("UPDATE deals SET name = 'Won'")
    until(lambda: [each["name"] for each in shop.rest.tables["deals"].copy().values()] == ["Won"], SECONDS)


@pytest.mark.parametrize(
    ("direction", "entity", "options", "compares"),
    [
        ("both", "", "", True),
        ("both", "", "backfill = false", False),
        ("both", 'match = "sku"', "shares_records = false", False),
        ("in", "", "", False),
        ("in", "", 'unique = "sku"', True),
        ("out", "", 'unique = "sku"', False),
        ("out", 'match = "sku"', "", True),
    ],
)
@pytest.mark.parametrize("has_items", [False, True])
def test_check_says_whether_the_start_will_wait(rest, connect, direction, entity, options, compares, has_items):
    if has_items:
        rest.add(sku="A")
    text, waits = with_deals(rest, direction, entity, options), compares and not has_items
    assert any("set shares_records = false" in each.message for each in connect(text).check()) == waits
    with pytest.raises(Unavailable, match="shares_records = false") if waits else nullcontext():
        scan(connect_with_records(connect, text))


def test_match_needs_a_field_that_the_flow_has(shop):
    with pytest.raises(ConfigError, match="`match` names 'phone'"):
        shop.plan(shop.file('match = "phone"'))


def test_a_reference_in_match_is_compared_by_its_record(shop):
    shop.run("CREATE TABLE notes (id INTEGER PRIMARY KEY, customer INTEGER REFERENCES customers, text TEXT)")
    shop.run("INSERT INTO notes VALUES (1, 1, 'Call'), (2, 1, 'Write')")
    for customer, text in ((2, "Call"), (2, "Write"), (1, "Call")):
        shop.rest.add("notes", customer=customer, text=text)
    notes = '[entities.note]\nids = "local"\nmatch = ["customer", "text"]\nforeign_keys = { customer = "customer" }\n'
    notes += shop.flow("note") + shop.api_flow("note", "notes", more='map = { customer = "customer", text = "text" }')
    assert creations(shop.plan(notes + shop.file(MATCH))) == {"shop": 2, "crm": 1}


@pytest.mark.long
@pytest.mark.parametrize("direction", ["both", "in", "out"])
def test_the_records_that_both_have_are_one_from_the_first_start(hub, shop, direction):
    text, everybody = shop.file(MATCH, direction=direction), ["Ann", "Bob", "Cy"]
    running = ready(hub(text))
    expected = (["Ann", "Bob"] if direction == "out" else everybody, ["Ann", "Cy"] if direction == "in" else everybody)
    until(lambda: shop.names() == expected, SECONDS)
    running.stop()
    running = ready(hub(text))
    if direction == "in":
        shop.rest.edit(2, mail="anna@x", name="Anna")
        until(lambda: rows(running, state.DEAD_LETTERS), SECONDS)  # which asks whether she is the same person
        letters.replay(running.pipeline.state, [each["id"] for each in rows(running, state.DEAD_LETTERS)])
    else:
        shop.run("UPDATE customers SET email = 'anna@x', name = 'Anna' WHERE id = 1")
    until(lambda: shop.names() == tuple(["Anna", *names[1:]] for names in expected), SECONDS)
    until(lambda: not rows(running, state.DEAD_LETTERS), SECONDS)


@pytest.mark.long
def test_a_database_that_joins_later_does_not_double_the_records_of_the_api(hub, shop):
    running = ready(hub(shop.file(MATCH, more="")))
    running.stop()
    config = crdtsync.hub.parse(shop.file(MATCH), shop.folder / "hub.toml")
    assert "would be doubled" in errors(plan(config, running.node))


def test_an_entity_from_init_does_not_silently_limit_the_fields_of_the_api(shop):
    text = shop.file(MATCH + '\nfields.credit = { type = "decimal" }', more=shop.flow(more="all_columns = true"))
    with pytest.raises(ConfigError, match="only `credit`"):
        shop.plan(text.replace(NAMES, ""))


@pytest.mark.long
def test_of_two_values_that_of_the_earlier_system_wins_and_another_spelling_is_no_change(shop):
    shop.run("ALTER TABLE customers ADD credit INTEGER")
    shop.run("UPDATE customers SET credit = 12")
    shop.rest.edit(2, credit="12")

    def changes(text):
        effects = shop.plan(text.replace("map = { ", 'map = { credit = "credit", '))["effects"]
        return [(each["system"], *each["examples"]) for each in effects if each["action"] == "change"]

    text = shop.file(MATCH)
    assert changes(text) == []
    shop.rest.edit(2, name="Anne", credit=12)
    assert changes(text) == [("crm", "1: name 'Anne' becomes 'Ann'")]
    assert changes(text.replace(DATABASE, "") + DATABASE) == [("shop", "1: name 'Ann' becomes 'Anne'")]


@pytest.mark.long
@pytest.mark.parametrize("direction", ["out", "both"])
def test_a_restored_hub_does_not_create_a_record_again_unasked(shop, hub, tmp_path, direction):
    source = shop.flow().replace('"both"', '"in"')
    text = shop.file(MATCH if direction == "both" else "", direction=direction, more=source)

    def insert(name):
        shop.run(f"INSERT INTO customers (email, name) VALUES ('{name}@x', '{name}')")
        until(lambda: name in shop.names()[1], SECONDS)

    with crdtsync.open(tmp_path / "node") as node, ready(hub(text, node=node)):
        insert("Di")
    shutil.copytree(tmp_path / "node", tmp_path / "older")
    with crdtsync.open(tmp_path / "node") as node, ready(hub(text, node=node)) as running:
        insert("Ed")
        until_healthy(running)
    with crdtsync.open(tmp_path / "older") as node, hub(text, node=node) as running:
        store, waiting = running.pipeline.state, state.DEAD_LETTERS
        if direction == "both":
            until(lambda: rows(running, state.OPEN_CONFLICTS), SECONDS)
            (question,) = rows(running, state.OPEN_CONFLICTS)
            actions.resolve(store, question["id"], side="shop", by="test", reason="Checked.")
        until(lambda: rows(running, waiting) or shop.names()[1].count("Ed") > 1, SECONDS)
        assert shop.names()[1].count("Ed") == 1
        (letter,) = rows(running, waiting)
        assert "The hub was restored" in letter["reason"]
        del shop.rest.items[next(id for id, each in shop.rest.items.items() if each["name"] == "Ed")]
        letters.replay(store, [letter["id"]])
        insert("Flo")
        until(lambda: shop.names()[1].count("Ed") == 1 and not rows(running, waiting), SECONDS)
