"""Which of a database's transactions the counter log keeps, and which of their changes count as evidence."""

from dataclasses import replace
from datetime import date
from decimal import Decimal

import pytest

from crdtsync.hub.stages.inbound.counter_evidence import digest_of
from crdtsync.hub.store.logs import counter_log
from tests.hub.clock import clock
from tests.hub.helpers import flow
from tests.hub.scripted import deletion, row, system

FILE = "[entities.item]\nresource = 'item'\nfields = { stock = 'sum', name = 'lww', price = 'lww' }\n"
FILE += "[entities.sale]\nresource = 'sale'\n"
FILE += "".join(system(name, "Stream") + flow(name, "both") + flow(name, "both", entity="sale") for name in "ab")


def item(stock, id="1", type="update", **fields):
    return replace(row(id, "item", **{"stock": stock, "name": "Lamp", "price": 5} | fields), type=type)


def sale(id="1", type="update", **fields):
    return replace(row(id, "sale", **{"state": "open", "updated_at": 1} | fields), type=type)


@pytest.fixture
def log(stages):
    """`log(events)` reads them as one transaction, and returns the moves and the changed fields of all entries."""
    stages.start(FILE)
    for route, events in zip(stages.intake("a").routes, ([item(10), item(10, "2")], [sale()]), strict=True):
        stages.read("a", *events, kind="scan", baseline=True, flow=route.flow.name)

    def read(*events, transaction="t", **origin):
        dated = (replace(each, transaction=transaction, time=each.time or clock.time()) for each in events)
        stages.read("a", *dated, **origin)
        pages = (
            stages.store.rows.load(key, counter_log.decode_page) for key in counter_log.page_keys(stages.store, "a")
        )
        entries = [entry for page in pages for entry in page]
        moves = [(each.amount, each.manner.name.lower()) for entry in entries for each in entry.moves]
        return moves, [each.entity for entry in entries for each in entry.changes]

    return read


NOTHING, WITH_SALE = ([], []), ([(-3, "accompanied")], ["sale"])
TRANSACTIONS = {
    "a bare update": ([item(7)], ([(-3, "alone")], [])),
    "a step of one": ([item(11)], NOTHING),
    "two steps": ([item(7), item(5)], ([(-3, "alone"), (-2, "alone")], [])),
    "a transfer": ([item(7), item(13, "2")], NOTHING),
    "a changed state": ([item(7), sale(state="paid")], WITH_SALE),
    "a deletion": ([item(7), deletion("1", "sale", type="delete")], WITH_SALE),
    "a new row": ([item(7), sale("2", "insert")], WITH_SALE),
    "a row that is inserted again": ([item(7), deletion("1", "sale", type="delete"), sale(type="insert")], NOTHING),
    "only bookkeeping": ([item(7), sale(updated_at=2)], NOTHING),
    "a number in the counter's row": ([item(7, price=6), sale()], NOTHING),
    "a text in the counter's row": ([item(7, name="Sold"), sale()], ([(-3, "accompanied")], ["item"])),
    "that text beside a new row": ([item(7, name="Sold"), sale("2", "insert")], WITH_SALE),
    "a new row in a table of its own": (
        [item(7), sale("2", "insert"), replace(row("1", "own"), type="insert")],
        NOTHING,
    ),
    "a replaced row": ([item(7, type="insert")], ([(-3, "replaced")], [])),
    "a replaced row that a sale names": ([item(7, type="insert"), sale("2", "insert", item="1")], WITH_SALE),
    "the hub's own write": ([replace(item(7), own=True)], NOTHING),
    "an update after an echo": ([replace(item(20), own=True), item(17)], ([(-3, "alone")], [])),
    "an event that comes again": ([replace(item(7), version=1)], NOTHING),
    "a change without a move": ([item(10), sale(state="paid")], NOTHING),
}


@pytest.mark.parametrize("name", TRANSACTIONS)
def test_a_move_is_logged_with_the_changes_that_can_identify_it(log, name):
    events, logged = TRANSACTIONS[name]
    assert log(*events) == logged


def test_a_transaction_over_two_pages_is_one_entry_and_does_not_reach_into_the_next(log):
    assert log(item(7), is_unfinished=True) == NOTHING
    assert log(sale(state="paid")) == WITH_SALE
    assert log(item(5), transaction="u") == ([(-3, "accompanied"), (-2, "alone")], ["sale"])


@pytest.mark.parametrize(("pause", "logged"), [(0.05, WITH_SALE), (0.2, ([(-3, "alone")], []))])
def test_statements_without_a_transaction_belong_together_unless_a_pause_divides_them(log, pause, logged):
    now = clock.time()
    assert log(replace(item(7), time=now), replace(sale(state="paid"), time=now + pause), transaction="") == logged


@pytest.mark.parametrize("origin", [{"kind": "scan"}, {"attempts": 1}])
def test_only_the_stream_shows_transactions(log, origin):
    assert log(item(7), **origin) == NOTHING


def test_a_value_has_one_digest_in_every_kind_of_database():
    equal = [(1, 1.0, Decimal("1.00"), True), (date(2026, 1, 2), "2027-03-04 05:06:07"), ("1",), (None,), (10,)]
    digests = [set(map(digest_of, values)) for values in equal]
    assert (list(map(len, digests)), len(set.union(*digests)), digest_of("x" * 201)) == ([1] * 5, 5, None)
