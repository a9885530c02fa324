"""Which edit of a field wins, and when that is a conflict."""

import pytest

from crdtsync.hub.records.merged import Decision, Merged
from crdtsync.hub.spec import Field
from crdtsync.hub.stages.merge.candidates import Editor, candidates_of
from crdtsync.hub.stages.merge.policies import RESOLUTION, Candidate, disagree, policy_of, replaces_rivals_null
from crdtsync.hub.store.links.edit import BLANK, EXISTS, INITIAL, NEVER, Edit
from crdtsync.hub.store.links.marks import Basis, Mark


def edit(time, value, old=None, after=NEVER):
    return Edit(time, value, old, after)


def order_of(a, b, *, name="x", marks=None, **merged):
    """Return the systems whose edits compete, with the winner last."""
    editors = [
        Editor(system, system, {name: each}, {name: marks[system]} if system in (marks or {}) else {})
        for system, each in {"a": a, "b": b}.items()
    ]
    return "".join(each.system for each in candidates_of(Merged(**merged), editors, name))


def cascade(time, *followed):
    return Mark(Basis.REPORTED, time, followed=followed)


ORDERS = {
    "the later edit wins": (edit(5, 1), edit(6, 2), {}, "ab"),
    "the first system wins a tie": (edit(5, 1), edit(5, 2), {}, "ba"),
    "a tie goes to the edit that replaced the other": (edit(5, 1), edit(5, 2, 1), {}, "ab"),
    "an exchange of values stays a tie": (edit(5, 1, 2), edit(5, 2, 1), {}, "ba"),
    "values do not overrule times": (edit(6, 1), edit(5, 2, 1), {}, "ba"),
    "values do not order first values": (edit(INITIAL, 1), edit(INITIAL, 2, 1), {}, "ba"),
    "a first value has replaced no null": (edit(5, None, 3), edit(5, 2), {}, "ba"),
    "values do not order a deletion": (edit(5, True), edit(5, False, True), {"name": EXISTS}, "ba"),
    "a null from the start yields": (edit(BLANK, None), edit(INITIAL, 2), {}, "b"),
    "one of such nulls stays": (edit(BLANK, None), edit(BLANK, None), {}, "a"),
    "a deletion voids the edits up to it": (edit(5, 1), edit(6, 2), {"deleted_at": 5}, "b"),
    "a deletion does not void itself": (edit(5, False), edit(4, True), {"deleted_at": 5, "name": EXISTS}, "ba"),
    "an echo loses a tie": (edit(5, 1), edit(5, 2), {"marks": {"a": Mark(Basis.ECHOED, 5)}}, "ab"),
    "the mark of another edit is ignored": (edit(5, 1), edit(5, 2), {"marks": {"a": Mark(Basis.ECHOED, 4)}}, "ba"),
    "a cascade yields to a real change": (edit(6, "R"), edit(5, "Q"), {"marks": {"a": cascade(6, 2, "P")}}, "b"),
    "a cascade follows a known change": (edit(6, "R"), edit(5, "Q"), {"marks": {"a": cascade(6, 5, "P")}}, "ba"),
    "a cascade follows an equal change": (edit(6, "R"), edit(5, "P"), {"marks": {"a": cascade(6, 2, "P")}}, "ba"),
    "a cascade beats a first value": (edit(6, "R"), edit(INITIAL, "Q"), {"marks": {"a": cascade(6, NEVER, "P")}}, "ba"),
    "a cascade beats an echo": (
        edit(6, "R"), edit(5, "Q"), {"marks": {"a": cascade(6, 2, "P"), "b": Mark(Basis.ECHOED, 5)}}, "ba",
    ),
    "two cascades compete": (
        edit(6, "R"), edit(5, "Q"), {"marks": {"a": cascade(6, 2, "P"), "b": cascade(5, 2, "P")}}, "ba",
    ),
    "a decision replaces just the edits that were read": (
        edit(5, 1), edit(6, 2), {"decisions": {"x": Decision(edit(9, 3), "p", {"a": 5, "b": 4})}}, "bp",
    ),
    "values do not overrule a decision": (
        edit(9, 1, 3), edit(6, 2), {"decisions": {"x": Decision(edit(9, 3), "p", {"b": 6})}}, "ap",
    ),
}  # fmt: skip


@pytest.mark.parametrize("rule", ORDERS)
def test_the_order_of_two_edits(rule):
    a, b, options, expected = ORDERS[rule]
    assert order_of(a, b, **options) == expected


def by(system, time, value, old=None, after=NEVER):
    return Candidate(system, system, time, value, old, after)


def longest(candidates):
    return max((each.value for each in candidates), key=len)


@pytest.mark.parametrize(
    ("field", "candidates", "system", "value"),
    [
        (Field("rank", order=["a", "b"]), [by("a", 1, 1), by("b", 2, 2)], "a", 1),
        (Field("rank", order=["a", "b"]), [by("b", 1, 1), by("c", 2, 2)], "b", 1),
        (Field("rank", order=["a"]), [by("b", 1, 1), by("c", 2, 2)], "c", 2),
        (Field("fww"), [by("a", 1, None), by("b", 2, 2), by("c", 3, 3)], "b", 2),
        (Field("fww"), [by("a", 1, 1), by("b", 1, 2)], "b", 2),
        (Field("fww"), [by("a", 1, 1), by(RESOLUTION, 2, None)], RESOLUTION, None),
        (Field("fww"), [by("a", 1, None)], "a", None),
        (Field("max"), [by("a", 1, 0), by("b", 2, -1), by("c", 3, None)], "a", 0),
        (Field("min"), [by("a", 1, 0), by("b", 2, 1), by("c", 3, None)], "a", 0),
        (Field("min"), [by("a", 1, None), by("b", 2, None)], "b", None),
        (Field("sum"), [by("a", 1, 3), by("b", 2, None), by("c", 3, -1)], "c", 2),
        (Field("union"), [by("a", 1, {"p": [1, True]}), by("b", 2, {"p": [1, False]})], "b", ["p"]),
        (Field("union"), [by("a", 2, {"p": [2, False]}), by("b", 3, {"p": [1, True], "q": [3, True]})], "b", ["q"]),
        (Field(f"{__name__}:longest"), [by("a", 1, "long"), by("b", 2, "s")], "a", "long"),
    ],
)
def test_a_policy_chooses(field, candidates, system, value):
    winner = policy_of(field)(candidates)
    assert (winner.system, winner.value) == (system, value)


@pytest.mark.parametrize(
    ("rival", "last", "is_conflict"),
    [
        (by("a", 5, 1), by("b", 6, 2, 0, after=4), True),
        (by("a", 5, 1), by("b", 6, 2, 0, after=5), False),
        (by("a", 5, 2), by("b", 6, 2, 0, after=4), False),
        (by("a", 5, 1), by("b", 6, 2, 1, after=4), False),
        (by("a", 5, None), by("b", 6, 2), True),
        (by("a", INITIAL, 1), by("b", INITIAL, 2, after=INITIAL), True),
        (by("a", INITIAL, 2), by("b", INITIAL, 2), False),
    ],
)
def test_an_edit_is_in_conflict_if_it_replaces_a_value_that_its_author_had_not_seen(rival, last, is_conflict):
    assert disagree([rival, last], last) == is_conflict


def test_an_edit_that_loses_is_in_conflict():
    assert disagree([winner := by("a", 5, 1), by("b", 6, 2, 1, after=5)], winner)


@pytest.mark.parametrize(
    ("rival", "old", "after", "had_it"),
    [(None, None, 1, True), (1, None, 1, False), (None, 1, 1, False), (None, None, NEVER, False)],
)
def test_an_edit_of_a_null_that_its_system_had_already_is_not_in_doubt(rival, old, after, had_it):
    assert replaces_rivals_null([by("a", 5, rival), by("b", 6, 2, old, after)]) == had_it
