"""A number whose latest edit wins keeps exactly the amount that a counter would have had more."""

import pytest

from crdtsync.hub.config.counters import store_answer
from crdtsync.hub.connector import Unavailable
from crdtsync.hub.records.counter_forms import Forms, store_forms
from crdtsync.hub.recovery.lost_time import RESTORED
from crdtsync.hub.recovery.open_gaps import note_gap
from crdtsync.hub.stages.merge.lost_updates import LOST
from crdtsync.hub.stages.merge.oversold import suspects
from tests.hub.clock import clock
from tests.hub.driven import as_echo, hub_file

ROWS = {"K": {"n": 10}}
QUESTION = [("counter", "n")]


def sell_at_once(hub, a=7, b=9, order="ab"):
    hub.a.put("K", n=a)
    hub.b.put("K", n=b)
    for name in order:
        getattr(hub, name).read()
    hub.sync()
    return hub


@pytest.mark.parametrize("order", ["ab", "ba"])
@pytest.mark.parametrize(("a", "b", "lost"), [(7, 9, -3), (9, 9, -1)])
def test_the_lost_amount_is_kept_and_logged_and_raises_the_question(driven, order, a, b, lost):
    hub = sell_at_once(driven(rows=ROWS), a, b, order)
    assert (hub.rows(LOST), hub.questions, hub.closed) == ([{"n": lost}], QUESTION, [("n", "merged")])
    assert "unknown" not in hub.open_conflicts[0]["cause"]


def test_lost_amounts_add_up_and_follow_a_rename(driven):
    hub = sell_at_once(sell_at_once(driven(rows=ROWS)), 5, 8)
    hub.a.read(hub.a.move("K", "M"))
    assert dict(hub.store.rows.items(LOST)) == {"item/M": {"n": -7}}


def test_a_deletion_ends_the_lost_amounts(driven):
    hub = sell_at_once(driven(rows=ROWS))
    hub.a.read(hub.a.delete("K"))
    assert hub.rows(LOST) == []


def test_edits_in_turn_lose_nothing(driven):
    hub = driven(rows=ROWS)
    hub.stand(systems="a")  # which keeps the record expanded
    for table, n in (hub.a, 7), (hub.b, 6), (hub.a, 2):
        table.put("K", n=n)
        hub.sync()
    assert (hub.rows(LOST), hub.questions, hub.closed) == ([], [], [])


@pytest.mark.parametrize(("is_counter", "amounts"), [(True, [{"n": -3}]), (False, [])])
def test_after_the_answer_nothing_is_asked_and_only_a_counter_keeps_amounts(driven, is_counter, amounts):
    hub = driven(rows=ROWS)
    store_answer(hub.store, "item", "n", is_counter=is_counter)
    assert (sell_at_once(hub).rows(LOST), hub.questions) == (amounts, [])


@pytest.mark.parametrize(
    ("entity", "b"),
    [
        ("fields = { n = 'lww' }", "both"),
        ("fields = { n = 'max' }", "both"),
        ("", "in"),
        ("", "both\nmap = { n = 'n' }\nread_only = ['n']"),
    ],
)
def test_a_stated_policy_or_a_system_that_never_gets_the_number_loses_nothing(driven, entity, b):
    hub = driven(entity, a="both", b=b, rows=ROWS)
    hub.b.read(hub.b.put("K", n=10))
    assert (sell_at_once(hub).rows(LOST), hub.questions) == ([], [])


def test_a_forgotten_delivery_is_no_lost_update(driven):
    hub = driven()
    hub.a.backfill(**ROWS)
    hub.b.backfill(**ROWS)
    hub.a.put("K", n=7)
    hub.b.read(as_echo(hub.b.put("K", n=7)), follows_failure=True)
    hub.sync()
    assert (hub.rows(LOST), hub.questions) == ([], [])


def test_edits_from_before_the_hubs_restore_are_no_lost_updates(driven):
    hub = driven(rows=ROWS)
    hub.store.rows.put(RESTORED, clock.time() + 1.5)
    assert (sell_at_once(hub).rows(LOST), hub.questions) == ([], [])


def test_a_services_write_can_lose_an_update(driven):
    hub = driven(rows=ROWS)
    hub.a.put("K", n=7)
    hub.write_through_the_api("K", n=9)
    hub.sync()
    assert hub.rows(LOST) == [{"n": -3}]


@pytest.mark.parametrize(("is_concurrent", "questions"), [(True, QUESTION), (False, [])])
def test_the_question_says_that_amounts_which_another_node_has_read_are_unknown(driven, is_concurrent, questions):
    hub = driven(rows=ROWS)
    hub.a.read(hub.a.put("K", n=7))
    if not is_concurrent:
        hub.sync()
    hub.stand(merging=False, systems="b")
    hub.b.read(hub.b.put("K", n=9))
    hub.stand(systems="a")
    hub.merge("K")
    assert (hub.rows(LOST), hub.questions) == ([], questions)
    assert all("unknown" in row["cause"] for row in hub.open_conflicts)


@pytest.mark.parametrize(
    ("totals", "reason", "names"),
    [
        ({"stock": -1, "sold": 5}, "refused", ["stock"]),
        ({"stock": -1, "sold": 5}, "check sold_max", ["sold"]),
        ({"stock": 0, "sold": 5}, "refused", ["stock", "sold"]),
        ({"stock": None, "sold": -5}, "refused", ["sold"]),
    ],
)
def test_a_refusal_is_blamed_on_the_counter_that_it_names_or_that_is_negative(totals, reason, names):
    assert list(suspects(totals, reason)) == names


# -- a change of the policy

PLAIN, COUNTER = "fields = { n = 'lww' }", "fields = { n = 'sum' }"


def switch(hub, before, after):
    store_forms(hub.store, hub.pipeline.config.entities["item"], Forms({"n"} if before == COUNTER else set(), set()))
    hub.restart(hub_file(after))


@pytest.mark.parametrize(("before", "after", "value", "last"), [(PLAIN, COUNTER, 9, 12), (COUNTER, PLAIN, 6, 8)])
@pytest.mark.parametrize("is_merged", [True, False])
def test_a_switch_keeps_the_value_and_later_edits_follow_the_new_policy(driven, before, after, value, last, is_merged):
    hub = driven(before, rows=ROWS)
    hub.stand(merging=is_merged, systems="ab")
    sell_at_once(hub)
    switch(hub, before, after)
    hub.stand(systems="ab")
    for _ in range(2):
        with hub.pipeline.work() as work:
            work.record("item", "K")
    hub.assert_everywhere(K={"n": value})
    sell_at_once(hub, value + 1, value + 2).assert_everywhere(K={"n": last})


def test_a_switch_keeps_a_persons_and_a_services_values(driven):
    manual = "fields = { n = 'manual' }"
    hub = sell_at_once(driven(manual, rows=ROWS | {"L": {"n": 1}}))
    hub.resolve(value=20)
    hub.write_through_the_api("L", n=30)
    hub.sync()
    switch(hub, manual, COUNTER)
    hub.a.put("K", n=21)
    hub.a.put("L", n=31)
    hub.assert_everywhere(K={"n": 21}, L={"n": 31})


def find_after_gap(hub, **values):
    """Let each system's row get a value in a lost log, and show it to the hub as verification does."""
    for name in values:
        note_gap(hub.store, f"{name}.item", "lost", "The log is lost.")
    for name, value in values.items():
        table = getattr(hub, name)
        table.put("K", n=value)
        table.read(kind="scan", flow=table.flow.name)
    hub.sync()


def test_a_value_that_was_found_before_a_switch_raises_no_question_about_the_counter(driven):
    hub = driven(PLAIN, rows=ROWS)
    hub.a.put("K", n=9)
    hub.sync()
    find_after_gap(hub, b=7)
    hub.assert_everywhere(K={"n": 7})
    switch(hub, PLAIN, COUNTER)
    sell_at_once(hub, 6, 5)
    assert hub.questions == []
    hub.assert_everywhere(K={"n": 4})


def test_a_question_about_found_values_outlasts_a_switch_and_offers_the_rows(driven):
    hub = driven(PLAIN, rows=ROWS)
    find_after_gap(hub, a=7, b=9)
    assert hub.questions == [("manual", "n")]
    switch(hub, PLAIN, COUNTER)
    hub.a.put("K", n=6)
    hub.sync()
    (question,) = hub.open_conflicts
    assert [side["value"] for side in question["sides"] if side["system"] == "a"] == [6]
    hub.resolve(value=5)
    hub.assert_everywhere(K={"n": 5})
    sell_at_once(hub, 4, 3).assert_everywhere(K={"n": 2})


@pytest.mark.parametrize("merging", [True, False])
def test_a_node_that_cannot_convert_a_record_stores_no_edit_of_it(driven, merging):
    hub = sell_at_once(driven(PLAIN, rows=ROWS))
    switch(hub, PLAIN, COUNTER)
    hub.stand(merging=merging, systems="a")
    with pytest.raises(Unavailable, match="has changed"):
        hub.a.read(hub.a.put("K", n=8))
    assert hub.records == {"K": {"n": 9}}


def test_a_switch_that_is_taken_back_half_way_converts_the_records_again(driven):
    hub = sell_at_once(driven(PLAIN, rows=ROWS))
    switch(hub, PLAIN, COUNTER)
    sell_at_once(hub, 10, 11)
    hub.restart(hub_file(PLAIN))
    with hub.pipeline.work() as work:
        work.record("item", "K").touch(None)
    hub.assert_everywhere(K={"n": 12})
