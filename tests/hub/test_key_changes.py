"""A change of key follows its record, whatever the other system does meanwhile and wherever the hub is killed."""

from itertools import count

import pytest

from crdtsync.hub.records.places import Places
from crdtsync.hub.runtime import requests
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import dead_letters
from tests.hub import fakes
from tests.hub.driven import as_echo, in_transaction

LAMP, DESK, RUG = {"x": "lamp"}, {"x": "desk"}, {"x": "rug"}


@pytest.fixture
def hub(driven):
    return driven(rows={"K": LAMP, "L": DESK})


def rename(hub, old_key="K", key="M"):
    hub.a.move(old_key, key)
    hub.a.read()


def test_an_edit_under_the_old_key_reaches_the_renamed_record(hub):
    rename(hub)
    hub.b.put("K", x="red")
    hub.b.read()
    assert (hub.records, hub.b.key_of("M")) == ({"M": {"x": "red"}, "L": DESK}, "K")
    hub.b.follow_rename("K", "M")
    hub.assert_everywhere(M={"x": "red"}, L=DESK)
    assert hub.b.key_of("M") == "M"


def test_a_rename_is_logged_under_both_keys(hub):
    rename(hub)
    logged = [(each.kind, each.key, each.other_key, each.values) for each in hub.changes[2:]]
    assert logged == [("rename", "M", "K", LAMP), ("vacate", "K", "M", None)]


def test_the_same_rename_in_both_systems_is_one(hub):
    rename(hub)
    hub.b.move("K", "M")
    hub.assert_everywhere(M=LAMP, L=DESK)
    assert (hub.letters, len(hub.changes), hub.b.key_of("M")) == ([], 4, "M")


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_the_later_of_two_renames_wins_in_either_order(hub, order):
    hub.a.move("K", "M")
    hub.b.move("K", "N")
    for name in order:
        getattr(hub, name).read()
    assert (hub.records, hub.a.key_of("N"), hub.b.key_of("N")) == ({"N": LAMP, "L": DESK}, "M", "N")


@pytest.mark.parametrize("order", ["ab", "ba"])
@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_a_deletion_reaches_a_row_that_has_changed_its_key(hub, order, is_deleted_first):
    changes = [lambda: hub.a.move("K", "M"), lambda: hub.b.delete("K")]
    for change in changes[::-1] if is_deleted_first else changes:
        change()
    for name in order:
        getattr(hub, name).read()
    assert hub.records == {"L": DESK}
    (record,) = hub.a.places.records_at("M")
    assert hub.a.link(record).exists


def test_a_deletion_that_has_missed_the_moved_row_is_due_again(hub):
    hub.b.delete("K")
    hub.b.read()
    hub.a.move("K", "M")
    assert [write.deleted for write in hub.a.deliver()] == [True]
    hub.a.read()
    assert (hub.records, hub.a.key_of("K"), hub.a.link("K").exists) == ({"L": DESK}, "M", True)


def test_a_moved_row_that_gets_no_deletions_is_a_new_record(driven):
    hub = driven(a="both", b="both\ndeletes = false", rows={"K": LAMP})
    hub.a.delete("K")
    hub.a.read()
    hub.b.move("K", "M")
    hub.assert_everywhere(M=LAMP)


def test_a_rename_that_another_source_has_made_as_a_deletion_and_a_creation_loses_no_row(hub):
    hub.b.delete("K")
    hub.b.put("M", **LAMP)
    hub.b.read()
    hub.a.move("K", "M")
    hub.assert_everywhere(M=LAMP, L=DESK)


def test_a_row_that_is_inserted_again_under_the_old_key_is_the_renamed_records(hub):
    rename(hub)
    hub.b.read(hub.b.delete("K"))
    hub.b.read(hub.b.put("K", x="red"))
    assert (hub.records, hub.b.key_of("M")) == ({"M": {"x": "red"}, "L": DESK}, "K")


def test_a_rename_to_another_systems_key_overwrites_nothing_until_that_is_free(hub):
    hub.b.read(hub.b.put("M", **RUG))
    moved = hub.a.move("K", "M")
    hub.a.read()
    assert (hub.records, hub.a.key_of("K")) == ({"K": LAMP, "L": DESK, "M": RUG}, "M")
    assert ["belongs to a record of another system" in letter for letter in hub.letters] == [True]
    hub.b.read(hub.b.delete("M"))
    hub.a.read(moved, attempts=1)
    assert hub.records == {"M": LAMP, "L": DESK}


def test_a_new_row_under_the_key_that_another_row_is_about_to_get_is_refused(hub):
    rename(hub)
    hub.b.read(hub.b.put("M", **RUG))
    assert hub.records == {"M": LAMP, "L": DESK}
    assert ["has a row of its own under the key 'M'" in letter for letter in hub.letters] == [True]


@pytest.mark.parametrize("deleter", "ab")
def test_a_new_row_gets_the_key_of_a_renamed_record_that_was_deleted(hub, deleter):
    rename(hub)
    getattr(hub, deleter).read(hub.a.delete("M") if deleter == "a" else hub.b.delete("K"))
    hub.b.read(hub.b.put("M", **RUG))
    assert (hub.records, hub.letters, hub.b.key_of("M")) == ({"M": RUG, "L": DESK}, [], "M")
    assert hub.b.places.get("K").doomed == (deleter == "a")


def test_a_row_that_a_rename_overwrites_is_deleted_first(hub):
    hub.a.move("K", "L").replaces = True
    hub.a.read()
    assert hub.records == {"L": LAMP}
    assert [(each.kind, each.system) for each in hub.changes[2:]] == [("delete", "a"), ("rename", "a"), ("vacate", "a")]
    assert hub.b.places.get("L").doomed


@pytest.fixture
def doomed(hub):
    """Lamp has the key of Desk, which is deleted.  System b has both rows under their old keys."""
    hub.a.delete("L")
    rename(hub, "K", "L")
    return hub


def test_an_edit_of_a_deleted_records_row_does_not_reach_the_keys_next_record(doomed):
    doomed.b.read(doomed.b.put("L", x="red"))
    assert (doomed.records, doomed.letters) == ({"L": LAMP}, [])


def test_the_deletion_of_such_a_row_only_frees_its_key(doomed):
    deletion = doomed.b.delete("L")
    for _ in range(2):
        doomed.b.read(deletion)
        assert (doomed.records, doomed.b.places.get("L").doomed) == ({"L": LAMP}, False)


def test_such_a_row_still_has_to_go_after_a_change_of_its_key(doomed):
    moved = doomed.b.move("L", "N")
    for _ in range(2):
        doomed.b.read(moved)
        assert doomed.records == {"L": LAMP}
        assert [doomed.b.places.get(key).doomed for key in "LN"] == [False, True]


def test_a_page_that_is_read_again_does_not_edit_the_row_that_the_hub_has_moved_in(doomed):
    page = [doomed.b.put("L", x="red"), doomed.b.delete("L")]
    doomed.b.read()
    page.append(doomed.b.follow_rename("K", "L"))
    doomed.b.read()
    doomed.b.read(*page)
    doomed.assert_everywhere(L=LAMP)


def test_a_page_that_is_read_again_does_not_edit_a_record_that_has_got_the_old_key(hub):
    page = [hub.a.put("K", x="red"), hub.a.move("K", "M")]
    hub.a.read()
    hub.b.read(hub.b.follow_rename("K", "M"))
    hub.b.read(hub.b.put("K", **RUG))
    hub.a.read(*page)
    hub.assert_everywhere(K=RUG, L=DESK, M={"x": "red"})


def test_no_record_gets_the_key_of_an_erased_one(hub):
    requests.erase(hub.pipeline, "item", "L")
    hub.sync()
    rename(hub, "K", "L")
    assert hub.merged("L").erased
    assert "L" not in hub.records


def test_a_services_unmerged_edit_moves_with_its_record(hub):
    hub.node.map("item:K")["x"] = "red"
    rename(hub)
    assert hub.records == {"M": {"x": "red"}, "L": DESK}


def test_a_services_unmerged_record_is_not_overwritten_by_a_rename(hub):
    hub.node.map("item:M")["x"] = "rug"
    rename(hub)
    assert (hub.records, len(hub.letters)) == ({"K": LAMP, "L": DESK, "M": RUG}, 1)


def test_an_open_conflict_moves_with_its_record(driven):
    hub = driven("fields = { x = 'manual' }", rows={"K": LAMP})
    hub.a.put("K", x="red")
    hub.b.put("K", x="blue")
    hub.sync()
    rename(hub)
    assert [row["key"] for row in hub.open_conflicts] == ["M"]
    hub.resolve(side="b")
    assert hub.records == {"M": {"x": "blue"}}


def test_the_shares_of_a_counter_move_with_their_record(driven):
    hub = driven("fields = { n = 'sum' }", rows={"K": {"n": 10}})
    hub.b.read(hub.b.put("K", n=13))
    hub.a.move("K", "M", n=9)
    hub.a.read()
    hub.b.put("K", n=14)
    hub.b.follow_rename("K", "M")
    hub.assert_everywhere(M={"n": 13})


def test_a_system_that_cannot_move_rows_gets_a_deletion_and_a_creation(driven):
    hub = driven(kinds={"b": fakes.Log}, rows={"K": LAMP})
    hub.b.put("K", x="red")
    hub.sync()
    hub.a.move("K", "M")
    hub.assert_everywhere(M={"x": "red"})


@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_a_source_that_follows_a_rename_by_a_deletion_and_a_creation_deletes_no_record(driven, is_deleted_first):
    hub = driven(a="in", b="in", kinds={"b": fakes.Shop}, rows={"K": LAMP})
    hub.b.read(hub.b.put("K", **LAMP))
    rename(hub)
    hub.a.read(hub.a.put("K", **RUG))
    changes = [lambda: hub.b.put("M", x="red"), lambda: hub.b.delete("K")]
    for change in changes[::-1] if is_deleted_first else changes:
        hub.b.read(change())
    assert (hub.records, hub.letters) == ({"M": {"x": "red"}, "K": RUG}, [])


def test_a_dry_run_renames_nothing(driven):
    hub = driven(a="both", b="in\ndry_run = true", rows={"K": LAMP})
    hub.b.read(hub.b.put("K", **LAMP))
    hub.b.read(hub.b.move("K", "M"))
    assert (hub.records, hub.letters) == ({"K": LAMP}, [])


def test_a_change_of_key_that_a_backfill_has_overtaken_leaves_one_record(hub):
    moved = hub.a.move("K", "M")
    hub.a.backfill()
    hub.a.read(moved)
    assert (hub.records, hub.letters) == ({"M": LAMP, "L": DESK}, [])


def test_the_echo_of_a_forgotten_move_renames_the_record(hub):
    hub.a.move("K", "M")
    hub.b.read(as_echo(hub.b.move("K", "M")), follows_failure=True)
    assert hub.records == {"M": LAMP, "L": DESK}
    hub.assert_everywhere(M=LAMP, L=DESK)


def test_a_move_of_the_hub_that_has_met_another_row_renames_nothing(hub):
    hub.b.read(as_echo(hub.b.move("K", "M")))
    assert (hub.records, hub.b.key_of("K")) == ({"K": LAMP, "L": DESK}, "M")


def test_a_change_of_key_does_not_collide_with_its_own_forgotten_copy(driven):
    hub = driven(kinds={"b": fakes.Log}, rows={"K": LAMP})
    hub.a.move("K", "M")
    hub.b.read(as_echo(hub.b.put("M", **LAMP)), follows_failure=True)
    hub.a.read(follows_failure=True)
    hub.assert_everywhere(M=LAMP)
    assert hub.letters == []


def test_a_verification_sees_a_row_that_has_only_changed_its_key(hub):
    moved = hub.a.move("K", "M")
    hub.a.read()
    assert hub.a.link("M").synced >= moved.time


# Each change is (old key, new key, value), of one transaction.  Then come the records' values, and their keys in b.
STATEMENTS = {
    "one": ([("K", "M", "lamp")], {"M": ("lamp", "K"), "L": ("desk", "L")}),
    "with an edit": ([("K", "M", "red")], {"M": ("red", "K"), "L": ("desk", "L")}),
    "there and back": ([("K", "M", "lamp"), ("M", "K", "lamp")], {"K": ("lamp", "K"), "L": ("desk", "L")}),
    "shift": ([("K", "L", "lamp"), ("L", "M", "desk")], {"L": ("lamp", "K"), "M": ("desk", "L")}),
    "swap": ([("K", "L", "lamp"), ("L", "K", "desk")], {"L": ("lamp", "K"), "K": ("desk", "L")}),
    "passing": ([("K", "L", "lamp"), ("L", "M", "lamp")], {"M": ("lamp", "K"), "L": ("desk", "L")}),
    "earlier row goes": ([("K", "L", "lamp"), ("L", None, "desk")], {"L": ("lamp", "K")}),
    "later row goes": ([("K", "L", "lamp"), ("L", None, "lamp")], {"L": ("desk", "L")}),
    "makes room": (
        [(None, "K", "rug"), ("K", "M", "lamp")],
        {"K": ("rug", None), "L": ("desk", "L"), "M": ("lamp", "K")},
    ),
}


@pytest.mark.parametrize("name", STATEMENTS)
def test_each_record_keeps_its_copy_wherever_a_statement_is_interrupted(driven, name):
    changes, expected = STATEMENTS[name]
    for batches in count():
        hub = driven(rows={"K": LAMP, "L": DESK})
        page = in_transaction(
            *(
                hub.a.emit(new or old, {"x": x}, deleted=not new, previous=new and {"id": old})
                for old, new, x in changes
            )
        )
        is_killed = hub.is_killed(hub.a.read, after_batches=batches)
        hub.a.read(*page)
        assert {key: (row["x"], hub.b.key_of(key)) for key, row in hub.records.items()} == expected, batches
        assert not (hub.letters or [key for key in hub.all_keys() if key.startswith("~")])
        if not is_killed:
            return


def test_a_newcomer_that_leaves_again_has_edited_nothing(hub):
    hub.b.put("K", x="red")
    page = in_transaction(
        hub.a.emit("K", RUG, previous={"id": None}), hub.a.emit("K", RUG, deleted=True, type="delete")
    )
    hub.a.read(*page)
    hub.a.read(*page)
    hub.assert_everywhere(K={"x": "red"}, L=DESK)


def test_a_new_row_under_a_used_key_hides_no_deletion_of_a_later_transaction(hub):
    hub.a.read(*in_transaction(hub.a.emit("K", RUG, previous={"id": None})))
    hub.a.read(*in_transaction(hub.a.delete("K")))
    assert hub.records == {"L": DESK}


def test_a_row_that_has_to_go_is_not_doomed_under_the_key_of_a_living_record(doomed):
    doomed.a.read(doomed.a.put("N", **RUG))
    doomed.b.read(doomed.b.move("L", "N"))
    assert [doomed.b.places.get(key).doomed for key in "LN"] == [False, False]
    assert doomed.records["L"] == LAMP


def test_the_place_of_a_row_ends_with_the_hubs_deletion_of_it(hub):
    rename(hub)
    hub.a.read(hub.a.delete("M"))
    hub.b.read(as_echo(hub.b.delete("K")))
    assert hub.b.key_of("M") == "M"
    hub.a.put("M", **RUG)
    hub.assert_everywhere(L=DESK, M=RUG)


def test_a_move_that_finds_its_row_deleted_is_given_up(hub):
    rename(hub)
    with hub.pipeline.work() as work:
        Places(work, hub.b.route).start_move("K", "M")
    hub.b.read(hub.b.delete("K"))
    assert (hub.b.places.get("K").move, hub.b.places.get("M").awaits) == (None, "")


def test_the_hubs_move_ends_with_any_later_event_of_the_row(hub):
    rename(hub)
    hub.b.follow_rename("K", "M")
    hub.b.read(hub.b.put("M", x="red"))
    assert (hub.records["M"], hub.b.key_of("M"), hub.letters) == ({"x": "red"}, "M", [])


def test_a_rename_after_the_row_of_a_deleted_record_has_left_takes_the_key(hub):
    rename(hub)
    hub.b.read(hub.b.delete("K"))
    hub.b.read(hub.b.move("L", "K"))
    assert (hub.records, hub.b.places.records_at("K")) == ({"K": DESK}, ["K"])


def test_a_node_that_cannot_rename_follows_a_row_that_is_behind(hub):
    rename(hub)
    hub.stand(systems="b")
    hub.b.read(hub.b.move("K", "N"))
    assert (hub.records, hub.b.key_of("M")) == ({"M": LAMP, "L": DESK}, "N")


def test_a_newcomer_is_not_kept_for_a_rename_that_is_refused(hub):
    hub.b.read(hub.b.put("M", **RUG))
    inserted = hub.a.emit("K", {"x": "mat"}, previous={"id": None})
    hub.a.read(*in_transaction(inserted, hub.a.move("K", "M")))
    assert (hub.records["M"], len(hub.letters)) == (RUG, 1)
    assert not [key for key in hub.store.bucket.keys(state.OVERLAPS) if key.endswith("newcomer")]


def test_the_dead_letter_of_a_delivery_moves_with_its_record(hub):
    old, new = (dead_letters.delivery_id(hub.b.flow, key) for key in "KM")
    hub.store.rows.put(state.DEAD_LETTERS + old, {"id": old, "key": "K"})
    rename(hub)
    assert dict(hub.store.rows.items(state.DEAD_LETTERS)) == {new: {"id": new, "key": "M"}}


def test_a_deleted_records_row_is_not_removed_where_the_flow_deletes_nothing(driven):
    hub = driven(a="both", b="both\ndeletes = false", rows={"K": LAMP, "L": DESK})
    hub.a.delete("L")
    rename(hub, "K", "L")
    assert (hub.records, hub.b.places.get("L").doomed) == ({"L": LAMP}, False)


def test_a_one_way_target_moves_its_row_and_first_removes_that_of_the_deleted_record(driven):
    hub = driven(a="in", b="out", rows={"K": LAMP, "L": DESK})
    hub.a.delete("L")
    rename(hub, "K", "L")
    assert (hub.b.key_of("L"), hub.b.places.get("L").doomed) == ("K", True)


def test_consecutive_changes_of_different_keys_share_a_commit_and_keep_all_edits(hub, monkeypatch):
    hub.store.bucket.map("item:K").update({"y": "kept"})
    hub.a.move("K", "M")
    hub.a.move("L", "N")
    hub.a.move("M", "L")  # its keys are taken by the first two
    commit, renames = hub.pipeline.committer.commit, []

    def count_renames(work, **options):
        renames.append(sum(len(records.renames) for records in work.entities.values()))
        commit(work, **options)

    monkeypatch.setattr(hub.pipeline.committer, "commit", count_renames)
    hub.a.read()
    assert list(filter(None, renames)) == [2, 1]
    assert hub.records == {"L": LAMP | {"y": "kept"}, "N": DESK}


def test_a_newcomer_that_moves_on_leaves_the_row_that_has_yet_to_follow_a_rename(hub):
    hub.b.move("K", "M")
    hub.b.read()
    hub.a.read(*in_transaction(hub.a.emit("K", RUG, previous={"id": None}), hub.a.emit("N", RUG, previous={"id": "K"})))
    assert (hub.records, hub.a.key_of("M")) == ({"M": LAMP, "L": DESK, "N": RUG}, "K")
