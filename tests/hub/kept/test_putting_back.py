"""Whether and how a kept row goes back, by what the system and the record have now."""

import pytest

from crdtsync.hub.connector import Event, Result
from crdtsync.hub.records.claims import Claim, Claims
from crdtsync.hub.records.returning import note_key
from crdtsync.hub.stages.core.worker import WorkerContext
from crdtsync.hub.stages.kept import jobs, pages, restorer
from crdtsync.hub.stages.kept.records import has_values
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import dead_letters, queues, undo_log
from tests.hub.clock import clock
from tests.hub.kept.shelf import UNDO, Shelf, write
from tests.hub.scripted import at_each_sync, deletion, note, row

KEPT = {"id": "1", "name": "Lamp", "shelf": "top"}
CHANGED = "its row in shop has been changed since"


class Undo(Shelf):
    """Runs only the task of the hub that puts rows back."""

    def destroy(self, cause, *writes):
        name = self.keep(cause, *writes)
        for each in writes:
            kept = self.shop.records.pop(("item", each.key))
            if not each.deleted:
                self.shop.records["item", each.key] = kept | each.changed
        return name

    def restore_record(self, correlation=UNDO):
        self.stages.read("erp", Event("item", {"id": "1", "name": "Lamp"}, correlation=correlation))

    def begin(self, *names, keys="1", parts=0):
        self.store.rows.put(undo_log.REQUESTS + UNDO, undo_log.Request(0, "dana", "", "", parts))
        for name in names:
            jobs.add(self.store, self.job(name), list(keys))
        pipeline = self.stages.pipeline
        (self.worker,) = restorer.restorers(
            pipeline, WorkerContext(pipeline.config, self.store, pipeline.stats), "shop"
        )
        self.worker.start(clock.virtual)
        return self.is_done()

    def is_done(self):
        clock.sleep(0.5)
        assert not self.worker.error
        return not any(jobs.waiting(self.store))

    def outcome(self):
        found = jobs.outcome(self.store, UNDO)
        return found.rows, found.cascaded, [each.reason for each in found.listed]

    def item(self):
        return self.shop.get("1", None, "item")

    def claims(self):
        return dict(Claims(self.store, self.route.flow).items())

    def is_written_again(self):
        return not queues.is_empty(self.store, queues.outbox("shop.item"))


@pytest.fixture
def undo(stages, scripts):
    made = []
    yield lambda *arguments, **options: made.append(Undo(stages, scripts, *arguments, **options)) or made[-1]
    for each in made:
        each.worker.stop()
        each.worker.join(1)


@pytest.mark.parametrize(
    ("cause", "has_record", "is_own"), [("repair", True, True), ("repair", False, False), ("first copy", True, False)]
)
def test_a_row_that_the_flow_would_delete_again_is_spared(undo, cause, has_record, is_own):
    undo = undo("where = \"name == 'Desk'\"")
    if has_record:
        undo.restore_record()
    name = undo.destroy(cause, write("1"), write("2"))
    assert undo.begin(name)
    assert (undo.item(), undo.claims(), undo.outcome()) == (KEPT, {"1": Claim("spared", is_own)}, (1, 0, []))
    assert (undo.shop.calls_of("put_back"), pages.returned(undo.store, name)) == (["1"], {"1"})


def test_a_two_way_flow_reads_a_row_that_is_back_and_needs_no_claim(undo):
    undo = undo(direction="both")
    undo.begin(undo.destroy("repair", write("1")))
    assert (undo.item(), undo.claims()) == (KEPT, {})


@pytest.mark.parametrize(("present", "outcome"), [("Lamp", (1, 1, [])), ("Another", (0, 0, [CHANGED]))])
def test_a_row_that_has_taken_a_deleted_ones_place_is_left_alone(undo, present, outcome):
    undo = undo()
    undo.shop.cascades["1"] = [note("1", "n")]
    name = undo.destroy("repair", write("1"))
    undo.shop.add_row("1", "item", name=present, shelf="top")
    undo.begin(name)
    assert (undo.outcome(), undo.item()["name"], "1" in undo.shop.calls_of("put_back")) == (outcome, present, False)


@pytest.mark.parametrize(("cause", "erase"), [("event", False), ("undo", False), ("repair", True)])
def test_no_row_comes_back_whose_record_is_still_deleted_or_is_erased(undo, cause, erase):
    undo = undo()
    undo.restore_record()
    name = undo.destroy(cause, write("1"))
    undo.stages.erase("1") if erase else undo.stages.read("erp", deletion("1", "item"))
    assert (undo.begin(name), undo.item(), pages.returned(undo.store, name)) == (True, None, set())


def test_a_row_that_the_flow_has_created_again_gets_only_the_blank_columns_that_it_does_not_write(undo):
    undo = undo()
    undo.shop.add_row("1", "item", name="Old", shelf="top", bin="A")
    name = undo.destroy("event", write("1"))
    undo.restore_record()
    undo.shop.add_row("1", "item", name=None, bin="B")
    undo.begin(name)
    assert (undo.item(), undo.claims()) == ({"id": "1", "name": None, "shelf": "top", "bin": "B"}, {})


def test_a_restored_record_is_left_to_its_flow_for_a_while(undo, monkeypatch):
    monkeypatch.setattr(restorer, "PATIENCE_SECONDS", 0.7)
    undo = undo()
    name = undo.destroy("event", write("1"))
    undo.restore_record()
    assert (undo.begin(name), undo.item()) == (False, None)
    assert (undo.is_done(), undo.item(), undo.is_written_again(), undo.claims()) == (True, KEPT, True, {})


@pytest.mark.parametrize("reason", ["another change", "creates = false", "dead letter"])
def test_a_row_that_its_flow_will_not_create_is_put_back_at_once_and_written_again(undo, reason):
    undo = undo(reason if "=" in reason else "")
    name = undo.destroy("event", write("1"))
    undo.restore_record("other" if reason == "another change" else UNDO)
    if reason == "dead letter":
        undo.store.rows.put(state.DEAD_LETTERS + dead_letters.delivery_id(undo.route.flow, "1"), {})
    assert (undo.begin(name), undo.item(), undo.is_written_again()) == (True, KEPT, True)


@pytest.mark.parametrize(
    ("direction", "present", "after", "reasons"),
    [
        ("out", "Written", "Lamp", []),
        ("out", "Lamp", "Lamp", []),
        ("out", "Later", "Lamp", []),
        ("both", "Later", "Later", [CHANGED]),
        ("out", "Edited", "Edited", [CHANGED]),
    ],
)
def test_an_overwritten_row_gets_its_values_back_unless_somebody_has_edited_it(
    undo, direction, present, after, reasons
):
    undo = undo(direction=direction)
    name = undo.destroy("first copy", write("1", name="Written"))
    undo.stages.read("erp", row("1", "item", name="Later"))
    undo.shop.add_row("1", "item", name=present, shelf="moved")
    undo.begin(name)
    assert (undo.item(), undo.outcome()[2]) == ({"id": "1", "name": after, "shelf": "moved"}, reasons)
    assert undo.claims() == ({} if reasons else {"1": Claim("spared", False)})


def test_an_overwritten_row_that_was_deleted_since_stays_deleted(undo):
    undo = undo()
    name = undo.destroy("first copy", write("1", name="Written"))
    undo.shop.records.clear()
    undo.begin(name)
    assert (undo.item(), undo.outcome()) == (None, (0, 0, ["its row in shop has been deleted since"]))


def test_a_cascade_comes_back_only_with_its_own_row_and_without_erased_records(undo):
    undo = undo()
    undo.shop.cascades["1"] = [note("1", "a"), note("1", "b", has_flow=True), note("1", "c", has_flow=True)]
    undo.shop.cascades["2"] = [note("2", "d")]
    name = undo.destroy("repair", write("1"), write("2"))
    undo.stages.read("erp", row("c", "note", item="1"))
    undo.stages.erase("c", "note")
    undo.begin(name)
    assert (undo.shop.calls_of("put_back"), undo.outcome()) == (["1", "a", "b"], (1, 2, []))


@pytest.mark.parametrize(
    ("refused", "status", "returned"), [("1", "rejected", ""), ("a", "retry", ""), ("a", "stale", "1")]
)
def test_a_row_can_be_tried_again_if_it_or_its_cascade_was_refused(undo, refused, status, returned):
    undo = undo()
    undo.shop.cascades["1"], undo.shop.refusals[refused] = [note("1", "a")], Result(status, "No.")
    name = undo.destroy("repair", write("1"))
    undo.begin(name)
    (reason,) = undo.outcome()[2]
    assert (pages.returned(undo.store, name), "hub undo" in reason) == (set(returned), not returned)
    assert bool(undo.claims()) == (refused != "1")


def test_the_last_deletion_is_undone_first(undo):
    undo = undo()
    undo.begin(*(undo.destroy("repair", write(key)) for key in "123"), keys="123")
    assert undo.shop.calls_of("put_back") == ["3", "2", "1"]


def test_a_page_waits_behind_a_later_one_of_its_table(undo):
    undo = undo()
    names = undo.destroy("repair", write("2")), undo.destroy("event", write("1"))
    undo.restore_record()
    assert (undo.begin(*names, keys="12"), undo.shop.calls_of("put_back")) == (False, [])


@pytest.mark.parametrize("is_cured", [True, False])
def test_a_row_that_lacks_another_is_tried_once_more_after_the_others(undo, monkeypatch, is_cured):
    undo = undo()
    names = [undo.destroy("repair", write(key)) for key in "21"]
    undo.shop.refusals["1"], put_back = (
        Result("rejected", "It has no parent.", curable=True),
        type(undo.connector).put_back,
    )

    def put_back_parent(*arguments):
        if is_cured and undo.shop.get("2", None, "item"):
            undo.shop.refusals.clear()
        return put_back(*arguments)

    monkeypatch.setattr(type(undo.connector), "put_back", put_back_parent)
    assert undo.begin(*names, keys="12")
    assert (undo.outcome()[0], len(undo.outcome()[2])) == ((2, 0) if is_cured else (1, 1))


def test_rows_wait_until_the_undo_has_restored_its_records(undo):
    undo = undo()
    assert (undo.begin(undo.destroy("repair", write("1")), parts=1), undo.item()) == (False, None)
    undo.store.rows.put(undo_log.OUTCOMES + UNDO, undo_log.Outcome(0, undo_log.Counts(), parts=1))
    assert (undo.is_done(), undo.item()) == (True, KEPT)


def test_rows_wait_while_their_flow_is_paused(undo):
    undo = undo()
    undo.store.rows.put(state.PAUSED + "shop.item", {})
    assert (undo.begin(undo.destroy("repair", write("1"))), undo.item()) == (False, None)
    undo.store.rows.delete(state.PAUSED + "shop.item")
    assert (undo.is_done(), undo.item()) == (True, KEPT)


def test_a_page_that_has_expired_is_reported(undo):
    undo = undo()
    pages.remove(undo.store, [name := undo.destroy("repair", write("1"))])
    assert (undo.begin(name), undo.outcome()) == (True, (0, 0, ["its kept row of shop has expired"]))


@pytest.mark.parametrize("is_refused", [False, True])
def test_the_counters_of_a_row_are_noted_on_disk_before_it_is_back(undo, monkeypatch, is_refused):
    undo = undo(direction="both", top="[entities.item.fields]\nstock = 'sum'")
    undo.shop.add_row("1", "item", stock=7)
    undo.shop.refusals = {"1": Result("rejected", "No.")} if is_refused else {}
    name, key = undo.destroy("repair", write("1")), note_key(undo.route, "1")
    syncs = at_each_sync(monkeypatch, lambda: (undo.store.rows.get(key), undo.item()))
    undo.begin(name)
    assert (syncs, undo.store.rows.get(key) is None) == ([({"stock": 7}, None)], is_refused)


@pytest.mark.parametrize(
    ("found", "is_as_written"),
    [
        ({"a": 1, "b": {"c": 2, "d": 3}}, True),
        ({"a": 1, "b": {"c": 9}}, False),
        ({"a": 9, "b": {"c": 2}}, False),
        ({"b": {"c": 2}}, False),
    ],
)
def test_a_row_is_as_a_write_has_left_it_if_it_has_every_written_value(found, is_as_written):
    assert has_values(found, {"b": {"c": 2}, "a": 1}, 0, 0) == is_as_written
