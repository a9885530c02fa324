"""A table of versions gets a record's successive changes in one write, and loses none if that is refused."""

from crdtsync.hub.connector import Result
from crdtsync.hub.operations import actions
from crdtsync.hub.store import state
from tests.hub import fakes
from tests.hub.changes.support import HOOK, hub_file, put_statuses, read_all, sent
from tests.hub.helpers import ready, rows, until


class Versions(fakes.Log):
    @classmethod
    def keeps_versions(cls, flow):
        return True


def start(hub, keys="verify = false"):
    text = hub_file(keys).replace('hook]\ntype = "tests.hub.fakes:Log"', f'hook]\ntype = "{__name__}:Versions"')
    return ready(hub(text))


def statuses_in(write):
    return [each.data.get("status") for each in (*write.transition.earlier, write)]


def test_successive_changes_are_one_write_in_their_order(hub, systems):
    running = start(hub, "verify = false\nbackfill = false")
    put_statuses(systems, "K", "new", "paid", "sent")
    sent(running, systems)
    assert list(map(statuses_in, systems["hook"].writes)) == [["new", "paid", "sent"]]


def test_only_the_change_at_fault_becomes_a_dead_letter(hub, systems):
    running = start(hub, "verify = false\nbackfill = false")
    systems["hook"].answer = lambda write: Result("rejected", "No.") if "bad" in statuses_in(write) else None
    put_statuses(systems, "K", "new", "bad", "sent")
    sent(running, systems)
    assert list(map(statuses_in, systems["hook"].writes)) == [["new"], ["sent"]]
    assert [letter["payload"]["new"] for letter in rows(running, state.DEAD_LETTERS)] == [{"status": "bad"}]


def test_a_new_table_begins_with_the_records_that_exist_and_a_request_closes_a_deleted_one(hub, systems):
    earlier = start(hub, None)
    put_statuses(systems, "K", "paid")
    read_all(earlier, systems)
    earlier.stop()
    running, writes = start(hub), systems["hook"].writes
    until(lambda: writes)
    assert (writes[0].transition.kind, writes[0].data) == ("snapshot", {"status": "paid"})
    systems["erp"].delete("K")
    sent(running, systems)
    actions.deliver_again(running.pipeline.state, HOOK, ["K"])
    until(lambda: len(writes) == 3)
    assert (writes[2].deleted, writes[2].erase) == (True, False) and writes[2].version > writes[1].version
