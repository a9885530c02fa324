"""Which values in a written row count as set by the system's trigger, with the write's answer and without it."""

import copy

import pytest

from crdtsync.hub.stages.outbound import stamps
from crdtsync.hub.store.links.edit import EXISTS, NEVER, Edit, Rules
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.link import Link, Written

RULES = Rules({"stock": "sum"}, history=False)
BEFORE = {EXISTS: True, "name": "Lamp", "slug": "lamp", "stock": 5}
PLANNED, STAMPED, WRITTEN_AT = BEFORE | {"name": "Desk"}, {"slug", "stock"}, 100.0


def rename():
    return Intent("", {"name": "Desk"}, {"name": WRITTEN_AT}, {"name": "Lamp"}, 1)


def answer(link, **row):
    return stamps.take_stamps(link, RULES, rename(), PLANNED, PLANNED | row, STAMPED)


def test_a_stamp_is_an_edit_just_after_the_write_and_after_the_value_that_it_replaces():
    for replaced, earliest in (NEVER, WRITTEN_AT), (200.0, 200.0):
        link = Link(1, dict(BEFORE), written={"slug": Written("lamp", "lamp", replaced, replaced)})
        assert answer(link, slug="desk") == ["slug"]
        assert link.edits["slug"].value == "desk" and earliest < link.edits["slug"].time < earliest + 0.001


@pytest.mark.parametrize("shown", ["lamp", "desk"], ids=["an edit of another field", "the echo"])
def test_a_stamp_counts_although_the_log_has_overtaken_the_answer_and_is_not_written_back(shown):
    link, intent = Link(2, BEFORE | {"slug": shown}), rename()
    assert stamps.take_stamps(link, RULES, intent, PLANNED, PLANNED | {"slug": "desk"}, STAMPED) == ["slug"]
    assert intent.values["slug"] == "desk"


@pytest.mark.parametrize(
    ("link", "row"),
    [
        (Link(1, BEFORE), {}),
        (Link(1, BEFORE), {"name": "Other"}),
        (Link(1, BEFORE), {"stock": 4}),
        (Link(1, BEFORE, refused={"slug": "bad"}), {"slug": "desk"}),
        (Link(2, BEFORE | {"slug": "mine"}), {"slug": "desk"}),
    ],
    ids=["unchanged", "no trigger sets it", "a counter", "refused", "edited since"],
)
def test_any_other_value_in_an_answer_is_no_stamp(link, row):
    assert answer(link, **row) == [] and not link.edits


def without_answer(before, shown, **after):
    """Return the stamps, if the log has shown this slug since the write was sent."""
    link = Link(1, dict(BEFORE), **before)
    stamps.expect_stamps(link, RULES, rename(), PLANNED, STAMPED, WRITTEN_AT)
    later = Link(2, PLANNED | {"slug": shown}, **after)
    return {name: later.edits[name].value for name in stamps.take_unanswered_stamps(later, link.stamped_write)}


@pytest.mark.parametrize(
    "after",
    [
        {},
        {"edits": {"slug": Edit(50.0, "lamp", None, NEVER)}},
        {"edits": {"slug": Edit(50.0, "desk", None, NEVER)}, "written": {"slug": Written("lamp", "lamp", 60.0, 60.0)}},
    ],
    ids=["no edit", "an edit to another value", "an edit that was overwritten"],
)
def test_the_log_shows_the_stamp_of_a_write_without_an_answer(after):
    assert without_answer({}, "desk", **copy.deepcopy(after)) == {"slug": "desk"}


@pytest.mark.parametrize(
    ("before", "shown", "after"),
    [
        ({}, "lamp", {}),
        ({"pending": {"slug": "earlier"}}, "earlier", {}),
        ({"pending": {"slug": "earlier"}}, "lamp", {}),
        ({"written": {"slug": Written("earlier", "earlier", 50.0, NEVER)}}, "earlier", {}),
        ({}, "desk", {"pending": {"slug": "later"}}),
        ({}, "mine", {"edits": {"slug": Edit(150.0, "mine", "lamp", NEVER)}}),
    ],
    ids=["unchanged", "not applied", "as planned", "an earlier write", "written again", "an edit"],
)
def test_a_value_in_the_log_that_has_another_cause_is_no_stamp(before, shown, after):
    assert without_answer(before, shown, **after) == {}
