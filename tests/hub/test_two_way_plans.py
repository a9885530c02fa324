"""What the hub writes to a system that it also reads, after each kind of answer."""

import pytest

from crdtsync.hub.connector import Result
from crdtsync.hub.records.work import Work
from crdtsync.hub.store import state
from crdtsync.hub.store.logs import queues
from tests.hub.clock import clock
from tests.hub.helpers import finish, flow, system
from tests.hub.stepped import stepped_hubs

ROW = {"name": "Lamp", "colour": "red", "stock": 10}


@pytest.fixture
def stepped():
    with stepped_hubs() as make:
        yield make


@pytest.fixture
def start(stepped):
    """The system a has created the record.  `keys` are those of the flow of b."""

    def start(keys="", *, entity="", name="lww", stock="sum", kind="Log", is_delivered=True):
        fields = f'name = "{name}"\ncolour = "lww"\nstock = "{stock}"'
        rest = system("a") + system("b", kind) + flow("a", "both") + flow("b", "both", keys)
        hub = stepped(f"[entities.item]\n{entity}\n[entities.item.fields]\n{fields}\n{rest}")
        hub.read("a", **ROW)
        if is_delivered:
            hub.deliver("b")
        return hub

    return start


def edit(hub, system="a", **values):
    hub.read(system, **ROW | values)


# -- what is written


def test_an_update_has_only_what_differs_and_names_what_it_replaces(start):
    hub = start()
    edit(hub, name="Desk", stock=7)
    write = hub.plan("b").write
    assert (write.changed, write.expected) == ({"name": "Desk", "stock": 7}, {"name": "Lamp"})
    assert (write.increments, write.only_existing, write.only_new) == ({"stock": -3}, True, False)


@pytest.mark.parametrize(("key_clash", "stock"), [("merge", "lww"), ("merge", "sum"), ("conflict", "lww")])
def test_an_insert_overwrites_no_unread_row(start, key_clash, stock):
    hub = start(entity=f'key_clash = "{key_clash}"', stock=stock, is_delivered=False)
    hub.store.rows.put(state.GENERATED + state.digest("item", hub.route("b").flow.link), False)
    write = hub.plan("b").write
    assert (write.only_new, write.only_existing, write.increments) == (True, False, None)


def test_an_insert_overwrites_no_row_while_the_database_may_generate_its_key(start):
    assert start(stock="lww", is_delivered=False).plan("b").write.only_new


@pytest.mark.parametrize(("kind", "expected"), [("Log", {"name": "Lamp"}), ("Shop", None)])
def test_only_a_database_is_told_what_to_expect_also_in_a_table_without_counters(start, kind, expected):
    hub = start(kind=kind, stock="lww")
    edit(hub, name="Desk")
    assert hub.plan("b").write.expected == expected


def test_an_increment_without_an_echo_is_not_added_again(start):
    hub = start()
    edit(hub, stock=7)
    hub.deliver("b", echoes=False)
    hub.restart()
    assert hub.plan("b") is None
    edit(hub, stock=6)
    assert hub.plan("b").write.increments == {"stock": -1}


@pytest.mark.parametrize("kind", ["Log", "Shop"])
def test_a_write_that_has_to_be_tried_again_is_neither_delivered_nor_refused(start, kind):
    hub = start(kind=kind, stock="lww")
    edit(hub, name="Desk")
    hub.answer("b", hub.plan("b"), Result("retry", "Busy."))
    assert (hub.plan("b").write.changed, hub.letters()) == ({"name": "Desk"}, [])


def test_a_flow_that_does_not_create_inserts_nothing(start):
    assert start("creates = false", is_delivered=False).plan("b") is None


def test_a_flow_that_does_not_delete_still_erases(start):
    hub = start("deletes = false")
    hub.read("a", deleted=True)
    assert hub.plan("b") is None
    hub.erase()
    write = hub.plan("b").write
    assert write.deleted and write.erase


def test_a_row_that_was_deleted_where_deletions_do_not_count_stays_away(start):
    hub = start("deletes = false")
    hub.read("b", deleted=True)
    edit(hub, name="Desk")
    assert hub.record()["name"] == "Desk" and hub.plan("b") is None


def test_a_system_that_never_had_a_record_gets_no_deletion(start):
    hub = start(is_delivered=False)
    hub.read("a", deleted=True)
    assert hub.plan("b") is None


def test_a_field_in_conflict_is_left_alone_while_the_others_are_written(start):
    hub = start(name="manual")
    edit(hub, "b", name="Chair")
    edit(hub, name="Desk", colour="blue")
    assert hub.plan("b").write.changed == {"colour": "blue"}
    assert hub.plan("a") is None


def test_an_answer_brings_no_values_of_an_erased_record_back(start):
    hub = start()
    edit(hub, name="Secret")
    item = hub.plan("b")
    hub.erase()
    hub.answer("b", item, Result(event=hub.event(**item.write.data)))
    assert "Secret" not in repr(hub.link("b"))
    assert hub.plan("b").write.erase


# -- refusals


def test_a_refused_value_holds_up_no_other_field_and_is_sent_again_only_on_request(start):
    hub = start()
    edit(hub, name="Bad")
    hub.refuse("b")
    assert hub.plan("b") is None
    edit(hub, name="Bad", colour="blue")
    item = hub.plan("b")
    assert item.write.changed == {"colour": "blue"}
    hub.answer("b", item, Result(event=hub.event(**ROW | {"colour": "blue"})))
    assert len(hub.letters()) == 1 and hub.plan("b") is None
    assert hub.plan("b", force=True).write.changed == {"name": "Bad"}


def test_a_refused_creation_is_sent_whole_once_a_field_has_changed(start):
    hub = start(is_delivered=False)
    hub.refuse("b")
    assert hub.plan("b") is None
    edit(hub, name="Desk")
    assert hub.deliver("b").changed == ROW | {"name": "Desk"}
    assert not hub.letters()


@pytest.mark.parametrize(("where", "name"), [("a", "Lamp"), ("b", "Bad")], ids=["taken back", "entered by hand"])
def test_a_letter_ends_once_the_system_no_longer_lacks_the_value(start, where, name):
    hub = start()
    edit(hub, name="Bad")
    hub.refuse("b")
    edit(hub, where, name=name)
    assert hub.plan("b") is None and not hub.letters()


def test_a_letter_stays_while_one_of_its_values_is_missing(start):
    hub = start()
    edit(hub, name="Bad", colour="bad")
    hub.refuse("b")
    edit(hub, colour="bad")
    assert hub.plan("b") is None and len(hub.letters()) == 1


def test_the_letter_of_a_refused_deletion_lasts_until_the_record_returns(start):
    hub = start(stock="lww")
    hub.read("a", deleted=True)
    hub.refuse("b")
    assert hub.plan("b") is None and len(hub.letters()) == 1
    hub.read("a", **ROW)
    assert hub.plan("b") is None and not hub.letters()


def test_a_field_that_was_refused_together_with_a_counter_is_sent_by_itself(start):
    hub = start()
    edit(hub, name="Desk", stock=-5)
    hub.refuse("b")
    assert hub.plan("b").write.changed == {"name": "Desk"}


def test_a_counter_gets_another_attempt_if_the_other_field_was_at_fault(start):
    hub = start()
    edit(hub, name="Bad", stock=7)
    hub.refuse("b")
    hub.refuse("b")
    write = hub.plan("b").write
    assert (write.changed, write.increments) == ({"stock": 7}, {"stock": -3})


def test_a_refused_increment_is_a_part_of_the_next_one(start):
    hub = start()
    edit(hub, stock=7)
    hub.refuse("b")
    edit(hub, stock=12)
    assert hub.plan("b").write.increments == {"stock": 2}


# -- an update that finds no row


def miss_row(hub):
    edit(hub, name="Desk")
    hub.answer("b", hub.plan("b"), Result("stale"))


def is_refused_without_row(hub, key="K"):
    return hub.answer("b", hub.plan("b", key), Result("stale")).status == "rejected"


def test_an_update_is_refused_only_once_the_log_has_said_nothing_of_it(start):
    hub = start()
    miss_row(hub)
    assert hub.missing_rows["b"].reason_to_wait() and not is_refused_without_row(hub)
    hub.reach_end_of_logs()
    assert hub.missing_rows["b"].reason_to_wait() is None
    assert is_refused_without_row(hub) and len(hub.letters()) == 1


def test_a_row_that_the_log_has_shown_since_may_go_missing_again(start):
    hub = start()
    miss_row(hub)
    edit(hub, "b", colour="blue")
    hub.reach_end_of_logs()
    assert not is_refused_without_row(hub)


def test_each_missing_row_makes_the_flow_wait_again(start):
    hub = start()
    miss_row(hub)
    hub.reach_end_of_logs()
    hub.read("a", "L", **ROW)
    hub.deliver("b", "L")
    hub.read("a", "L", **ROW | {"name": "Desk"})
    hub.answer("b", hub.plan("b", "L"), Result("stale"))
    assert hub.missing_rows["b"].reason_to_wait()
    hub.reach_end_of_logs()
    assert is_refused_without_row(hub) and is_refused_without_row(hub, "L")


def test_a_replay_that_finds_no_row_leaves_its_value_refused(start):
    hub = start()
    edit(hub, name="Bad")
    hub.refuse("b")
    hub.answer("b", hub.plan("b", force=True), Result("stale"))
    assert hub.plan("b") is None and len(hub.letters()) == 1


# -- an update that finds an unread edit


def meet_edit(hub, found="Chair"):
    """The database takes the colour and the increment, and keeps its name."""
    edit(hub, name="Desk", colour="blue", stock=7)
    event = hub.event(name=found, colour="blue", stock=7)
    hub.answer("b", hub.plan("b"), Result("stale", event=event, left_alone=["name"]))


def release(hub):
    """Return how many records have become due."""
    finish(hub.planner("b").updates.release_unexplained())
    return queues.depth(hub.store, queues.outbox("b.item"))


def test_a_column_with_an_unread_edit_waits_for_the_log_and_holds_up_no_other(start):
    hub = start()
    meet_edit(hub)
    assert (release(hub), hub.plan("b"), hub.letters()) == (0, None, [])
    assert hub.missing_rows["b"].reason_to_wait() is None and hub.link("b").present("name") == "Lamp"
    edit(hub, name="Desk", colour="blue", stock=6)
    write = hub.plan("b").write
    assert (write.increments, write.expected) == ({"stock": -1}, {"name": "Lamp"})


def test_a_column_is_overwritten_once_if_the_log_does_not_bring_its_edit(start):
    hub = start()
    meet_edit(hub)
    hub.reach_end_of_logs()
    assert release(hub) == 1
    write = hub.deliver("b", echoes=False)
    assert (write.changed, write.expected) == ({"name": "Desk"}, None)
    edit(hub, name="Shelf", colour="blue", stock=7)
    assert hub.plan("b").write.expected == {"name": "Desk"}


@pytest.mark.parametrize("is_released", [False, True])
def test_a_column_stays_guarded_if_the_log_has_brought_an_edit(start, is_released):
    hub = start()
    meet_edit(hub)
    if is_released:
        hub.reach_end_of_logs()
        release(hub)
    edit(hub, "b", name="Chair")
    edit(hub, name="Shelf", colour="blue", stock=7)
    assert hub.plan("b").write.expected == {"name": "Chair"}
    hub.reach_end_of_logs()
    assert release(hub) == is_released


def test_a_column_whose_value_the_database_cannot_compare_is_written_without_a_guard(start):
    hub = start()
    meet_edit(hub, found="Lamp")
    write = hub.plan("b").write
    assert (write.changed, write.expected) == ({"name": "Desk"}, None)


# -- an insert that finds a row


def find_row(hub):
    return hub.answer("b", hub.plan("b"), Result("stale"))


def test_an_insert_that_finds_a_row_is_refused_only_once_the_log_has_said_nothing_of_it(start):
    hub = start(is_delivered=False)
    assert [find_row(hub).status, find_row(hub).status] == ["stale", "stale"]
    hub.reach_end_of_logs()
    result = find_row(hub)
    assert (result.status, result.curable, len(hub.letters())) == ("rejected", True, 1)


@pytest.mark.parametrize(("stock", "status"), [("lww", "stale"), ("sum", "rejected")])
def test_where_either_row_will_do_it_overwrites_that_row_unless_counters_would_be_lost(start, stock, status):
    hub = start(entity='key_clash = "merge"', stock=stock, is_delivered=False)
    hub.store.rows.put(state.GENERATED + state.digest("item", hub.route("b").flow.link), False)
    find_row(hub)
    item = hub.plan("b")
    hub.reach_end_of_logs()
    assert item.write.only_new and hub.answer("b", item, Result("stale")).status == status
    assert stock == "sum" or not hub.plan("b").write.only_new


def test_an_insert_waits_for_the_log_again_if_that_has_shown_the_key_meanwhile(start):
    hub = start(is_delivered=False)
    find_row(hub)
    item = hub.plan("b")
    hub.read("b", **ROW)
    assert not hub.planner("b").taken_keys.has_unread_row(Work(hub.store, hub.pipeline.layouts), "K")
    hub.reach_end_of_logs()
    assert hub.answer("b", item, Result("stale")).status == "stale" and not hub.letters()


def test_a_key_counts_as_taken_only_until_an_insert_has_succeeded(start):
    hub = start(is_delivered=False)
    find_row(hub)
    assert hub.planner("b").taken_keys.has_unread_row(Work(hub.store, hub.pipeline.layouts), "K")
    hub.deliver("b")
    assert not hub.planner("b").taken_keys.any


# -- a write without an answer


@pytest.mark.parametrize("is_undone", [False, True])
def test_an_insert_may_have_been_applied_unless_it_is_known_to_be_undone(start, is_undone):
    hub = start(is_delivered=False)
    item = hub.plan("b")
    hub.planner("b").unanswered([item])
    if is_undone:
        hub.planner("b").take_back_creations([item])
    assert hub.link("b").may_exist != is_undone


def test_a_shop_gets_an_unanswered_write_again_before_any_later_change(start):
    hub = start(kind="Shop", stock="lww")
    edit(hub, name="Desk")
    first = hub.plan("b").write
    edit(hub, name="Shelf")
    hub.restart()
    again = hub.deliver("b")
    assert (again.id, again.changed) == (first.id, {"name": "Desk"})
    later = hub.plan("b").write
    assert later.id != first.id and later.changed == {"name": "Shelf"}


def test_a_write_to_a_shop_is_on_the_hubs_disk_before_it_is_sent(start, monkeypatch):
    hub, stored = start(kind="Shop", stock="lww"), []
    edit(hub, name="Desk")
    monkeypatch.setattr(type(hub.node), "sync", lambda _: stored.append(hub.link("b").intent))
    item = hub.plan("b")
    assert stored[-1].id == item.write.id


# -- a value that a shop accepts and does not store


def ignore_name(hub):
    item = hub.plan("b")
    assert item.write.changed == {"name": "Desk"}
    clock.sleep(1)
    return hub.answer("b", item, Result(event=hub.event(**ROW))).status


def test_a_value_that_is_ignored_twice_is_a_dead_letter_and_stays_in_the_record(start):
    hub = start(kind="Shop", stock="lww")
    edit(hub, name="Desk")
    assert (ignore_name(hub), hub.letters()) == ("ok", [])
    assert ignore_name(hub) == "rejected"
    assert [letter["ignored"] for letter in hub.letters()] == [["name"]]
    assert hub.plan("b") is None and hub.record()["name"] == "Desk"


def test_a_field_that_may_differ_is_not_sent_twice(start):
    hub = start('may_differ = ["name"]', kind="Shop", stock="lww")
    edit(hub, name="Desk")
    assert (ignore_name(hub), hub.plan("b"), hub.letters()) == ("ok", None, [])
