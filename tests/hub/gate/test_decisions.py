"""What the gate does with one write, by its cause, the row that is there, and the claim on that row."""

from typing import NamedTuple

import pytest

from crdtsync.hub.connector import Result, Write
from crdtsync.hub.kit.gate_policy import CHANGED_QUERY
from crdtsync.hub.mapping.pages import Item
from crdtsync.hub.records.claims import FOREIGN, UNSURVEYED, Claim, Claims, Survey
from crdtsync.hub.rules.identity.witnesses import Witnesses
from crdtsync.hub.rules.ids.connecting import connect
from crdtsync.hub.stages.gate.gate import LEFT_OUT, WITHHELD, Gate
from crdtsync.hub.stages.kept import pages
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import cursors, dead_letters
from crdtsync.hub.tasks.lifecycle.conditions import MustWait
from tests.hub.clock import clock
from tests.hub.helpers import flow
from tests.hub.scripted import at_each_sync, deletion, fail_once, note, row, system

ASK, OVERWRITE, UNDO = 'existing = "ask"', 'existing = "overwrite"', "undo-1"
CHANGED_FILE = {"fingerprint": "of an earlier file"}
SPARED_OWN, SPARED = Claim("spared", True), Claim("spared")


class Fate(NamedTuple):
    write: str  # sent, withheld, or the status with which the gate has answered for the system
    saved: str = ""  # the cause under which the row is saved
    claim: str = ""  # the status of the claim on the row afterwards


SENT, HELD = Fate("sent"), Fate("withheld", claim="held")


class Target:
    """The system `shop` has the row 1 with the name "Old", and the record has the name "New"."""

    def __init__(self, stages, scripts, keys="", *, kind="Tables", direction="out", claim=None, **survey):
        flows = flow("erp", "in") + flow("shop", direction, keys)
        self.stages = stages.start("[entities.item]" + system("erp", "Stream") + system("shop", kind) + flows)
        self.store, self.route, self.shop = stages.store, stages.routes["shop.item"], scripts["shop"]
        self.claims, self.connector = Claims(self.store, self.route.flow), connect(stages.config, "shop", self.store)
        self.claims.store_survey(Survey(**{"is_done": True, "time": clock.time()} | survey))
        self.claims.put({"1": claim} if claim else {})
        self.gate, self.sent = Gate(stages.pipeline, Witnesses(self.store.clock), self.route), []
        self.shop.add_row("1", name="Old")
        clock.sleep(0.01)
        stages.read("erp", row("1", name="New"))

    def item(self, key="1", *, deleted=False, name="New", **details):
        data = {} if deleted else {"name": name}
        details = {"version": self.stages.record(key).version, "time": clock.time()} | details
        return Item(Write(key, {"id": key}, data, data, deleted, **details), data)

    def delete_record(self):
        self.stages.read("erp", deletion("1"))

    def send(self, items):
        def is_stale(write):
            return write.only_new and self.shop.get(write.key)

        self.sent += [item.write.key for item in items if not is_stale(item.write)]
        return [Result("stale" if is_stale(item.write) else "ok", item.write.key) for item in items]

    def saved(self):
        return [page.cause for _, page in pages.load_all(self.store, pages.names(self.store))]

    def fate(self, **details):
        self.sent = []
        (self.result,) = self.gate.write(self.connector, [self.item(**details)], self.send)
        outcome = "sent" if self.sent else "withheld" if self.result is WITHHELD else self.result.status
        claim = self.claims.of(["1"]).get("1")
        return Fate(outcome, ", ".join(self.saved()), claim.status if claim else "")


@pytest.fixture
def target(stages, scripts):
    return lambda *arguments, **options: Target(stages, scripts, *arguments, **options)


@pytest.mark.parametrize(
    ("survey", "write", "fate"),
    [
        ({}, {}, SENT),
        ({}, {"correlation": UNDO}, SENT),
        ({}, {"forced": True}, Fate("sent", "repair")),
        ({}, {"forced": True, "name": "Old"}, SENT),
        (CHANGED_FILE, {}, Fate("sent", "changed file")),
        (CHANGED_FILE, {"forced": True}, Fate("sent", "changed file")),
        ({"fingerprint": UNSURVEYED}, {}, Fate("sent", "first copy")),
    ],
)
def test_an_overwritten_row_is_saved_unless_the_change_log_has_its_values(target, survey, write, fate):
    assert target(**survey).fate(**write) == fate


@pytest.mark.parametrize(
    ("old", "new", "is_saved"), [(None, "New", False), ("", "New", True), (0, 1, True), ("Old", None, True)]
)
def test_only_filling_in_a_missing_value_overwrites_nothing(target, old, new, is_saved):
    target = target()
    target.shop.add_row("1", name=old)
    assert target.fate(forced=True, name=new) == Fate("sent", "repair" * is_saved)


@pytest.mark.parametrize(
    ("survey", "write", "cascades", "fate"),
    [
        ({}, {}, False, Fate("sent", "event")),
        ({}, {}, True, Fate("sent", "event")),
        ({}, {"erase": True}, False, SENT),
        ({}, {"erase": True, "correlation": CHANGED_QUERY}, False, SENT),
        ({}, {"correlation": UNDO}, False, Fate("sent", "undo")),
        ({}, {"correlation": UNDO}, True, HELD),
        ({}, {"correlation": CHANGED_QUERY}, False, HELD),
        (CHANGED_FILE, {}, False, Fate("sent", "event")),
    ],
)
def test_the_row_of_a_deleted_record(target, survey, write, cascades, fate):
    target = target(**survey)
    target.delete_record()
    target.shop.cascades["1"] = [note("1", "n")] * cascades
    assert target.fate(deleted=True, **write) == fate


@pytest.mark.parametrize(
    ("survey", "forced", "cause"), [({}, True, "repair"), (CHANGED_FILE, False, "changed file")], ids=str
)
def test_the_deletion_of_a_record_that_exists_waits_for_a_review(target, survey, forced, cause):
    target, began = target(**survey), clock.time()
    assert target.fate(deleted=True, forced=forced) == HELD
    assert target.claims.of(["1"]) == {"1": Claim("held", True, cause, True, "1")}
    assert target.claims.withheld_at >= began


@pytest.mark.parametrize(
    ("is_delivered", "has_letter", "fate"),
    [(True, False, HELD), (True, True, Fate("sent", "event")), (False, False, Fate("sent", "event"))],
)
def test_a_forced_deletion_is_a_repair_only_if_the_reported_one_has_succeeded(target, is_delivered, has_letter, fate):
    target = target()
    target.delete_record()
    at_end = cursors.Cursor.at_end(target.stages.pipeline.change_log, "item", clock.time())
    cursor = cursors.Cursor("item", target.route.fingerprint, at_end.positions if is_delivered else {}, 0)
    target.store.rows.put(state.CURSORS + "shop.item", cursor)
    if has_letter:
        letter = dead_letters.delivery(clock.time(), target.route.flow, "1")
        target.store.rows.put(state.DEAD_LETTERS + letter["id"], letter)
    assert target.fate(deleted=True, forced=True) == fate


@pytest.mark.parametrize(("forced", "fate"), [(False, SENT), (True, Fate("sent", "repair"))])
def test_a_cache_loses_rows_without_a_question(target, forced, fate):
    assert target(kind="Cache").fate(deleted=True, forced=forced) == fate


def test_a_system_that_cannot_show_its_rows_may_have_any_that_is_to_be_deleted(target):
    target = target(kind="Stream")
    assert target.fate(deleted=True) == SENT
    assert target.fate(deleted=True, forced=True) == HELD


@pytest.mark.parametrize(
    ("keys", "setup", "write", "fate"),
    [
        (OVERWRITE, {"claim": FOREIGN}, {}, Fate("sent", "first copy")),
        (OVERWRITE, {"claim": FOREIGN, "cause": "changed file"}, {}, HELD),
        (ASK, {"claim": FOREIGN}, {}, HELD),
        (ASK, {"claim": FOREIGN}, {"name": "Old"}, SENT),
        (ASK, {"claim": Claim("held")}, {"name": "Old"}, SENT),
        ("", {"claim": Claim("held")}, {}, HELD),
        ("", {"claim": SPARED}, {}, Fate("withheld", claim="spared")),
        ("", {"claim": SPARED}, {"forced": True}, Fate("withheld", claim="spared")),
        (ASK, {"claim": Claim("allowed", cause="changed file")}, {}, Fate("sent", "changed file", "allowed")),
        ("", {"claim": SPARED_OWN}, {}, SENT),
        ("", {"claim": Claim("held", True, "repair", True)}, {}, SENT),
    ],
)
def test_an_update_of_a_claimed_row(target, keys, setup, write, fate):
    assert target(keys, **setup).fate(**write) == fate


@pytest.mark.parametrize(
    ("keys", "claim", "write", "fate"),
    [
        (OVERWRITE, FOREIGN, {}, Fate("sent", "first copy")),
        (OVERWRITE, FOREIGN, {"erase": True}, SENT),
        (OVERWRITE, FOREIGN, {"erase": True, "correlation": CHANGED_QUERY}, SENT),
        (OVERWRITE, FOREIGN, {"version": 1}, Fate("ok", claim="foreign")),  # the record was deleted before the survey
        (OVERWRITE, FOREIGN, {"correlation": UNDO}, Fate("ok", claim="foreign")),
        (ASK, FOREIGN, {}, HELD),
        (ASK, Claim("held"), {}, Fate("ok", claim="foreign")),
        ("", Claim("held", is_deletion=True), {}, HELD),
        ("", SPARED, {}, Fate("ok", claim="spared")),
        ("", SPARED, {"erase": True}, Fate("ok", claim="spared")),
        ("", SPARED_OWN, {}, Fate("withheld", claim="spared")),
        ("", SPARED_OWN, {"erase": True}, SENT),
        ("", Claim("held", True, "repair", True), {}, HELD),
        ("", Claim("held", True, "changed file", True), {}, Fate("sent", "event")),
        ("", Claim("held", True, "changed file", True), {"correlation": CHANGED_QUERY}, HELD),
        ("", Claim("allowed", True, "repair", True), {}, Fate("sent", "repair", "allowed")),
        ("", Claim("allowed"), {"erase": True}, Fate("sent", claim="allowed")),
    ],
)
def test_the_claimed_row_of_a_deleted_record(target, keys, claim, write, fate):
    target = target(keys, claim=claim)
    target.delete_record()
    assert target.fate(deleted=True, **write) == fate


@pytest.mark.parametrize(
    ("claim", "fate"), [(FOREIGN, Fate("ok", claim="foreign")), (Claim("held", True, "changed file", True), HELD)]
)
def test_a_claimed_row_stays_when_its_record_only_leaves_the_filter(target, claim, fate):
    assert target(claim=claim).fate(deleted=True) == fate


def test_a_claim_ends_with_its_row(target):
    target = target(ASK, claim=SPARED)
    target.shop.records.clear()
    assert target.fate() == SENT


@pytest.mark.parametrize(
    ("claim", "outcome"),
    [(None, "sent"), (SPARED_OWN, "sent"), (Claim("allowed"), "sent"), (FOREIGN, "ok"), (SPARED, "ok")],
)
def test_a_row_that_is_not_the_hubs_keeps_its_key(target, claim, outcome):
    assert target(claim=claim).fate(key="2", previous={"id": "1"}).write == outcome


def test_each_write_of_a_batch_gets_its_own_result(target):
    target = target(ASK, claim=FOREIGN)
    results = target.gate.write(target.connector, [target.item(key) for key in "012"], target.send)
    assert (results, target.sent) == ([Result("ok", "0"), WITHHELD, Result("ok", "2")], ["0", "2"])


def test_adopting_one_row_does_not_hide_that_another_is_withheld(target):
    target = target(ASK, claim=FOREIGN)
    assert target.fate() == HELD
    withheld_at = target.claims.withheld_at
    target.claims.note_foreign(["2"])
    target.fate(key="2")
    assert (target.claims.of(["2"]), target.claims.withheld_at) == ({}, withheld_at) and withheld_at


def test_a_row_is_on_disk_before_it_is_overwritten(target, monkeypatch):
    target = target(OVERWRITE, claim=FOREIGN)
    syncs = at_each_sync(monkeypatch, lambda: (target.saved(), list(target.sent), list(target.claims.of(["1"]))))
    target.fate()
    assert syncs == [(["first copy"], [], ["1"])]


def test_a_row_that_cannot_be_saved_is_not_overwritten_and_keeps_its_claim(target, monkeypatch):
    target = target(OVERWRITE, claim=FOREIGN)
    fail_once(monkeypatch, pages, "add")
    with pytest.raises(OSError, match="full"):
        target.fate()
    assert not target.sent
    assert target.fate() == Fate("sent", "first copy")


def test_nothing_is_written_before_the_survey_is_done(target):
    target = target(is_done=False)
    with pytest.raises(MustWait):
        target.fate()
    assert not target.sent


@pytest.mark.parametrize(
    ("setup", "passes"), [({}, True), ({"is_done": False}, False), ({"claim": FOREIGN}, False), (CHANGED_FILE, False)]
)
def test_creations_pass_without_a_look_only_into_a_table_that_is_all_the_hubs(target, setup, passes):
    assert target(**setup).gate.passes_creations() == passes


@pytest.mark.parametrize(
    ("write", "may_cascade", "passes", "saved"),
    [
        ({}, False, True, []),
        ({"deleted": True}, False, True, ["event"]),
        ({"deleted": True}, True, False, []),
        ({"deleted": True, "forced": True}, False, False, []),
        ({"forced": True}, False, False, []),
        ({"correlation": UNDO}, False, False, []),
    ],
)
def test_without_locks_only_a_sources_plain_changes_pass(target, monkeypatch, write, may_cascade, passes, saved):
    target = target()
    (found,) = target.connector.look_up(target.route.flow, [target.item().write])
    found.may_cascade = may_cascade
    monkeypatch.setattr(target.connector, "look_up", lambda *_: [found])
    assert (target.gate.passes(target.connector, [target.item(**write)]), target.saved()) == (passes, saved)


@pytest.mark.parametrize(
    ("history", "fate"),
    [
        ([], HELD),
        ([row("1", name="Newer")], Fate("sent", "first copy")),
        ([deletion("1"), row("1", name="New")], Fate("sent", "first copy")),
    ],
    ids=["created", "edited", "created again"],
)
def test_a_row_that_a_creation_meets_is_foreign_only_if_the_hub_cannot_have_written_it(target, history, fate):
    target = target(ASK)
    for event in history:
        target.stages.read("erp", event)
    assert target.fate(only_new=True) == fate


def test_a_creation_that_meets_an_equal_row_adopts_it(target):
    assert target(ASK).fate(only_new=True, name="Old") == SENT


def test_a_creation_that_a_later_edit_has_overtaken_may_meet_the_hubs_own_row(target):
    target = target(ASK)
    version = target.stages.record("1").version
    target.stages.read("erp", row("1", name="Newer"))
    assert target.fate(only_new=True, version=version) == Fate("sent", "first copy")


def test_a_two_way_creation_leaves_a_row_to_the_event_that_will_come(target):
    target = target(direction="both")
    assert [target.fate(only_new=True) for _ in range(2)] == [Fate("stale")] * 2


def test_a_two_way_creation_waits_for_the_log_before_it_overwrites_a_row_that_was_never_read(target):
    target, began = target("backfill = false", direction="both"), clock.time()
    assert target.fate(only_new=True) == Fate("stale")
    assert target.stages.pipeline.in_flight.awaited_log[target.route.link_prefix] >= began
    assert target.fate(only_new=True) == Fate("sent", "first copy")
    assert target.fate(only_new=True).write == "stale"


def test_a_row_that_a_filter_leaves_out_is_not_overwritten_if_keys_can_clash(target, monkeypatch):
    monkeypatch.setattr("crdtsync.hub.stages.gate.gate.keys_can_clash", lambda *_: True)
    target = target("where = \"name == 'New'\"", direction="both")
    assert [target.fate(only_new=True) for _ in range(2)] == [Fate("stale"), Fate("rejected")]
    assert target.result.reason == LEFT_OUT


@pytest.mark.parametrize(("found", "fate"), [({"text": "New", "other": 1}, SENT), ({"text": "Old"}, HELD)])
def test_only_the_mapped_part_of_a_nested_object_is_compared(target, found, fate):
    target = target(ASK + '\nmap = { name = "title.text" }', claim=FOREIGN)
    target.shop.add_row("1", title=found)
    data = {"title": {"text": "New"}}
    target.item = lambda: Item(Write("1", {"id": "1"}, data, data), {})
    assert target.fate() == fate
