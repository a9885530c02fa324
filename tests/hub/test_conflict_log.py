"""Each edit that loses is logged once, and a question stays open exactly as long as it needs an answer."""

import pytest

from crdtsync.hub.records.merged import ConflictMark
from crdtsync.hub.runtime import requests
from crdtsync.hub.stages.merge.lost_updates import COUNTS
from crdtsync.hub.store import state
from tests.hub.driven import as_echo, hub_file, in_transaction

ROWS = {"K": {"x": 1, "y": 1}}
MANUAL = "fields = { x = 'manual', y = 'lww' }"
orders = pytest.mark.parametrize("order", ["ab", "ba"])


def read(hub, order):
    for name in order:
        getattr(hub, name).read()


def merge_all_fields(hub):
    with hub.pipeline.work() as work:
        work.record("item", "K").touch(None)


def edit_at_once(hub, a=2, b=3):
    hub.a.put("K", x=a)
    hub.b.put("K", x=b)
    hub.sync()
    return hub


def test_a_conflict_is_logged_and_counted_once(driven):
    hub = edit_at_once(driven(rows=ROWS), "red", "blue")
    (row,) = hub.rows(state.CLOSED_CONFLICTS)
    assert (row["winner"], row["value"], [side["value"] for side in row["sides"]]) == ("b", "blue", ["red", "blue"])
    merge_all_fields(hub)
    assert (hub.rows(state.CLOSED_CONFLICTS), hub.rows(COUNTS)) == ([row], [{"x": 1}])
    edit_at_once(hub, "green", "pink")
    assert (len(hub.closed), hub.rows(COUNTS)) == (2, [{"x": 2}])


def test_different_first_values_are_logged_but_not_counted_as_concurrent(driven):
    hub = driven("ask_above = false")
    hub.a.backfill(K={"x": "red"})
    hub.b.backfill(K={"x": "blue"})
    assert (hub.closed, hub.rows(COUNTS)) == ([("x", "merged")], [])


# -- edits that lose to a deletion


@orders
@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_an_edit_that_loses_to_a_deletion_is_logged_once(driven, order, is_deleted_first):
    hub = driven(rows=ROWS)
    changes = [lambda: hub.b.put("K", x="new"), lambda: hub.a.delete("K")]
    for change in changes[::-1] if is_deleted_first else changes:
        change()
    read(hub, order)
    (row,) = hub.rows(state.CLOSED_CONFLICTS)
    assert (row["field"], row["winner"], row["sides"][0]["value"]) == ("x", "a", "new")
    merge_all_fields(hub)
    hub.assert_everywhere()
    assert hub.rows(state.CLOSED_CONFLICTS) == [row]


def delivered(hub):
    hub.b.put("K", x="new")
    hub.sync()


def made_in_both(hub):
    hub.a.put("K", x="new")
    hub.b.put("K", x="new")
    read(hub, "ab")


def deleted_with_its_row(hub):
    hub.b.put("K", x="new")
    hub.b.delete("K")


def only_entered_again(hub):
    in_transaction(hub.b.delete("K"), hub.b.put("K", **ROWS["K"]))


def overwritten(hub):
    hub.b.put("K", x="new")
    hub.a.put("K", x="newer")
    hub.sync()


def only_echoed(hub):
    hub.b.read(as_echo(hub.b.put("K", x="new")), follows_failure=True)


@pytest.mark.parametrize(
    "edit", [delivered, made_in_both, deleted_with_its_row, only_entered_again, overwritten, only_echoed]
)
def test_a_deletion_logs_no_edit_that_it_has_not_destroyed(driven, edit):
    hub = driven(rows=ROWS)
    edit(hub)
    hub.b.read()
    before = hub.closed
    hub.a.delete("K")
    hub.assert_everywhere()
    assert hub.closed == before


def test_the_deletion_by_a_system_that_gets_no_edits_is_meant_for_all_earlier_ones(driven):
    hub = driven(a="in", b="both", rows=ROWS)
    hub.b.put("K", x="earlier")
    hub.a.delete("K")
    hub.b.put("K", y="later")
    read(hub, "ba")
    assert hub.closed == [("y", "merged")]


def test_an_edit_that_counts_again_leaves_the_log(driven):
    hub = driven(rows=ROWS)
    hub.a.read(hub.a.delete("K"))
    hub.b.read(hub.b.put("K", x="new"))
    assert hub.closed == [("x", "merged")]
    hub.a.read(hub.a.put("K", y=2))
    assert (hub.records, hub.closed) == ({"K": {"x": "new", "y": 2}}, [])


def test_an_edit_is_logged_although_the_record_was_created_again_before_it_was_read(driven):
    hub = driven(rows=ROWS)
    hub.b.put("K", x="new")
    hub.a.read(hub.a.delete("K"))
    hub.a.read(hub.a.put("K", x=5, y=5))
    hub.assert_everywhere(K={"x": 5, "y": 5})
    assert [(row["field"], row["winner"]) for row in hub.rows(state.CLOSED_CONFLICTS)] == [("x", "a")]


# -- questions


@pytest.fixture
def asking(driven):
    hub = edit_at_once(driven(MANUAL, rows=ROWS))
    assert (hub.questions, hub.records["K"]["x"], hub.b.rows["K"]["x"]) == ([("manual", "x")], 2, 3)
    return hub


def sides(hub):
    return [side["value"] for row in hub.open_conflicts for side in row["sides"]]


def test_a_further_edit_updates_the_same_question(asking):
    (before,) = asking.open_conflicts
    asking.a.put("K", x=4, y=2)
    asking.sync()
    assert ([row["id"] for row in asking.open_conflicts], sides(asking)) == ([before["id"]], [3, 4])
    assert asking.b.rows["K"] == {"x": 3, "y": 2}


def test_a_question_lapses_when_the_sides_agree(asking):
    asking.a.put("K", x=3)
    asking.assert_everywhere(K={"x": 3, "y": 1})
    assert (asking.questions, asking.closed) == ([], [("x", "lapsed")])


def test_a_question_lapses_with_its_record(asking):
    asking.a.delete("K")
    asking.assert_everywhere()
    assert asking.questions == []
    assert ("x", "lapsed") in asking.closed


def test_an_answer_is_logged_as_a_persons_and_outlasts_a_merge(asking):
    asking.resolve(value=7)
    merge_all_fields(asking)
    asking.assert_everywhere(K={"x": 7, "y": 1})
    assert (asking.closed, asking.history[-1]) == ([("x", "resolved")], ("update", "resolution", {"x": 7}))


def test_an_answer_does_not_outlast_the_records_deletion(asking):
    asking.resolve(value=7)
    asking.a.delete("K")
    asking.sync()
    asking.a.put("K", y=2)
    asking.assert_everywhere(K={"y": 2})


def test_an_edit_after_the_answer_raises_no_question(asking):
    asking.resolve(side="a")
    asking.sync()
    asking.b.put("K", x=8)
    asking.assert_everywhere(K={"x": 8, "y": 1})


def test_an_answer_wins_against_an_edit_from_a_fast_clock(driven):
    hub = driven(MANUAL, rows=ROWS)
    hub.a.put("K", x=2)
    hub.b.put("K", x=3).time += 100
    hub.sync()
    hub.resolve(side="a")
    hub.assert_everywhere(K={"x": 2, "y": 1})
    assert hub.merged("K").time_of("x") > hub.b.link("K").edits["x"].time


def test_an_older_edit_of_a_third_system_does_not_keep_a_question_open(driven):
    hub = driven(MANUAL, c="both", a="both", b="both", rows=ROWS)
    edit_at_once(hub)
    hub.a.put("K", x=3)
    hub.assert_everywhere(K={"x": 3, "y": 1})


def test_an_echo_updates_the_question_that_its_write_has_changed(driven):
    hub = driven(MANUAL, rows=ROWS)
    hub.b.put("K", x=3)
    hub.a.read(hub.a.put("K", x=2))
    hub.b.deliver()
    hub.sync()
    assert (hub.questions, sides(hub)) == ([("manual", "x")], [3, 2])


def test_a_new_policy_does_not_ask_about_a_conflict_that_the_old_one_has_decided(driven):
    hub = edit_at_once(driven(rows=ROWS), "red", "blue")
    hub.restart(hub_file(MANUAL))
    merge_all_fields(hub)
    assert hub.questions == []


def test_a_new_record_with_two_values_has_the_earlier_one_meanwhile(driven):
    hub = driven(MANUAL, a="in", b="in")
    hub.stand(merging=False, systems="ab")
    edit_at_once(hub)
    hub.stand(systems="ab")
    hub.merge("K")
    assert (hub.records, hub.questions) == ({"K": {"x": 2}}, [("manual", "x")])


@pytest.mark.parametrize(("is_concurrent", "questions"), [(True, [("manual", "x")]), (False, [])])
def test_a_second_writer_raises_a_question_only_by_a_concurrent_edit(driven, is_concurrent, questions):
    hub = driven("writer = 'a'", rows=ROWS)
    hub.a.put("K", x=2)
    if not is_concurrent:
        hub.sync()
    hub.b.put("K", x=3)
    hub.sync()
    assert hub.questions == questions


REVIEWED = "fields = { x = { review_above = 10 }, y = 'lww' }"


def test_a_large_change_waits_for_a_review_and_a_small_one_ends_that(driven):
    hub = driven(REVIEWED, rows=ROWS)
    hub.a.read(hub.a.put("K", x=50))
    assert (hub.records["K"]["x"], hub.questions, sides(hub)) == (1, [("review", "x")], [1, 50])
    hub.a.read(hub.a.put("K", x=5))
    assert (hub.records["K"]["x"], hub.questions, hub.closed) == (5, [], [("x", "lapsed")])


def test_a_reviewed_change_is_not_reviewed_again(driven):
    hub = driven(REVIEWED, rows=ROWS)
    hub.a.read(hub.a.put("K", x=50))
    hub.resolve(side="a")
    hub.assert_everywhere(K={"x": 50, "y": 1})
    assert hub.questions == []


def test_first_values_need_no_review(driven):
    hub = driven(f"ask_above = false\n{REVIEWED}")
    hub.b.backfill(K={"x": 1})
    hub.a.backfill(K={"x": 50})
    assert (hub.records, hub.questions) == ({"K": {"x": 50}}, [])


def inverse(candidates):
    return 12 // candidates[-1].value


def test_a_policy_that_fails_keeps_the_value_and_asks(driven):
    hub = driven(f"fields = {{ x = '{__name__}:inverse', y = 'lww' }}", a="in", rows=ROWS)
    hub.a.read(hub.a.put("K", x=0, y=2))
    assert (hub.records, hub.questions) == ({"K": {"x": 12, "y": 2}}, [("error", "x")])
    hub.a.read(hub.a.put("K", x=4))
    assert (hub.records["K"]["x"], hub.questions) == (3, [])


def test_an_answer_has_the_rank_of_the_systems_that_it_overrules(driven):
    hub = driven("fields = { x = { merge = 'rank', order = ['a', 'b'], review_above = 10 } }", rows={"K": {"x": 1}})
    hub.a.read(hub.a.put("K", x=50))
    hub.resolve(value=2)
    hub.sync()
    hub.b.put("K", x=3)
    hub.assert_everywhere(K={"x": 2})


def test_an_edit_that_would_win_for_ever_goes_with_its_field(driven):
    entity = "fields = { x = 'max', y = 'lww' }"
    hub = driven(entity, a="in", b="in", rows=ROWS)
    hub.b.read(hub.b.put("K", x=9, y=9))
    hub.restart(hub_file(entity, a="in", b="in\nmap = { z = 'z' }"))
    merge_all_fields(hub)
    assert hub.records == {"K": {"x": 1, "y": 9}}


# -- the questions of another node


def adopt(hub, mark):
    with hub.pipeline.work() as work:
        if mark.kind:
            hub.store.rows.put(state.OPEN_CONFLICTS + mark.id, {"id": mark.id, "field": "x", "kind": mark.kind})
        work.joined = {"other": "page"}
        record = work.record("item", "K")
        hub.pipeline.mergers["item"].conflicts.adopt(record, "x", mark)
        record.merged_changed = True
    return hub.merged("K").conflicts.get("x")


def test_another_nodes_question_is_taken_over(driven):
    hub, mark = driven(MANUAL, rows=ROWS), ConflictMark("theirs", "manual", 5)
    assert (adopt(hub, mark), hub.questions) == (mark, [("manual", "x")])
    assert (adopt(hub, mark), hub.questions) == (mark, [("manual", "x")])


def test_a_second_question_about_a_field_lapses(asking):
    own = asking.merged("K").conflicts["x"]
    assert adopt(asking, ConflictMark("theirs", "manual", 5)) == own
    assert ([row["id"] for row in asking.open_conflicts], asking.closed) == ([own.id], [("x", "lapsed")])
    assert adopt(asking, ConflictMark("answered", "", 1e12)) == own


def test_another_nodes_question_about_a_deleted_record_lapses(driven):
    hub = driven(MANUAL, rows=ROWS)
    requests.erase(hub.pipeline, "item", "K")
    adopt(hub, ConflictMark("theirs", "manual", 5))
    assert hub.questions == []


@pytest.mark.parametrize(("since", "kept"), [(4, "first"), (5, "first"), (6, "second"), (None, "first")])
def test_the_mark_of_the_latest_answer_is_kept(driven, since, kept):
    hub = driven(MANUAL, rows=ROWS)
    adopt(hub, ConflictMark("first", "", 5))
    assert adopt(hub, ConflictMark("second", "", since)).id == kept
