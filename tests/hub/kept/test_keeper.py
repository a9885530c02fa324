"""Which rows the keeper stores, for how long, and which an erasure takes out again."""

import os

import pytest

from crdtsync.hub.connector import CascadedRows, Result, WholeRow
from crdtsync.hub.stages.kept import erasure, jobs, keeper, pages
from crdtsync.hub.stages.kept.jobs import Job, Outcome
from crdtsync.hub.stages.kept.pages import Cascaded, Row
from crdtsync.hub.store.logs import undo_log
from crdtsync.hub.store.logs.undo_log import Skipped
from tests.hub.clock import clock
from tests.hub.kept.shelf import UNDO, Shelf, write
from tests.hub.scripted import PII_KEY, at_each_sync, note, row


@pytest.fixture
def shelf(stages, scripts):
    return Shelf(stages, scripts)


def large():
    return os.urandom(pages.INLINE_BYTES + 1)


@pytest.mark.parametrize(("cause", "is_synced"), [("event", False), ("undo", True), ("repair", True)])
def test_rows_are_on_disk_at_once_unless_a_source_has_reported_their_deletion(shelf, monkeypatch, cause, is_synced):
    syncs = at_each_sync(monkeypatch, shelf.keys)
    shelf.keep(cause, write("1"))
    assert syncs == [[["1"]]] * is_synced


def test_every_row_of_a_large_batch_is_kept_apart_from_an_erased_one(shelf, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ROWS", 2)
    monkeypatch.setattr(pages, "PART_BYTES", 1)
    shelf.keep("event", write("1"), write("2", erase=True), write("3"), write("4"))
    assert shelf.keys() == [["1", "3"], ["4"]]


BETWEEN_TWO_WRITES = {
    "nothing": lambda shelf, name: None,
    "an edit": lambda shelf, name: shelf.shop.add_row("1", "item", name="Edited"),
    "a new child": lambda shelf, name: shelf.shop.cascades.update({"1": [note("1", "n")]}),
    "an undo": lambda shelf, name: pages.note_returned(shelf.store, name, ["1"]),
    "the expiry": lambda shelf, name: pages.remove(shelf.store, [name]),
    "a break": lambda shelf, name: clock.sleep(keeper.BREAK_SECONDS + 1),
}


@pytest.mark.parametrize("between", BETWEEN_TWO_WRITES)
def test_a_row_is_kept_again_unless_it_was_kept_just_now_as_it_is(shelf, monkeypatch, between):
    monkeypatch.setattr(keeper, "BREAK_SECONDS", 1)
    first = shelf.keep("event", write("1"))
    BETWEEN_TWO_WRITES[between](shelf, first)
    assert (shelf.keep("event", write("1")) != first) == (between != "nothing")


def test_pages_share_an_id_while_one_cause_goes_on(shelf, monkeypatch):
    monkeypatch.setattr(keeper, "BREAK_SECONDS", 1)
    ids = []
    for key, cause, pause in zip("12345", ["repair"] * 4 + ["first copy"], [0.7, 0.7, 2, 0, 0], strict=True):
        ids.append(pages.load(shelf.store, shelf.keep(cause, write(key))).id)
        clock.sleep(pause)
    assert [ids.index(id) for id in ids] == [0, 0, 0, 3, 4]


def test_a_row_that_is_too_large_is_reported_and_the_others_are_kept(shelf, monkeypatch, caplog):
    monkeypatch.setattr(keeper, "ROW_BYTES_MAX", 200)
    shelf.shop.add_row("1", "item", name="x" * 200)
    shelf.shop.cascades["2"] = [CascadedRows("2", "photo", 1, "x" * 200), note("2", "n")]
    page = pages.load(shelf.store, shelf.keep("event", write("1"), write("2")))
    assert [(each.key, each.cascade) for each in page.entries] == [("2", {"note": 1})]
    assert "the row 1 is too large" in caplog.text
    assert "too large to keep, so an undo cannot put back all rows of photo" in caplog.text


def test_a_cascade_that_cannot_be_read_is_reported_once(shelf, caplog):
    for key in "12":
        shelf.keeper.keep(shelf.connector, "event", [(write(key), WholeRow({}, None, {"hidden": 1}))])
    assert caplog.text.count("cannot read, so an undo cannot put back all rows of hidden") == 1


def test_a_value_that_the_hub_cannot_store_does_not_stop_the_rest_of_its_row(shelf):
    shelf.keeper.keep(shelf.connector, "event", [(write("1"), WholeRow({"name": "\ud800", "size": 2}, b"raw"))])
    ((kept,),) = shelf.contents("rows", Row)
    assert (kept.data, kept.content) == ({"name": None, "size": 2}, b"raw")


def test_kept_rows_are_encrypted_if_the_hub_has_a_key(stages, scripts):
    shelf = Shelf(stages, scripts, top=f"[hub]\n{PII_KEY}")
    page = pages.load(shelf.store, shelf.keep("event", write("1")))
    assert shelf.keys() == [["1"]]
    with pytest.raises(ValueError, match="pii_key"):
        list(pages.items_of(shelf.store, None, page.rows, Row))


def test_old_pages_expire_and_ordinary_deletions_give_way_first(shelf):
    causes = "repair", "repair", "event", "event"
    old, repair, first, second = (shelf.keep(cause, write(key)) for key, cause in zip("1234", causes, strict=True))

    def expired(bytes_max):
        return set(pages.expired(shelf.store, repair.time, bytes_max))

    size = repair.size + first.size + second.size
    assert [expired(size), expired(size - 1), expired(repair.size)] == [{old}, {old, first}, {old, first, second}]


@pytest.mark.parametrize("is_erased", [False, True])
def test_the_pieces_of_a_large_row_count_and_go_with_it(shelf, is_erased):
    shelf.shop.add_row("1", "item", name=large())
    name = shelf.keep("event", write("1"))
    page = pages.load(shelf.store, name)
    assert (shelf.keys(), name.size > pages.INLINE_BYTES) == ([["1"]], True)
    erasure.erase(shelf.store, None, "item", ["1"]) if is_erased else pages.remove(shelf.store, [name])
    with pytest.raises(ValueError):
        list(pages.items_of(shelf.store, None, page.rows, Row))


@pytest.mark.parametrize(
    ("entity", "key", "rows", "notes"),
    [
        ("item", "1", ["2"], ["c"]),
        ("note", "a", ["1", "2"], ["b", "c"]),
        ("note", "1", ["1", "2"], ["a", "b", "c"]),
        ("item", "a", ["1", "2"], ["a", "b", "c"]),
    ],
)
def test_an_erasure_takes_out_its_own_rows_and_no_others(shelf, entity, key, rows, notes):
    shelf.shop.cascades = {"1": [note("1", id, has_flow=True) for id in "ab"], "2": [note("2", "c", has_flow=True)]}
    name = shelf.keep("event", write("1"), write("2"))
    pages.note_returned(shelf.store, name, ["1"]), pages.note_returned(shelf.store, name, ["2"])
    erasure.erase(shelf.store, None, entity, [key])
    entries = pages.load(shelf.store, name).entries
    assert (shelf.keys(), [each.key for each in entries], pages.returned(shelf.store, name)) == ([rows], rows, {*rows})
    assert [each.key for each in shelf.contents("cascades", Cascaded)[0]] == notes
    assert sum(each.cascade["note"] for each in entries) == len(notes)


def test_a_page_that_an_erasure_cannot_search_is_removed(stages, scripts):
    shelf = Shelf(stages, scripts, top=f"[hub]\n{PII_KEY}")
    shelf.keep("event", write("1"), write("2"))
    erasure.erase(shelf.store, None, "item", ["1"])
    assert shelf.keys() == []


def test_the_row_of_a_forgotten_person_is_not_kept_with_another_deletion(shelf):
    shelf.stages.read("erp", row("a", "note", item="1"), row("2", "item", name="Dana"))
    shelf.stages.erase("a", "note"), shelf.stages.erase("2")
    shelf.shop.cascades["1"] = [note("1", id, has_flow=True) for id in "ab"]
    shelf.keep("event", write("1"))
    shelf.keep("event", write("2"), write("3"))
    assert (shelf.keys(), [each.key for each in shelf.contents("cascades", Cascaded)[0]]) == ([["1"], ["3"]], ["b"])


def test_only_the_deleted_rows_that_an_undo_wants_and_the_table_lacks_are_restored_before_a_write(shelf):
    name = shelf.keep("event", *map(write, "1234"), write("5", name="New"), write("6"))
    jobs.add(shelf.store, shelf.job(name), list("12356"))
    shelf.shop.records.clear()
    shelf.shop.add_row("2", "item", name="Another")
    shelf.shop.refusals["3"] = Result("rejected", "No.")
    writes = [write(key, name="Lamp", only_new=True) for key in "12345"]
    shelf.keeper.restore(shelf.connector, [*writes, write("6", name="Lamp", previous={"id": "7"})])
    assert (shelf.shop.calls_of("put_back"), [each.key for each in writes if not each.only_new]) == (["1"], ["1"])


@pytest.mark.parametrize(("name", "restored"), [("Lamp", ["1"]), ("Other", [])])
def test_a_two_way_table_gets_no_kept_row_that_would_compete_with_the_undo(stages, scripts, name, restored):
    shelf = Shelf(stages, scripts, direction="both")
    jobs.add(shelf.store, shelf.job(shelf.keep("event", write("1"))), ["1"])
    shelf.shop.records.clear()
    shelf.keeper.restore(shelf.connector, [write("1", name=name)])
    assert shelf.shop.calls_of("put_back") == restored


def test_the_outcomes_of_an_undos_jobs_add_up_and_list_only_the_first_rows(shelf):
    name, skipped = shelf.keep("event", write("1")), [Skipped("item", "1", "", "Changed.")] * 60
    for system in "shop", "shop", "erp":
        jobs.add(shelf.store, job := Job(jobs.system_id(system), UNDO, name), ["1"])
        assert list(jobs.waiting(shelf.store, "shop")) == [job] * (system == "shop")
        jobs.finish(shelf.store, job, Outcome(0, 1, 2, 60, skipped))
    total = jobs.outcome(shelf.store, UNDO)
    assert (total.rows, total.cascaded, total.skipped, len(total.listed)) == (3, 6, 180, jobs.SKIPPED_LISTED)
    jobs.expire(shelf.store, name.time)
    assert jobs.outcome(shelf.store, UNDO).rows == 3
    jobs.expire(shelf.store, clock.time() + 1)
    assert jobs.outcome(shelf.store, UNDO).rows == 0


def test_a_job_expires_only_after_its_page_and_its_undo(shelf):
    name = shelf.keep("event", write("1"))
    asked, orphan = shelf.job(name), shelf.job(name)._replace(undo="undo-2")
    shelf.store.rows.put(undo_log.REQUESTS + UNDO, undo_log.Request(0, "dana", "", "", 0))
    jobs.add(shelf.store, asked, ["1"]), jobs.add(shelf.store, orphan, ["1"])
    jobs.expire(shelf.store, name.time)
    assert list(jobs.waiting(shelf.store)) == [asked, orphan]
    jobs.expire(shelf.store, name.time + 1)
    assert list(jobs.waiting(shelf.store)) == [asked]
