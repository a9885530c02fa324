"""How a page's events are dated, recognised as repeats, stored with their position, and entered in the event log."""

from dataclasses import replace

import pytest

from crdtsync.hub.connector import Event
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.records.work import Work
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.inbound import intake
from crdtsync.hub.stages.inbound.arrivals import CLOCK_AHEAD_MAX, arrivals_of, version_of
from crdtsync.hub.stages.inbound.own_effects import MoveEffects
from crdtsync.hub.store.pii import is_sealed
from tests.hub.clock import clock
from tests.hub.helpers import events, flow
from tests.hub.scripted import PII_KEY, Stream, deletion, fail_once, row, system

NOW, LATEST = 1000, 1000 + CLOCK_AHEAD_MAX


def start(stages, kind="Stream", entity="[entities.item]"):
    return stages.start(entity + system("a", kind) + flow("a", "in"))


@pytest.mark.parametrize(
    ("time", "dated"), [(5, 5), (LATEST, LATEST), (LATEST + 1, NOW), (None, NOW), (0, NOW), (float("nan"), NOW)]
)
def test_an_event_without_a_plausible_time_is_dated_by_its_arrival(time, dated):
    page, origin = [Event("", {}, time=time), Event("", {}, time=time, version=0)], Origin("stream", NOW)
    assert [(each.time, each.version) for each in arrivals_of(page, origin, "page", ())] == [(dated, dated), (dated, 0)]
    assert [version_of(each, origin) for each in page] == [dated, 0]


@pytest.mark.parametrize(("attempts", "repeats"), [(0, [0, 2]), (1, [])])
def test_an_id_that_came_before_is_a_repeat_unless_its_letter_is_replayed(attempts, repeats):
    page = [Event("", {}, id=id) for id in ("old", "new", "new", "", "")]
    arrivals = arrivals_of(page, Origin("inbox", NOW, attempts=attempts), "page", ["old"])
    assert [number for number, each in enumerate(arrivals) if each.duplicate] == repeats


def test_the_position_is_stored_only_with_the_last_part_of_a_large_page(stages, monkeypatch):
    monkeypatch.setattr(intake, "EVENTS_AT_ONCE", 2)
    reader, page = start(stages, "Api").intake("a"), [row(id, size=1) for id in "1234"]
    fail_once(monkeypatch, Committer, "commit", lambda *_: stages.record("2").exists)
    with pytest.raises(OSError, match="full"):
        reader.apply(page, Origin("poll", clock.time()), {"position": 4})
    assert stages.store.rows.get("position") is None
    reader.apply(page, Origin("poll", clock.time()), {"position": 4})
    assert (all(stages.record(id).exists for id in "1234"), stages.store.rows.get("position")) == (True, 4)


def test_an_event_whose_page_has_failed_is_no_repeat_when_it_comes_again(stages, monkeypatch):
    event = replace(row("1", size=1), id="first")
    start(stages, "Queue")
    fail_once(monkeypatch, Committer, "commit")
    with pytest.raises(OSError, match="full"):
        stages.read("a", event)
    stages.read("a", event)
    start(stages, "Queue").read("a", event)
    assert (stages.record("1").exists, [each.status for each in events(stages)]) == (True, ["applied", "duplicate"])


def test_a_page_for_one_flow_reaches_no_other(stages):
    start(stages, entity="[entities.item]\n[entities.other]" + flow("a", "in", entity="other"))
    stages.read("a", row("1", size=1), kind="inbox", flow="a.other")
    assert (stages.record("1").exists, stages.record("1", "other").exists) == (False, True)


@pytest.mark.parametrize(
    ("origin", "logged"),
    [
        ({"kind": "stream"}, ["applied", "unchanged", "quarantined"]),
        ({"kind": "poll"}, ["applied", "quarantined"]),
        ({"kind": "scan", "baseline": True, "flow": "a.item"}, ["quarantined"]),
    ],
)
def test_the_event_log_leaves_out_backfills_overlaps_and_echoes(stages, origin, logged):
    page = [row("1", size=1), row("1", size=1), replace(row("1", size=1), own=True), Event("", {}, error="Unreadable.")]
    start(stages, "Queue").read("a", *page, **origin)
    assert [each.status for each in events(stages)] == logged


def test_the_event_log_has_personal_data_only_encrypted_and_only_where_an_erasure_finds_it(stages):
    start(stages, "Queue", f"[hub]\n{PII_KEY}[entities.item.fields]\nemail = {{ pii = true }}")
    stages.read(
        "a", row("1", email="dana@example.org"), Event("", {"email": "x@example.org"}), deletion("2", erase=True)
    )
    first, *others = events(stages)
    assert (is_sealed(first.payload), [each.payload for each in others]) == (True, [None, None])
    assert not first.checksum


@pytest.mark.parametrize(
    ("name", "event", "origin", "is_reported"),
    [
        ("b", row("1", size=2), {}, True),
        ("b", deletion("1"), {}, True),
        ("a", row("1", size=2), {}, False),
        ("b", row("1", size=1), {}, False),
        ("b", row("2", size=2), {"kind": "scan", "baseline": True, "flow": "b.item"}, False),
    ],
)
def test_only_a_fresh_edit_by_another_system_than_the_writer_is_reported(stages, name, event, origin, is_reported):
    stages.start('[entities.item]\nwriter = "a"' + "".join(system(x, "Stream") + flow(x, "both") for x in "ab"))
    for each in "ab":
        stages.read(each, row("1", size=1), kind="scan", baseline=True, flow=f"{each}.item")
    stages.read(name, replace(event), **origin)
    assert [each["kind"] for each in stages.letters()] == ["report"] * is_reported


def test_only_the_changes_that_share_a_statement_with_the_hubs_change_of_a_key_follow_it(stages, monkeypatch):
    monkeypatch.setattr(Stream, "renames_in_place", classmethod(lambda *_: True))
    stages.start("[entities.item]" + system("a", "Stream") + flow("a", "both"))
    effects = MoveEffects(list(stages.routes.values()))

    def following(*page):
        arrivals = arrivals_of(page, Origin("stream", NOW), "page", ())
        if effects.look_at(page):
            effects.mark(Work(stages.store), arrivals)
        return [each.follows_move for each in arrivals]

    def change(time, old_id=None, own=False):
        return Event("", {"id": "2"}, time=time, own=own, previous=old_id and {"id": old_id})

    assert following(change(1, "1"), change(1), change(2, "2", own=True), change(2)) == [False] * 4
    assert following(change(3), change(3, "1", own=True)) == [True, False]
    assert following(change(3), change(4)) == [True, False]
    assert following(change(5), change(3)) == [False, False]
