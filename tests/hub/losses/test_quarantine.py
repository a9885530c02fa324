"""A refused event is kept once, and its dead letter ends only if a later event makes a replay pointless."""

from dataclasses import replace

import pytest

from crdtsync import errors
from crdtsync.hub.connector import Event, Unavailable
from crdtsync.hub.mapping.pages import Origin
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.inbound import intake, quarantine
from crdtsync.hub.store.logs import queues
from crdtsync.hub.store.pii import is_sealed
from tests.hub.clock import clock
from tests.hub.helpers import flow
from tests.hub.scripted import PII_KEY, deletion, fail_once, row, system

FIELDS = '[entities.item.fields]\nsize = { type = "integer" }\nname = "lww"\n'


def start(stages, keys="", *, kind="Stream", top="", more=""):
    return stages.start(top + FIELDS + more + system("a", kind) + flow("a", "in", keys))


def bad(id="1", size="large", **details):
    return replace(row(id, size=size, name="Lamp"), **{"version": 10} | details)


def good(id="1", **details):
    return replace(row(id, size=1, name="Lamp"), **{"version": 11} | details)


def sizes_in_letters(stages):
    events = (queues.unseal_events(stages.store, each["payload"], None)[0] for each in stages.letters())
    return sorted(event.data.get("size", "") for event in events)


LATER_EVENTS = {
    "a later state": (good(), True),
    "a state with the same version": (good(version=10), True),
    "a later state without a ref": (good(ref=None), True),
    "the deletion": (deletion("1", version=11), True),
    "an earlier state": (good(version=9), False),
    "an earlier deletion": (deletion("1", version=9), False),
    "a part of the fields": (good(data={"id": "1", "size": 1}), False),
    "the hub's own write": (good(own=True), False),
    "another record": (good("2"), False),
    "another row with that key": (good(ref="other"), False),
    "a row that may share the key": (good(ref=None, shares_key=True), False),
    "another resource": (good(resource="other"), False),
}


@pytest.mark.parametrize("later", LATER_EVENTS)
def test_a_letter_ends_only_with_a_whole_later_state_of_its_record(stages, later):
    event, ends = LATER_EVENTS[later]
    start(stages).read("a", bad())
    stages.read("a", replace(event))
    assert sizes_in_letters(stages) == ([] if ends else ["large"])


@pytest.mark.parametrize(("version", "current", "ends"), [(10, False, False), (10, True, True), (11, False, True)])
def test_with_coarse_versions_an_equal_one_is_later_only_if_it_was_just_read(stages, version, current, ends):
    start(stages, kind="Api").read("a", bad())
    stages.read("a", good(version=version, current=current))
    assert bool(stages.letters()) != ends


@pytest.mark.parametrize(("data", "ends"), [({"size": 1}, False), ({"size": 1, "name": None}, True)])
def test_with_a_map_the_later_state_needs_every_mapped_field_of_the_letter(stages, data, ends):
    start(stages, 'map = { size = "size", name = "name" }').read("a", bad(data=bad().data | {"unmapped": 1}))
    stages.read("a", good(data={"id": "1"} | data))
    assert bool(stages.letters()) != ends


@pytest.mark.parametrize(("current", "ends"), [(False, False), (True, True)])
def test_an_event_that_the_filter_leaves_out_ends_a_letter_only_if_it_was_just_read(stages, current, ends):
    start(stages, "where = \"name == 'Lamp'\"").read("a", bad())
    stages.read("a", good(data={"id": "1", "size": 1, "name": "Desk"}, current=current))
    assert bool(stages.letters()) != ends


def test_a_repeated_event_ends_no_letter(stages):
    start(stages).read("a", replace(good(version=5), id="first"))
    stages.read("a", bad())
    stages.read("a", replace(good(current=True), id="first"))
    assert stages.letters()


def test_an_unreadable_deletion_is_never_superseded(stages):
    start(stages).read("a", deletion("1", version=10, error="It is cut off."))
    stages.read("a", good())
    assert [each["reason"] for each in stages.letters()] == ["It is cut off."]


def test_an_event_whose_values_are_sound_is_not_superseded(stages):
    start(stages, kind="Queue")
    for version in 1_800_000_000_000, 1_800_000_005, 1_800_000_000_001:
        stages.read("a", good(version=version, data={"id": "1", "size": version}))
    assert sizes_in_letters(stages) == [1_800_000_005]


@pytest.mark.parametrize(("deleted", "ends"), [(False, False), (True, True)])
def test_the_letter_of_a_part_ends_with_the_deletion_of_its_owner(stages, deleted, ends):
    start(stages).read("a", bad(ref=None, aliases=["variant", "product"]))
    stages.read("a", good("2", ref=None, aliases=["product"], deleted=deleted))
    assert bool(stages.letters()) != ends


def test_a_letter_still_ends_after_a_restart(stages):
    start(stages).read("a", bad())
    start(stages).read("a", good())
    assert not stages.letters()


def test_a_letter_still_ends_if_the_first_attempt_at_the_page_fails(stages, monkeypatch):
    start(stages).read("a", bad())
    fail_once(monkeypatch, Committer, "commit")
    with pytest.raises(OSError, match="full"):
        stages.read("a", good())
    assert stages.letters()
    stages.read("a", good())
    assert not stages.letters()


@pytest.mark.parametrize(
    ("pages", "kept"),
    [
        ([[bad()], [bad()]], ["large"]),
        ([[bad()], [bad("2", "huge")]], ["huge", "large"]),
        ([[bad()], [bad(size="huge", version=11)]], ["huge"]),
        ([[bad()], [bad(size="huge", version=11)], [bad()]], ["huge"]),
        ([[bad()], [bad(size="huge", version=9)]], ["huge", "large"]),
        ([[bad(), good()]], []),
        ([[bad()], [good(), bad(version=12)]], ["large"]),
    ],
    ids=["repeat", "other", "later", "late repeat", "earlier", "corrected in the page", "broken again in the page"],
)
def test_the_latest_refused_state_of_a_record_is_always_kept(stages, pages, kept):
    start(stages)
    for page in pages:
        stages.read("a", *map(replace, page))
    assert sizes_in_letters(stages) == kept


def test_a_state_that_one_flow_takes_ends_no_letter_of_another(stages):
    start(stages, more="[entities.other]\n" + flow("a", "in", entity="other")).read("a", bad())
    stages.read("a", bad(size="huge", version=11))
    assert [each["entity"] for each in stages.letters()] == ["item"]


def test_a_letter_has_what_its_replay_needs(stages):
    start(stages).intake("a").apply([bad()], Origin("scan", 100.0, "a.item", baseline=True, attempts=2))
    (letter,) = stages.letters()
    assert [letter[name] for name in ("flow", "key", "time", "baseline", "attempts")] == ["a.item", "1", 100, True, 3]


def test_the_event_in_a_letter_is_encrypted_if_it_may_have_personal_data(stages):
    start(stages, top=f"[hub]\n{PII_KEY}", more="email = { pii = true }\n").read("a", bad())
    assert is_sealed(stages.letters()[0]["payload"])


@pytest.mark.parametrize("restarts", [False, True])
def test_a_full_quarantine_stops_new_events_but_no_replay_and_no_position(stages, restarts):
    top = "[hub]\nquarantine_max = 2\n"
    for id in "12":
        start(stages, top=top) if id == "1" or restarts else None
        stages.read("a", bad(id))
    with pytest.raises(Unavailable, match="quarantine_max"):
        stages.read("a", good("3"))
    stages.intake("a").apply([], Origin("stream", clock.time()), {"position": 1})
    stages.read("a", good("4"), kind="inbox", attempts=1)
    assert (stages.record("3").exists, stages.record("4").exists, stages.store.rows.get("position")) == (False, True, 1)


def test_only_a_few_refusals_a_minute_are_logged(stages, monkeypatch, caplog):
    monkeypatch.setattr(quarantine, "WARNINGS_PER_MINUTE", 2)
    start(stages).read("a", *map(bad, "12345"))
    assert (len(stages.letters()), caplog.text.count("quarantined an event") < 5) == (5, True)


@pytest.mark.parametrize(("keys", "letters"), [("", 0), ("backfill = false", 2)])
def test_a_dry_run_keeps_what_no_backfill_would_bring_up_to_half_of_the_quarantine(stages, keys, letters):
    start(stages, f"dry_run = true\n{keys}", top="[hub]\nquarantine_max = 4\n").read("a", *map(good, "123"))
    assert len(stages.letters()) == letters


@pytest.mark.parametrize("error", [errors.InvalidValue("It is odd."), RecursionError()], ids=["refused", "extreme"])
def test_one_event_that_breaks_its_page_costs_neither_the_others_nor_the_position(stages, monkeypatch, error):
    map_page = intake.map_page

    def breaking(arrivals, mappings):
        if any(each.event.ref == "2" and not each.event.error for each in arrivals):
            raise error
        return map_page(arrivals, mappings)

    monkeypatch.setattr(intake, "map_page", breaking)
    start(stages, kind="Api").intake("a").apply(list(map(good, "123")), Origin("poll", clock.time()), {"position": 1})
    assert [stages.record(key).exists for key in "123"] == [True, False, True]
    assert ([each["key"] for each in stages.letters()], stages.store.rows.get("position")) == (["2"], 1)


@pytest.mark.parametrize(
    ("error", "is_taken"), [(intake.STORE_REFUSES + "Too large.", True), ("It is cut off.", False)]
)
def test_a_replay_asks_the_store_again_but_does_not_trust_an_unreadable_event(stages, error, is_taken):
    start(stages).read("a", good(error=error), kind="inbox", attempts=1)
    assert stages.record("1").exists == is_taken


def test_an_unreadable_event_that_no_flow_takes_is_kept(stages):
    start(stages, 'resource = "items"').read("a", Event("", {}, error="It is not JSON."))
    assert [each["reason"] for each in stages.letters()] == ["It is not JSON."]
