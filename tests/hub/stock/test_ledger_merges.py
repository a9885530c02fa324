"""A stock level is its latest count and the movements after it, and the change log says what has moved it."""

import pytest

from crdtsync.hub.stages.merge import posts
from tests.hub.clock import clock
from tests.hub.driven import hub_file
from tests.hub.helpers import flow

SALES = "[systems.s]\ntype = 'tests.hub.fakes:Log'" + flow(
    "s", "in", "key = 'sku'\nmovements = { field = 'n', sign = -1 }"
)
ROWS = {"K": {"x": 1, "n": 10}}


def start(driven, options="", rows=ROWS, **flows):
    entity = f"fields = {{ x = 'lww', n = {{ merge = 'ledger'{options} }} }}"
    return driven(entity, **flows or {"a": "in", "b": "in"}, more=SALES, rows=rows)


def sale(hub, amount, key="K", **marks):
    return hub.s.emit(f"sale {hub.s.log.version}", {"sku": key, "amount": amount}, **marks)


def level(hub, key="K"):
    return hub.merged(key).values.get("n")


def steps(hub):
    moved = (each for each in hub.changes if each.movement)
    return [(each.system, each.old["n"], each.new["n"], each.movement.is_count) for each in moved]


def test_a_count_supersedes_just_the_sales_before_it(driven):
    hub = start(driven)
    sale(hub, 1)
    hub.a.put("K", n=50)
    sale(hub, 2)
    hub.a.read()
    hub.s.read()
    assert (level(hub), steps(hub)) == (48, [("a", 10, 50, True), ("s", 50, 48, False)])


def test_a_count_that_is_read_late_keeps_the_sales_after_it(driven):
    hub = start(driven)
    hub.a.put("K", n=50)
    hub.s.read(sale(hub, 2), sale(hub, 3))
    hub.a.read()
    assert steps(hub) == [("s", 10, 8, False), ("s", 8, 5, False), ("a", 5, 45, True)]


def test_an_earlier_count_does_not_replace_a_later_one(driven):
    hub = start(driven)
    hub.b.put("K", n=30)
    hub.a.read(hub.a.put("K", n=50))
    hub.b.read()
    assert (level(hub), hub.merged("K").winners["n"].system) == (50, "a")


def test_a_count_that_a_backfill_has_found_is_not_posted_again(driven):
    hub = start(driven, rows={})
    hub.s.read(sale(hub, 1))
    hub.a.backfill(**ROWS)
    hub.s.read(sale(hub, 2))
    hub.a.read(hub.a.put("K", x=2))
    assert level(hub) == 8


def test_a_null_is_no_count(driven):
    hub = start(driven)
    hub.a.read(hub.a.put("K", n=None))
    hub.s.read(sale(hub, 2))
    assert level(hub) == 8


def test_a_nullable_level_ends_and_starts_again_with_the_next_count(driven):
    hub = start(driven, ", nullable = true, min = 0")
    hub.s.read(sale(hub, 12))
    hub.a.read(hub.a.put("K", n=None))
    hub.s.read(sale(hub, 2))
    assert (level(hub), hub.questions) == (None, [])
    hub.b.read(hub.b.put("K", n=5))
    assert level(hub) == 5


def test_a_null_from_the_start_or_before_a_count_ends_no_level(driven):
    hub = start(driven, ", nullable = true")
    hub.b.read(hub.b.put("K", n=None))
    assert level(hub) == 10
    hub.a.put("K", n=None)
    hub.b.read(hub.b.put("K", n=7))
    hub.a.read()
    assert level(hub) == 7


def test_a_services_count_starts_an_ended_level_again(driven):
    hub = start(driven, ", nullable = true")
    hub.a.read(hub.a.put("K", n=None))
    clock.sleep(1)
    hub.node.map("item:K").ledger("n").count(7)
    hub.merge("K")
    assert level(hub) == 7


def test_a_level_below_the_least_is_remembered_until_it_recovers(driven):
    hub = start(driven, ", min = 0")
    for amount, shown, questions in (12, 0, 1), (-1, 0, 1), (-4, 3, 0):
        hub.s.read(sale(hub, amount))
        assert (level(hub), len(hub.questions)) == (shown, questions)
    assert [step[1:3] for step in steps(hub)] == [(10, 0), (0, 0), (0, 3)]


def test_an_answer_about_a_negative_level_is_a_count(driven):
    hub = start(driven, ", min = 0")
    hub.s.read(sale(hub, 12))
    hub.resolve(value=4)
    assert (level(hub), hub.questions, steps(hub)[-1]) == (4, [], ("resolution", 0, 4, True))


@pytest.mark.parametrize("is_count", [False, True])
def test_what_a_service_has_posted_is_not_logged_as_a_sale(driven, is_count):
    hub = start(driven)
    clock.sleep(1)
    ledger = hub.node.map("item:K").ledger("n")
    ledger.count(15) if is_count else ledger.post("receipt", 5)
    hub.s.read(sale(hub, 2))
    assert steps(hub) == [("store", 10, 15, is_count), ("s", 15, 13, False)]


def test_a_services_count_from_a_fast_clock_blocks_no_later_count(driven):
    hub = start(driven)
    hub.node.map("item:K").ledger("n").count(15, at=clock.time() + 3)
    hub.merge("K")
    assert hub.merged("K").time_of("n") <= clock.time()


def test_a_plain_number_from_a_service_opens_the_ledger(driven):
    hub = start(driven, rows={})
    hub.write_through_the_api("K", x=1, n=10)
    hub.s.read(sale(hub, 2))
    assert hub.records == {"K": {"x": 1, "n": 8}}


def test_where_no_system_counts_only_the_first_level_is_taken(driven):
    hub = start(driven, a="in\ncounts = false")
    hub.a.read(hub.a.put("K", x=2, n=50))
    assert level(hub) == 10


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_an_opening_count_replaces_a_count_that_a_backfill_has_found(driven, order):
    hub = start(driven, rows={}, a="in", b="in\ncounts = false\nopening_count = true")
    for name in order:
        getattr(hub, name).backfill(K={"x": 1, "n": {"a": 10, "b": 7}[name]})
    assert level(hub) == 7
    hub.a.read(hub.a.put("K", n=50))
    hub.b.read(hub.b.put("K", x=2, n=6))
    assert level(hub) == 50


def test_a_rename_takes_the_movements_along_and_later_ones_follow(driven):
    hub = start(driven)
    hub.s.read(sale(hub, 1), sale(hub, 1), sale(hub, 1))
    hub.a.read(hub.a.move("K", "M"))
    hub.node.map("item:K").ledger("n").post("offline till", -2)
    hub.merge("K")
    hub.merge("M")
    assert hub.records == {"M": {"x": 1, "n": 5}}


@pytest.mark.parametrize("batches", range(3))
def test_a_kill_among_the_batches_of_movements_doubles_none(driven, monkeypatch, batches):
    monkeypatch.setattr(posts, "BATCH_BYTES", 1)
    hub = start(driven)
    page = [sale(hub, 1), sale(hub, 2)]
    hub.is_killed(hub.s.read, after_batches=batches)
    hub.s.read(*page)
    hub.merge("K")
    assert level(hub) == 7


@pytest.mark.parametrize("is_count_first", [True, False])
@pytest.mark.parametrize(("side", "result"), [("later", 48), ("hub", 50)])
def test_a_sale_from_the_second_of_a_count_is_asked_about_once(driven, is_count_first, side, result):
    hub = start(driven)
    count = hub.a.put("K", n=50)
    count.time = count.time // 1 + 0.5
    sale(hub, 2, time=count.time // 1)
    for table in (hub.a, hub.s) if is_count_first else (hub.s, hub.a):
        table.read()
    assert (level(hub), hub.questions) == (50, [("unexplained", "n")])
    hub.resolve(side=side)
    hub.merge("K")
    assert (level(hub), hub.questions) == (result, [])


def test_the_question_about_such_a_sale_lapses_with_the_next_count(driven):
    hub = start(driven)
    count = hub.a.put("K", n=50)
    count.time = count.time // 1 + 0.999
    hub.a.read()
    hub.s.read(sale(hub, 2, time=count.time - 0.3))
    assert hub.questions == [("unexplained", "n")]
    hub.a.read(hub.a.put("K", n=60))
    assert (level(hub), hub.questions) == (60, [])


def test_a_ledger_that_gets_locations_keeps_its_level_in_the_first(driven):
    hub = start(driven)
    hub.s.read(sale(hub, 2))
    entity = "fields = { x = 'lww', n = { merge = 'ledger', locations = ['north', 'south'] } }"
    hub.restart(hub_file(entity, a="in\nmap = { x = 'x', n_north = 'n' }", b="in\nmap = { n_south = 'n' }"))
    hub.merge("K")
    hub.a.backfill()
    assert hub.records["K"] == {"x": 1, "n": 8, "n_north": 8, "n_south": 0}
    hub.b.read(hub.b.put("K", n=5))
    assert (hub.records["K"]["n"], hub.merged("K").winners["n"].system) == (13, "b")


def test_a_sale_of_a_withdrawn_record_is_logged_as_such(driven):
    hub = start(driven, a="in\nwhere = 'x'", b="out")
    hub.a.read(hub.a.put("K", x=None))
    hub.s.read(sale(hub, 2))
    assert (steps(hub), hub.changes[-1].was_withdrawn) == ([("s", 10, 8, False)], True)


def test_a_sale_does_not_revive_a_deleted_record(driven):
    hub = start(driven)
    hub.a.read(hub.a.delete("K"))
    hub.s.read(sale(hub, 2))
    hub.merge("K")
    assert (hub.merged("K").exists, hub.changes[-1].kind) == (False, "delete")


def test_the_level_that_the_hub_has_written_is_no_opening_count(driven):
    hub = start(driven, rows={}, a="in", b="both\ncounts = false\nopening_count = true")
    hub.a.backfill(**ROWS)
    hub.sync()
    hub.s.read(sale(hub, 2))
    hub.a.read(hub.a.put("K", x=2))
    assert level(hub) == 8
