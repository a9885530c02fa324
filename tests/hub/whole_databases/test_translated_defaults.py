"""A column's default is no edit and no lost value, even if the flow reads another value from it."""

import pytest

from crdtsync.hub.connectors.sql.connector import SqlConnector
from crdtsync.hub.connectors.sqlite.database import Busy
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.kinds.conftest import database
from tests.hub.whole_databases.databases import status_of
from tests.hub.whole_databases.sites import TWO_WAY, has, site
from tests.hub.whole_databases.test_lossy_migrations import answer, ends_well, questions
from tests.hub.whole_databases.test_lost_columns import ADD, DROP, KEYED, MAPPED, ROWS, both_keep
from tests.hub.whole_databases.test_migrations import SQLITE

pytestmark = pytest.mark.long

__all__ = ["database", "site"]

WORDS = {7: "large", 1: "small", 2: "medium", None: "unknown"}
CODES = {word: code for code, word in WORDS.items()}


def with_words(values, _):
    return values | {"volume": WORDS[values["volume"]]}


def with_codes(data, _):
    return data | {"size": CODES[data["size"]]}


def with_title_and_words(values, row):
    return with_words(values, row) | {"title": values["title"].upper()}


def with_name_and_codes(data, record):
    return with_codes(data, record) | {"name": data["name"].lower()}


TRANSLATIONS = {
    "codes": "adapt.codes.size = { large = 7, small = 1, medium = 2 }",
    "cents": 'adapt.cents = ["size"]',
    "transform": f'transform = "{__name__}:with_words"\ntransform_out = "{__name__}:with_codes"',
    "whole row": f'transform = "{__name__}:with_title_and_words"\ntransform_out = "{__name__}:with_name_and_codes"',
    "lookup": 'adapt.lookups.size = { table = "sizes", id = "id", value = "word" }',
}
SIZES = (
    "CREATE TABLE sizes (id int PRIMARY KEY, word text)",
    "INSERT INTO sizes VALUES (7, 'large'), (1, 'small'), (2, 'medium')",
)
PEERS = MAPPED.replace('table_like = "main"\n', "")


def start(site, hub, translation, rule="DEFAULT 7", flows=PEERS):
    source, target = site.prepare(SQLITE, TWO_WAY, f"CREATE TABLE item ({KEYED} {rule})", both_migrate=True)
    source.run(*SIZES, "INSERT INTO item (id, name) VALUES (1, 'a'), (2, 'b')")
    target.run(*SIZES)
    flows = flows.replace("map = {", f"{TRANSLATIONS.get(translation, '')}\nmap = {{")
    site.running = hub(site.file.read_text().partition("\n[[flows]]")[0] + flows)
    has(target, ROWS, source.run(ROWS))
    return source, target


@pytest.mark.parametrize(
    ("translation", "side", "size"),
    [(each, "source", 7) for each in ("codes", "cents", "transform")]
    + [(each, "hub", 1) for each in ("codes", "cents", "transform", "lookup")],
)
def test_a_default_that_the_flow_translates_is_no_lost_value(site, hub, translation, side, size):
    source, target = start(site, hub, translation)
    source.run("CREATE INDEX names ON item (name)", "UPDATE item SET name = 'x' WHERE id = 1")
    both_keep(site, [(1, "x", 7), (2, "b", 7)])

    source.run("ALTER TABLE item RENAME name TO label", "UPDATE item SET size = 1 WHERE id = 2")
    both_keep(site, [(1, "x", 7), (2, "b", 1)])
    source.run(DROP, f"{ADD} DEFAULT 7")
    until(lambda: "emptied" in str(status_of(site.running)), 30)
    assert target.run(ROWS) == [(1, "x", 7), (2, "b", 1)]
    assert "size of item has lost its values" in answer(site, side)["cause"]
    both_keep(site, [(1, "x", 7), (2, "b", size)])


@pytest.mark.parametrize(
    ("translation", "rule"),
    [("codes", "DEFAULT 7"), ("lookup", "DEFAULT 7"), ("whole row", "DEFAULT 7"), ("transform", "")],
)
def test_the_values_come_back_except_where_the_application_has_entered_another(site, hub, translation, rule):
    source, _ = start(site, hub, translation, "DEFAULT 1")
    site.becomes_healthy()
    source.run(DROP, f"{ADD} {rule}", "UPDATE item SET size = 2 WHERE id = 1")
    answer(site, "hub")
    both_keep(site, [(1, "a", 2), (2, "b", 1)])


def test_the_values_of_a_personal_field_come_back(site, hub):
    fields = "[entities.item]\nfields = { title = {}, volume = { pii = true } }\n"
    flows = PEERS.replace("[entities.item]\n", fields).replace("map =", "pii = true\nmap =")
    source, _ = start(site, hub, "", flows=f"\n[hub]\npii_key = '{'A' * 43}='\n{flows}")
    source.run("UPDATE item SET size = 1 WHERE id = 2")
    both_keep(site, [(1, "a", 7), (2, "b", 1)])
    source.run(DROP, f"{ADD} DEFAULT 7")
    answer(site, "hub")
    both_keep(site, [(1, "a", 7), (2, "b", 1)])


def test_a_lost_amount_is_noticed_that_has_the_digits_of_the_default_in_cents(site, hub):
    source, _ = start(site, hub, "cents")
    source.run("UPDATE item SET size = 700 WHERE id = 2")
    both_keep(site, [(1, "a", 7), (2, "b", 700)])
    source.run(DROP, f"{ADD} DEFAULT 7")
    answer(site, "hub")
    both_keep(site, [(1, "a", 7), (2, "b", 700)])


@pytest.mark.parametrize("translation", TRANSLATIONS)
def test_a_table_with_such_a_default_gets_an_index_and_another_name_without_a_question(site, hub, translation):
    source, target = start(site, hub, translation)
    source.run("CREATE INDEX names ON item (name)", "UPDATE item SET name = 'x' WHERE id = 1")
    both_keep(site, [(1, "x", 7), (2, "b", 7)])
    source.run("ALTER TABLE item RENAME TO article", "UPDATE article SET name = 'y' WHERE id = 1")
    has(target, ROWS, [(1, "y", 7), (2, "b", 7)])
    ends_well(site)


def test_a_person_is_asked_if_a_flow_cannot_read_the_table_that_has_lost_a_column(site, hub):
    """A flow with `adapt` still has the table's former name, and no retry would change that."""
    source, _ = start(site, hub, "codes")
    source.run("UPDATE item SET size = 1 WHERE id = 2")
    both_keep(site, [(1, "a", 7), (2, "b", 1)])
    source.run(DROP, f"{ADD} DEFAULT 7", "ALTER TABLE item RENAME TO article")
    until(lambda: "size of item has lost its values" in str(questions(site)), 30)


def test_a_lock_raises_no_question_while_the_hub_reads_what_a_default_stands_for(site, hub, monkeypatch):
    source, _ = start(site, hub, "whole row")
    site.becomes_healthy()
    look_up, locks = SqlConnector.look_up, [Busy("The database is locked.")]

    def locked_once(*arguments):
        if locks:
            raise locks.pop()
        return look_up(*arguments)

    monkeypatch.setattr(SqlConnector, "look_up", locked_once)
    source.run("CREATE INDEX names ON item (name)")
    until(lambda: not locks, 30)
    source.run("UPDATE item SET name = 'x' WHERE id = 1")
    both_keep(site, [(1, "x", 7), (2, "b", 7)])


@pytest.mark.parametrize("translation", ["codes", "cents", "transform", "lookup"])
def test_the_default_of_a_new_column_replaces_no_value_of_the_other_database(site, hub, translation):
    both = site.prepare(SQLITE, TWO_WAY, "CREATE TABLE item (id int PRIMARY KEY, name text)", both_migrate=True)
    for each in both:
        each.run(*SIZES)
    site.source.run("INSERT INTO item VALUES (1, 'a'), (2, 'b'), (3, 'c')")
    systems = site.file.read_text().partition("\n[[flows]]")[0]
    site.running = hub(systems + PEERS.replace(', volume = "size"', ""))
    has(site.target, "SELECT count(*) FROM item", [(3,)])
    site.target.run(f"{ADD} DEFAULT 7", "UPDATE item SET size = 1 WHERE id = 2")
    clock.sleep(20)
    site.source.run(f"{ADD} DEFAULT 7")
    clock.sleep(20)
    site.stop()
    site.running = hub(systems + PEERS.replace("map = {", f"{TRANSLATIONS.get(translation, '')}\nmap = {{"))
    both_keep(site, [(1, "a", 7), (2, "b", 1), (3, "c", 7)])


def test_a_counter_in_cents_counts_a_sale_from_before_its_first_copy(site, hub):
    source, target = site.prepare(SQLITE, TWO_WAY, f"CREATE TABLE item ({KEYED})", both_migrate=True)
    for each in source, target:
        each.run("INSERT INTO item VALUES (1, 'a', 700)")
    flows = PEERS.replace("map = {", f"{TRANSLATIONS['cents']}\nmap = {{")
    flows = flows.replace("[entities.item]", '[entities.item]\nfields.volume = { merge = "sum", type = "decimal" }')
    site.running = hub(site.file.read_text().partition("\n[[flows]]")[0] + flows)
    clock.virtual.may_step = lambda task: not task.name.startswith("scan/branch")
    clock.sleep(5)
    target.run("UPDATE item SET size = size - 100")
    clock.sleep(5)
    clock.virtual.may_step = lambda task: True
    both_keep(site, [(1, "a", 600)])
