"""The two-way rules under random schedules, and planted faults that show that a broken rule is noticed."""

import pytest

import crdtsync
from crdtsync.hub.stages.merge import merger, service_edits
from crdtsync.hub.stages.outbound import items
from crdtsync.hub.store.links import observation, own_writes, snapshots
from crdtsync.hub.store.links.edit import EXISTS, IGNORED, NEVER, Rules
from crdtsync.hub.store.links.intent import Intent
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.snapshots import History, OwnWrite
from crdtsync.support.clock import SYSTEM_CLOCK
from tests.hub.schedules import HAZARDS, Clock, Schedule, Violation
from tests.lengths import cases, long_share

SEEDS = 200
NEW_IN_A_SHOP = {"new", "turns", "coarse", "compares", "log", "kills", "lossy"}
CROWDED_SECONDS = (673, 947, 949, 1200)  # seeds in which a repeated creation meets edits of the same second


@pytest.fixture
def schedules(monkeypatch):
    """`schedules(seeds, hazards)` makes them one by one, on one node and with a simulated clock."""
    clock = Clock()
    monkeypatch.setattr(SYSTEM_CLOCK, "time", clock.time)
    with crdtsync.open(None) as node:
        yield lambda seeds, hazards=None: (Schedule(node, clock, seed, hazards) for seed in seeds)


@pytest.mark.long
@pytest.mark.parametrize("first", [0, *long_share(range(SEEDS, 5000, SEEDS))])
def test_every_schedule_ends_as_the_policies_say(schedules, first):
    met = set()
    for schedule in schedules(range(first, first + cases(SEEDS))):
        schedule.run()
        met |= schedule.hazards
    assert met == set(HAZARDS)


@pytest.mark.long
def test_a_new_record_keeps_its_edits_through_kills(schedules):
    for schedule in schedules([*range(cases(SEEDS)), *CROWDED_SECONDS], NEW_IN_A_SHOP):
        schedule.run()


@pytest.mark.long
def test_a_new_record_keeps_its_edits_in_many_more_schedules(schedules):
    for schedule in schedules(long_share(range(SEEDS, 1501)), NEW_IN_A_SHOP):
        schedule.run()


def test_a_repeat_does_not_overwrite_a_number_or_a_list_that_was_edited(schedules):
    """It overwrites a text that may be the shop's form of its own.  Other values have no such form."""
    (schedule,) = schedules([0], {"coarse", "log", "compares"})
    erp, _, woo = schedule.systems
    erp.change({"title": "created"})
    schedule.deliver(erp)
    kill_before_the_response(schedule, woo)
    woo.change({"views": 1, "tags": ["new"]})
    for _ in range(3):
        schedule.complete_write(woo, answered=True)
        assert (woo.record["views"], woo.record["tags"]) == (1, ["new"])
    schedule.finish()
    assert (erp.record["title"], erp.record["views"], erp.record["tags"]) == ("created", 1, ["new"])


@pytest.mark.long
def test_an_edit_to_the_written_value_counts_once_the_repeats_leave_its_field_alone(schedules):
    for schedule in schedules([949]):
        schedule.run()


def test_a_shops_form_of_an_unanswered_write_is_not_passed_on(schedules):
    schedule, _, _ = created_in_the_erp(schedules)
    woo = schedule.systems[2]
    schedule.clock.now += 2
    kill_before_the_response(schedule, woo)
    assert schedule.continue_write(woo)  # the repeat is planned
    schedule.take(woo, [woo.read()], "inbox")
    assert (woo.record["title"], schedule.stored["title"]) == ("CREATED", "created")


@pytest.mark.long
def test_dating_edits_by_their_version_alone_is_found(schedules, monkeypatch):
    monkeypatch.setattr(OwnWrite, "date", lambda *arguments: arguments[-1])
    with pytest.raises(Violation, match="an edit loses to the value that it replaced"):
        for schedule in schedules(range(SEEDS), NEW_IN_A_SHOP):
            schedule.run()


def created_in_the_erp(schedules, title="created"):
    (schedule,) = schedules([0], {"coarse", "log", "compares"})
    erp, shop, _ = schedule.systems
    erp.change({"title": title})
    schedule.deliver(erp)
    return schedule, erp, shop


def kill_before_the_response(schedule, system):
    assert schedule.continue_write(system) and schedule.continue_write(system)
    schedule.restart()


@pytest.mark.parametrize("webhooks", ["early", "late", "lost"])
@pytest.mark.parametrize(("created", "edited"), [("created", "edited"), (1, 2)], ids=["text", "number"])
def test_an_edit_in_the_second_of_an_unanswered_creation_wins(schedules, webhooks, created, edited):
    schedule, erp, shop = created_in_the_erp(schedules, created)
    kill_before_the_response(schedule, shop)
    shop.change({"title": edited})
    assert shop.version < erp.version
    schedule.clock.now += 2
    while webhooks == "early" and shop.undelivered:
        schedule.deliver(shop)
    if webhooks == "lost":
        shop.undelivered.clear()
    for _ in range(2):
        schedule.complete_write(shop, answered=True)
    schedule.finish()
    assert schedule.stored["title"] == erp.record["title"] == shop.record["title"] == edited


@pytest.mark.parametrize("killed", [False, True])
def test_an_edit_wins_though_its_version_is_over_before_a_fresh_read(schedules, killed):
    """The version that the hub knew, its write and the edit are all of one second."""
    schedule, erp, shop = created_in_the_erp(schedules)
    schedule.complete_write(shop, answered=True)
    erp.change({"title": "written"})
    schedule.deliver(erp)
    if killed:
        kill_before_the_response(schedule, shop)
    else:
        schedule.complete_write(shop, answered=True)
    shop.change({"title": "edited"})
    assert shop.version < erp.version
    schedule.clock.now += 1
    shop.change({"peak": 5})
    schedule.finish()
    assert schedule.stored["title"] == erp.record["title"] == shop.record["title"] == "edited"


def test_a_slow_clock_loses_no_edit_of_an_unanswered_write_whose_echo_came(schedules):
    schedule, erp, shop = created_in_the_erp(schedules)
    schedule.clock.now -= 60
    kill_before_the_response(schedule, shop)
    schedule.clock.now += 2
    shop.change({"title": "edited"})
    schedule.finish()
    assert schedule.stored["title"] == erp.record["title"] == shop.record["title"] == "edited"


def test_a_record_that_a_person_creates_after_deleting_the_hubs_is_kept(schedules):
    (schedule,) = schedules([0], {"log"})
    erp, shop, _ = schedule.systems
    erp.change({"title": "created"})
    schedule.deliver(erp)
    kill_before_the_response(schedule, shop)
    schedule.deliver(shop)
    schedule.create_or_delete(shop)
    schedule.complete_write(shop, answered=True)
    schedule.create_or_delete(shop)
    title = shop.record["title"]
    schedule.finish()
    assert schedule.stored["title"] == erp.record["title"] == shop.record["title"] == title


def test_an_update_that_inserts_a_deleted_row_makes_no_edits(schedules):
    (schedule,) = schedules([0], {"log"})
    erp, shop, _ = schedule.systems
    erp.change({"title": "old", "price": "old"})
    schedule.finish()
    shop.change({"title": "edited"})
    schedule.take(shop, [shop.read()], "inbox")
    for system in (shop, erp, shop):
        schedule.create_or_delete(system)
    schedule.complete_write(erp, answered=True)
    assert erp.record["price"] == "old"
    price = shop.record["price"]
    schedule.finish()
    assert schedule.stored["price"] == erp.record["price"] == shop.record["price"] == price


@pytest.mark.parametrize("busy", ["stock", "title"])
def test_an_echo_stays_one_however_many_writes_follow(busy):
    """With whole seconds, a history has more writes than versions."""
    rules, link = Rules({"stock": IGNORED}, history=True), Link()
    observation.observe(link, rules, {EXISTS: True, "price": 1, busy: 0}, 1, 1)
    edits = link.edits
    for number in range(1, 100):
        values, second = {"price": 2} if number == 1 else {busy: number}, 2 + number // 10
        intent = Intent("", values, dict.fromkeys(values, 1.5), {n: link.known[n] for n in values}, link.version)
        own_writes.note_sending(link, rules, intent)
        own_writes.note_answer(link, rules, intent, link.known | values, second, second, applied=True)
        assert link.edits == edits


@pytest.mark.parametrize("known", [{}, {"size": "S"}], ids=["creation", "update"])
def test_an_edit_that_has_overtaken_a_write_is_later_than_the_written_value(known):
    """Both were made in one second, and the shop dates the edit at its start."""
    rules, link = Rules({}, history=True), Link()
    if known:
        observation.observe(link, rules, {EXISTS: True, **known}, 90, 90)
    values = {"size": "M"} if known else {EXISTS: True, "size": "M"}
    own_writes.note_sending(
        link, rules, intent := Intent("", values, dict.fromkeys(values, 100.3), known, link.version)
    )
    own_writes.note_answer(link, rules, intent, {EXISTS: True, "size": "L"}, 100, 100, applied=False, overtaken=True)
    assert link.edits["size"].value == "L" and link.edits["size"].time > 100.3


def test_a_return_to_a_written_value_is_an_edit_although_it_was_replaced_within_its_second():
    rules, link = Rules({}, history=True), Link()
    observation.observe(link, rules, {EXISTS: True, "size": "S"}, 90, 90)
    own_writes.note_sending(
        link, rules, intent := Intent("", {"size": "M"}, {"size": 100.3}, {"size": "S"}, link.version)
    )
    own_writes.note_answer(link, rules, intent, {EXISTS: True, "size": "M"}, 100, 100, applied=True)
    observation.observe(link, rules, {EXISTS: True, "size": "L"}, 100, 100, current=True)
    assert observation.observe(link, rules, {EXISTS: True, "size": "M"}, 130, 130, current=True) == ["size"]
    assert (link.edits["size"].value, link.edits["size"].time) == ("M", 130)


@pytest.mark.parametrize("known", [{}, {"size": "S"}], ids=["creation", "update"])
def test_a_record_that_was_deleted_in_the_second_of_a_write_returns_with_the_written_value(known):
    rules, link = Rules({}, history=True), Link()
    if known:
        observation.observe(link, rules, {EXISTS: True, **known}, 90, 90)
    values = {"size": "M"} if known else {EXISTS: True, "size": "M"}
    own_writes.note_sending(
        link, rules, intent := Intent("", values, dict.fromkeys(values, 100.3), known, link.version)
    )
    own_writes.note_answer(link, rules, intent, {EXISTS: True, "size": "M"}, 100, 100, applied=True)
    observation.observe(link, rules, {EXISTS: False}, 100, 100, current=True)
    observation.observe(link, rules, {EXISTS: True, "size": "M"}, 130, 130, current=True)
    assert {name: edit.value for name, edit in link.edits.items() if edit.time >= 130} == {EXISTS: True, "size": "M"}


def test_an_edit_that_arrives_between_two_plans_is_not_overwritten(schedules):
    """A shop's coarse clock dates the edit before the value that it replaced.  Only a fresh read shows their order."""
    (schedule,) = schedules([0], {"coarse", "log"})
    erp, shop, _ = schedule.systems
    erp.change({"title": "created"})
    schedule.deliver(erp)
    schedule.complete_write(shop, answered=True)
    writer = schedule.outbound[shop.name]
    first = writer.plan([schedule.key])
    shop.change({"title": "edited"})
    assert shop.version < erp.version
    schedule.take(shop, [shop.read()], "inbox")  # while the reads for other records of the batch are made
    assert writer.plan([schedule.key], earlier=first).items == []
    schedule.finish()
    assert schedule.stored["title"] == erp.record["title"] == shop.record["title"] == "edited"


def drop_late_snapshots(patch):
    add = History.add

    def add_if_newest(self, version, *rest, **options):
        return all(moment.version <= version for moment in self.moments) and add(self, version, *rest, **options)

    patch.setattr(History, "add", add_if_newest)


def take_echoes_for_edits(patch):
    patch.setattr(OwnWrite, "explains", lambda *_: False)


def forget_stored_forms(patch):
    patch.setattr(Link, "has", lambda self, name, value: self.pending.get(name, self.known.get(name)) == value)


def never_read_again(patch):
    patch.setattr(History, "ambiguous", False)


def write_all_fields(patch):
    item_for = items.item_for
    patch.setattr(
        items, "item_for", lambda mapper, key, record, values, _: item_for(mapper, key, record, values, values or {})
    )


def keep_edits_of_deleted_records(patch):
    candidates_of = merger.candidates_of

    def unfiltered(merged, sources, name):
        deleted_at, merged.deleted_at = merged.deleted_at, NEVER
        found = candidates_of(merged, sources, name)
        merged.deleted_at = deleted_at
        return found

    for module in (merger, service_edits):
        patch.setattr(module, "candidates_of", unfiltered)


def prune_without_folding(patch):
    def prune(self, *_, **__):
        del self.moments[: -snapshots.VERSIONS_KEPT]

    patch.setattr(History, "prune", prune)


def keep_no_intents(patch):
    unpack = Link.unpack

    def without_intent(*row):
        link = unpack(*row)
        link.intent = None
        return link

    patch.setattr(Link, "unpack", without_intent)


@pytest.mark.long
@pytest.mark.parametrize(
    ("plant", "hazard", "check"),
    [
        (drop_late_snapshots, "again", "the wrong edit wins"),
        (take_echoes_for_edits, "overlap", "a value that nobody entered"),
        (forget_stored_forms, "overlap", "writes never end"),
        (never_read_again, "coarse", "systems differ"),
        (write_all_fields, "lossy", "an edit without a rival is lost"),
        (keep_edits_of_deleted_records, "deletes", "deleted data returns"),
        (prune_without_folding, "long", "a value that nobody entered"),
        (keep_no_intents, "restarts", "a value that nobody entered"),
    ],
)
def test_a_planted_fault_is_found(schedules, monkeypatch, broken_rules, plant, hazard, check):
    def violated(schedule):
        try:
            schedule.run()
        except Violation as violation:
            return violation.args[0]

    plant(monkeypatch)
    chosen = (each for each in schedules(range(2000)) if each.hazards & {hazard, "long"} == {hazard})
    assert check in map(violated, chosen)
    broken_rules.take()  # the commits may have noticed the fault too
