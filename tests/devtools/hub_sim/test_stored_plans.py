"""Plans that have failed. They are stored, so that they outlast changes of the generator."""

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from crdtsync import errors
from crdtsync.devtools.hub_sim.plan import Action, Plan
from crdtsync.devtools.hub_sim.runner import run
from crdtsync.hub.stages.edits.keys import KeyReader
from tests.lengths import first_few

PLANS = Path(__file__).with_name("plans")


def load(name):
    return msgspec.json.decode((PLANS / f"{name}.json").read_bytes(), type=Plan)


def assert_passes(plan):
    verdict = run(plan)
    assert verdict.ok, "\n".join([*verdict.tail, verdict.summary()])


@pytest.mark.parametrize("seed", first_few(range(1, 9)))
def test_a_deleted_row_that_a_restore_brings_back_stays_deleted(seed):
    """With local ids, the ERP deletes a customer. The branch is restored to before that, and edits the row."""
    assert_passes(replace(load("deleted-row-returns-after-restore"), seed=seed))


@pytest.mark.long
@pytest.mark.parametrize("order", range(3))
@pytest.mark.parametrize("name", ["move-is-lost-in-a-restore", "move-waits-in-a-conflict"])
def test_a_parents_deletion_waits_for_the_move_of_its_child(name, order):
    assert_passes(replace(load(name), order=order))


@pytest.mark.long
@pytest.mark.parametrize("order", range(3))
def test_a_row_that_the_hubs_update_has_inserted_again_loses_to_another_deletion(order):
    """A failover has taken the log of that update."""
    assert_passes(replace(load("row-returns-in-a-gap"), order=order))


@pytest.mark.long
@pytest.mark.parametrize("order", range(2))
def test_a_restored_hub_that_is_killed_at_once_loses_no_edit(order):
    """Its heartbeat from before the kill dates the edits of its lost time after one that a log still has."""
    assert_passes(replace(load("restored-hub-is-killed-at-once"), order=order))


@pytest.mark.long
@pytest.mark.parametrize("order", [2, 25])
def test_a_node_that_froze_while_it_sent_a_note_leaves_no_second_one(order):
    assert_passes(replace(load("node-freezes-in-a-note"), order=order))


@pytest.mark.long
@pytest.mark.parametrize("order", range(3))
def test_deletions_from_before_a_reload_still_count_for_the_brake(order):
    assert_passes(replace(load("reload-between-deletions"), order=order))


@pytest.mark.long
def test_a_deletion_that_is_read_again_spares_the_row_that_the_hub_has_moved_to_its_key():
    """The page has the echoes of the deletion and of the move, and the disk is full at its end."""
    assert_passes(load("page-fails-after-the-echo-of-a-move"))


@pytest.mark.long
def test_a_move_whose_echo_was_read_is_not_carried_out_again_after_a_lost_log():
    """The page fails after that echo, and the hub has inserted another row under the old key."""
    assert_passes(load("log-is-lost-after-the-echo-of-a-move"))


@pytest.mark.long
def test_a_held_row_is_moved_although_a_new_row_has_shared_its_key():
    assert_passes(load("new-row-shares-a-held-key"))


@pytest.mark.long
@pytest.mark.parametrize("name", ["edited-row-waits-for-a-key", "edited-row-has-to-free-its-key"])
def test_a_row_that_was_edited_in_a_lost_log_is_moved_and_not_replaced(name):
    verdict = run(load(name))
    assert verdict.ok, verdict.summary()
    assert not verdict.counters["row deleted by the hub"]


@pytest.mark.long
def test_a_rename_that_is_read_late_loses_to_a_later_one():
    assert_passes(replace(load("two-renames-are-read-out-of-order"), order=2))


@pytest.mark.long
def test_a_restored_hub_leaves_a_product_that_it_has_forgotten_in_the_trash():
    assert_passes(load("restored-hub-meets-a-trashed-product"))


@pytest.mark.long
def test_a_restored_hub_asks_about_an_edit_that_only_the_echo_of_a_forgotten_write_shows():
    """The other database's next update sets another column, and shows an older value of the edited one."""
    assert_passes(load("echo-shows-an-edit-of-the-lost-time"))


@pytest.mark.long
def test_a_row_that_was_created_again_is_moved_if_the_echo_of_its_deletion_comes_after_a_rename():
    assert_passes(replace(load("rename-overtakes-the-echo-of-a-deletion"), order=1))


@pytest.mark.long
def test_a_restored_hub_takes_the_status_of_an_order_that_verification_finds_after_the_echo_of_its_insert():
    assert_passes(load("verification-finds-an-order-of-the-lost-time"))


@pytest.mark.long
def test_a_cascade_through_two_tables_is_not_blamed_on_an_unread_deletion_of_the_row_between():
    assert_passes(load("cascade-takes-a-parent-that-was-deleted-elsewhere"))


@pytest.mark.long
def test_a_product_whose_deletion_is_reported_before_its_creation_stays_deleted():
    assert_passes(load("deletion-overtakes-its-creation"))


@pytest.mark.long
def test_a_restored_hub_loses_no_cancellation_that_only_a_row_shows():
    assert_passes(load("cancellation-is-only-in-the-row"))


@pytest.mark.long
def test_a_transaction_that_follows_the_last_page_of_a_first_copy_stays_whole():
    assert_passes(load("transaction-follows-the-last-page-of-a-copy"))


@pytest.mark.long
def test_a_copy_has_not_caught_up_with_a_state_that_only_a_later_restore_brings_back():
    assert_passes(load("second-restore-repeats-a-state"))


@pytest.mark.long
def test_the_advice_of_the_dead_letters_settles_opposite_merges_of_two_parents():
    assert_passes(load("parents-are-merged-crosswise"))


@pytest.mark.long
def test_a_question_about_an_address_lapses_although_another_node_has_asked_it():
    assert_passes(load("standby-meets-a-wrong-address"))


@pytest.mark.long
def test_a_move_to_an_earlier_parent_counts_although_its_page_has_a_truncation():
    assert_passes(load("move-precedes-a-truncation"))


@pytest.mark.long
def test_a_queue_keeps_no_values_that_both_the_hub_and_its_source_have_lost():
    assert_passes(load("queue-outlasts-two-restores"))


@pytest.mark.long
def test_the_hubs_side_of_a_restored_table_discards_no_later_count():
    assert_passes(load("count-follows-an-unnoticed-restore"))


@pytest.mark.long
@pytest.mark.parametrize("order", range(2))
def test_a_first_copy_goes_on_from_a_standby_that_lacks_the_table_of_ids(order):
    """The standby gives a lost customer's id to a new one, whose order the scan must not give to the lost one."""
    assert_passes(replace(load("standby-lacks-the-table-of-ids"), order=order))


@pytest.mark.long
def test_a_record_that_only_a_cut_off_node_had_is_verified_when_it_returns():
    assert_passes(load("successor-closes-a-gap"))


@pytest.mark.long
def test_a_row_of_another_nodes_first_copy_does_not_outlast_its_record_unasked():
    assert_passes(load("two-nodes-make-a-first-copy"))


@pytest.mark.long
def test_a_second_connection_after_a_restore_takes_no_unread_edit_for_a_new_row():
    assert_passes(load("takeover-precedes-the-answer-to-a-restore"))


@pytest.mark.long
def test_a_move_that_only_a_cut_off_node_has_planned_blocks_no_key():
    assert_passes(load("cut-off-node-reserves-a-key"))


@pytest.mark.long
@pytest.mark.parametrize("order", [0, 7, 9, 28])
def test_a_line_that_the_shop_has_removed_goes_however_late_a_restored_hub_dates_its_row(order):
    assert_passes(replace(load("found-line-is-dated-after-its-removal"), order=order))


@pytest.mark.long
@pytest.mark.parametrize(
    "name",
    [
        "new-row-takes-a-kept-id",
        "later-move-has-a-deleted-parent",
        "order-is-answered-before-its-lines",
        "leftover-is-still-in-the-source",
        "edited-row-keeps-its-unique-text",
        "rename-dates-an-unread-edit",
        "kept-row-was-deleted-unlogged",
        "missing-product-has-never-arrived",
        "dropped-letter-leaves-drift",
        "address-is-wrong-from-the-start",
        "failover-precedes-the-pairing",
        "receipt-is-lost-in-both-restores",
    ],
)
def test_all_systems_have_the_truth_after_truthful_answers(name):
    assert_passes(load(name))


@pytest.mark.long
@pytest.mark.parametrize("order", range(5))
def test_a_first_copy_does_not_end_with_the_keys_of_a_page_that_was_put_back(order):
    assert_passes(replace(load("page-is-put-back-before-a-move"), order=order))


@pytest.mark.long
def test_a_first_copy_writes_the_pages_beside_one_that_has_lost_all_its_records():
    assert_passes(load("page-of-a-first-copy-is-emptied"))


@pytest.mark.long
def test_the_repeat_of_an_unanswered_write_spares_a_name_that_the_shop_has_edited():
    """The hub is restored just after it, and so could not write that name back."""
    assert_passes(load("repeat-meets-an-edited-name"))


@pytest.mark.long
def test_a_late_webhook_finds_a_moved_product_although_the_page_of_the_move_has_failed():
    assert_passes(load("late-webhook-follows-a-failed-page"))


@pytest.mark.long
@pytest.mark.parametrize("order", range(10))
def test_a_late_webhook_does_not_undo_a_shops_rename_whose_page_has_failed(monkeypatch, order):
    """The page fails just after the rename is committed, and so do up to four polls, until a webhook has come."""
    origins, locate = [], KeyReader.locate

    def locate_and_fail(self, work, reading):
        located = locate(self, work, reading)
        if reading.flow.system == "woo" and (origins or located.is_renamed):
            origins.append(reading.arrival.origin.kind)
            if len(origins) == 1 or (len(origins) <= 5 and "inbox" not in origins):
                raise errors.DiskFull("The simulated disk is full.")
        return located

    monkeypatch.setattr(KeyReader, "locate", locate_and_fail)
    plan, product = load("late-webhook-follows-a-failed-page"), {"system": "woo", "number": 0}
    shop = plan.setup["shops"]["woo"] | {"poll_lag": 0, "webhook_faults": {"lost": 0, "doubled": 0.4, "late": 1}}
    actions = [Action(at, "edit", product | {"field": "price", "value": f"{at:.2f}"}) for at in (3.1, 3.12, 3.14)]
    actions.append(Action(3.141, "rename", product | {"sku": "0-x"}))
    assert_passes(replace(plan, setup={"shops": {"woo": shop}, "origins": ["woo"]}, actions=actions, order=order))
    assert origins
