"""A change of key that only a comparison has found competes with another system's, and a person decides."""

from itertools import count, permutations

import pytest

from crdtsync.hub.recovery.undated_keys import KEY
from crdtsync.hub.store.logs.verifications import CORRELATION
from tests.hub.branches.test_unmerged_edits import FIELDS, Sites

LAMP, DESK = {"x": "lamp"}, {"x": "desk"}


@pytest.fixture
def hub(driven):
    return driven(rows={"K": LAMP})


def found(table, old_key, key):
    """Change a key, and return a function that gives the hub the row as a comparison does at this moment."""
    event = table.move(old_key, key)
    event.correlation = CORRELATION
    return lambda: table.read(event, kind="scan", flow=table.flow.name)


def logged(table, old_key, key):
    event = table.move(old_key, key)
    return lambda: table.read(event)


def offered(hub):
    """Return by side the key that the only question's preview shows."""
    (question,) = hub.open_conflicts
    assert question["incident"] and question["field"] == KEY
    return {side["system"]: side["results"][0]["value"] for side in question["sides"]}


def dispute(hub):
    """The record has the key M of a, and b has changed it to N."""
    for read in logged(hub.b, "K", "N"), found(hub.a, "K", "M"):
        read()


@pytest.mark.parametrize("side", "ab")
@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.parametrize("other", [logged, found])
def test_the_answer_gives_the_key_of_its_preview(hub, other, order, side):
    reads = other(hub.b, "K", "N"), found(hub.a, "K", "M")
    for index in order:
        reads[index]()
    assert (keys := offered(hub)) == {"a": "M", "b": "N"}
    hub.resolve(side=side)
    assert (hub.records, hub.a.key_of(keys[side]), hub.b.key_of(keys[side])) == ({keys[side]: LAMP}, "M", "N")
    assert (hub.questions, hub.closed) == ([], [(KEY, "resolved")])


def test_edits_go_on_while_the_question_is_open_and_the_answer_moves_all_rows(hub):
    dispute(hub)
    hub.b.follow_rename("N", "M")
    hub.b.put("M", x="red")
    hub.assert_everywhere(M={"x": "red"})
    hub.resolve(side="b")
    for table in hub.a, hub.b:
        assert table.key_of("N") == "M"
        table.follow_rename("M", "N")
    hub.assert_everywhere(N={"x": "red"})


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_a_logged_change_after_the_comparison_wins_without_a_question(hub, order):
    reads = found(hub.a, "K", "M"), logged(hub.b, "K", "N")
    reads[order[0]]()
    reads[order[1]]()
    assert (hub.records, hub.questions) == ({"N": LAMP}, [])


def test_nobody_is_asked_if_the_row_had_followed_the_other_change(hub):
    logged(hub.b, "K", "N")()
    hub.a.read(hub.a.follow_rename("K", "N"))
    found(hub.a, "N", "M")()
    assert (hub.records, hub.questions) == ({"M": LAMP}, [])


def test_a_second_change_from_before_the_comparison_replaces_its_side(hub):
    reads = logged(hub.b, "K", "N"), logged(hub.b, "N", "O")
    for read in found(hub.a, "K", "M"), *reads:
        read()
    assert offered(hub) == {"a": "M", "b": "O"}


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_the_last_logged_change_and_the_found_one_are_sides_among_three_systems(driven, order):
    hub = driven(rows={"K": LAMP}, a="both", b="both", c="both")
    reads = logged(hub.c, "K", "O"), logged(hub.b, "K", "N"), found(hub.a, "K", "M")
    for index in order:
        reads[index]()
    assert offered(hub).items() >= {("a", "M"), ("b", "N")}


@pytest.mark.parametrize("change", [lambda table: table.move("M", "O"), lambda table: table.delete("M")])
def test_a_later_change_of_key_or_a_deletion_ends_the_question(hub, change):
    dispute(hub)
    hub.a.read(change(hub.a))
    assert (hub.questions, hub.closed) == ([], [(KEY, "lapsed")])


def test_a_value_and_a_key_that_another_record_has_taken_are_refused(hub):
    dispute(hub)
    hub.resolve(value="N")
    assert "Choose one of the sides" in hub.open_conflicts[0]["reason"]
    hub.b.read(hub.b.follow_rename("N", "M"))
    hub.a.read(hub.a.put("N", **DESK))
    hub.resolve(side="b")
    assert "Another record has the key 'N' now" in hub.open_conflicts[0]["reason"]
    assert hub.records == {"M": LAMP, "N": DESK}


def test_a_kill_leaves_the_answer_either_open_or_carried_out(driven):
    for batches in count():
        dispute(hub := driven(rows={"K": LAMP}))
        if not hub.is_killed(lambda hub=hub: hub.resolve(side="b"), after_batches=batches):
            break
        assert (list(hub.records), hub.questions) in ((["M"], [("manual", KEY)]), (["N"], []))
    assert batches and (hub.records, hub.questions) == ({"N": LAMP}, [])


@pytest.mark.parametrize("side", "ab")
@pytest.mark.parametrize("has_notice", [False, True], ids=["request", "notice"])
@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.parametrize("gap", "ab")
def test_the_office_asks_whichever_site_has_lost_its_log(driven, gap, order, has_notice, side):
    sites, keys = Sites(driven().node, FIELDS, {"K": {"x": "lamp", "n": 1}}), {"a": "M", "b": "N"}
    other = "ab".replace(gap, "")
    reads = logged(getattr(sites, other), "K", keys[other]), found(getattr(sites, gap), "K", keys[gap])
    for index in order:
        reads[index]()
        if has_notice:
            sites.merge()
            sites.branch.pipeline.follow_renames()
    for _ in range(2):
        sites.merge()
        sites.branch.pipeline.follow_renames()
    assert offered(sites.office) == keys
    sites.office.resolve(side=side)
    sites.assert_keys(**{keys[side]: ("lamp", "M", "N")})
