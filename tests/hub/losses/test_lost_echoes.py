"""The application edits a row that the hub is creating or moving, and the log of that is lost."""

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.recovery.open_gaps import note_gap
from crdtsync.hub.stages.inbound.streams import PageReader
from tests.hub.losses.site import execute, flow, rows

LAMP = ("1", "Lamp", 10)


@pytest.fixture
def pair(site, request):
    """Its parameter has further keys of the entity."""
    erp, branch = site.database("erp"), site.database("branch")
    execute(erp, f"INSERT INTO items VALUES {LAMP}")
    flows = flow("erp", extra="verify_every = 0") + flow("branch", extra="verify_every = 0")
    site.start(flows, entities=f"[entities.items]\n{getattr(request, 'param', '')}\n")
    return erp, branch


def lose_the_echo(site, database, statements, *, is_answered):
    """Of the hub's write of the row 2.  The statements are for a database each."""

    def hook(call):
        if call.server is database and call.commits and any(row[0] == "2" for row in rows(database)):
            site.network.after_call = lambda call: None
            for each, statement in statements:
                execute(each, statement)
            database.lose_log()
            if not is_answered:
                raise Unavailable("The connection was lost.")

    site.network.after_call = hook


@pytest.mark.parametrize(("pair", "is_answered"), [("", True), ('key_clash = "merge"', False)], indirect=["pair"])
def test_an_edit_of_a_row_that_the_hub_has_just_created_is_kept(site, pair, is_answered):
    erp, branch = pair
    lose_the_echo(site, branch, [(branch, "UPDATE items SET price = 80 WHERE id = '2'")], is_answered=is_answered)
    execute(erp, "INSERT INTO items VALUES ('2', 'Desk', 90)")
    if not is_answered:
        site.answer("branch")
    site.until(lambda: rows(erp) == rows(branch) == [LAMP, ("2", "Desk", 80)] and not site.status())


def test_without_the_answer_that_row_may_be_another_so_a_person_decides(site, pair):
    erp, branch = pair
    lose_the_echo(site, branch, [(branch, "UPDATE items SET price = 80 WHERE id = '2'")], is_answered=False)
    execute(erp, "INSERT INTO items VALUES ('2', 'Desk', 90)")
    site.until(lambda: "until a person decides" in " ".join(site.status()))
    assert (rows(erp), rows(branch)) == ([LAMP, ("2", "Desk", 90)], [LAMP, ("2", "Desk", 80)])


@pytest.mark.long
def test_such_an_edit_does_not_bring_a_deleted_record_back(site, pair):
    erp, branch = pair
    lose_the_echo(site, branch, [(erp, "DELETE FROM items WHERE id = '2'")], is_answered=True)
    execute(erp, "INSERT INTO items VALUES ('2', 'Desk', 90)")
    site.until(lambda: branch.missed and branch.lineage.slots and len(rows(branch)) == 2)
    execute(branch, "UPDATE items SET price = 80 WHERE id = '2'")
    site.wait(10)
    assert rows(erp) == rows(branch) == [LAMP]


@pytest.mark.parametrize("is_behind", [False, True])
def test_a_value_that_changes_back_within_a_page_is_no_lost_echo(site, pair, is_behind):
    """The record still has the value to which the row returns, since it is merged only at the end of the page."""
    erp, branch = pair
    for statement in ("DELETE FROM items", f"INSERT INTO items VALUES {LAMP}"):  # so that it is not settled
        execute(erp, statement)
        site.wait(2)
    if is_behind:
        site.network.before_call = lambda call: refuse_writes(call, branch)
        execute(erp, "UPDATE items SET price = 20")
    else:
        execute(branch, "UPDATE items SET price = 20")
    site.wait(2)
    site.time.may_step = lambda task: not task.name.startswith("verify/")
    note_gap(site.store, "branch.items.items", "cascaded", "A foreign key has changed rows.")
    with branch.transaction() as transaction:
        for price in (21, 20):
            transaction.execute(f"UPDATE items SET price = {price}")
    site.wait(2)
    site.time.may_step, site.network.before_call = lambda task: True, lambda call: None
    site.wait(10)
    assert rows(erp) == rows(branch) == [("1", "Lamp", 20)]


@pytest.mark.parametrize("name", ["Lamp", "Light"])
def test_an_edit_of_a_row_that_the_hub_has_just_moved_is_no_dead_letter(site, pair, name):
    erp, branch = pair
    lose_the_echo(site, branch, [], is_answered=False)
    execute(erp, "UPDATE items SET id = '2'")
    site.until(lambda: rows(branch) == [("2", "Lamp", 10)])
    site.network.before_call = lambda call: refuse_writes(call, branch)
    site.until(lambda: branch.lineage.slots)
    execute(branch, f"UPDATE items SET price = 12, name = '{name}'")
    site.wait(0.5)
    site.network.before_call = lambda call: None
    site.answer("branch")
    site.until(lambda: rows(erp) == rows(branch) == [("2", name, 12)] and not site.status())


def refuse_writes(call, database):
    if call.server is database and call.method == "write":
        raise Unavailable("The database is read-only.")


@pytest.mark.long
def test_a_missed_edit_is_not_overwritten_if_its_record_is_renamed_during_the_verification(site, pair):
    erp, branch = pair

    def rename_after_the_listing(call):
        if call.server is branch and call.method in ("scan", "read_range"):
            site.network.after_call = lambda call: None
            execute(erp, "UPDATE items SET id = '2'")

    erp.idle_seconds, branch.idle_seconds = 0.01, 1
    branch.go_down()
    execute(erp, "UPDATE items SET price = 11")
    site.wait(1)
    execute(branch, "UPDATE items SET price = 12")
    branch.lose_log()
    site.network.after_call = rename_after_the_listing
    branch.come_up()
    site.wait(10)
    assert rows(branch) == [("2", "Lamp", 12)]


def test_a_missed_edit_of_a_row_whose_move_was_not_answered_is_kept(site, pair):
    erp, branch = pair
    lose_the_echo(site, branch, [(branch, "UPDATE items SET price = 12")], is_answered=False)
    execute(erp, "UPDATE items SET id = '2'")
    site.until(lambda: branch.missed)
    execute(erp, "UPDATE items SET id = '3'")
    site.answer("branch")
    site.until(lambda: rows(erp) == rows(branch) == [("3", "Lamp", 12)] and not site.status())


@pytest.mark.long
@pytest.mark.parametrize("is_answered", [True, False])
def test_a_row_that_was_deleted_under_its_old_key_is_not_missed_for_the_next_record(site, pair, is_answered):
    erp, branch = pair
    kept, desk = ("5", "Rug", 30), ("2", "Desk", 90)
    execute(erp, f"INSERT INTO items VALUES {kept}")
    site.wait(2)

    def lose_the_deletion(call):
        if call.server is branch and call.commits and rows(branch) == [kept]:
            site.network.after_call = lambda call: None
            execute(erp, f"INSERT INTO items VALUES {desk}")
            branch.lose_log()
            if not is_answered:
                raise Unavailable("The connection was lost.")

    branch.go_down()
    site.wait(1)
    execute(erp, "UPDATE items SET id = '2' WHERE id = '1'")
    execute(erp, "DELETE FROM items WHERE id = '2'")
    site.wait(1)
    site.network.after_call = lose_the_deletion
    branch.come_up()
    if not is_answered:
        site.answer("erp")
    site.until(lambda: rows(erp) == rows(branch) == [desk, kept] and not site.status())


@pytest.mark.long
def test_nobody_is_asked_about_such_a_row_if_the_echo_of_its_creation_is_lost_too(site, pair):
    erp, branch = pair
    erp.idle_seconds, branch.idle_seconds = 0.01, 3
    site.wait(1)

    def rename_and_delete(call):
        if call.server is branch and call.commits and len(rows(branch)) == 2:
            site.network.after_call = lose_the_deletion
            execute(erp, "UPDATE items SET id = '2' WHERE id = '3'")
            execute(erp, "DELETE FROM items WHERE id = '2'")

    def lose_the_deletion(call):
        if call.server is branch and call.commits and rows(branch) == [LAMP]:
            site.network.after_call = lambda call: None
            execute(erp, "INSERT INTO items VALUES ('2', 'Desk', 90)")
            branch.lose_log()

    site.network.after_call = rename_and_delete
    execute(erp, "INSERT INTO items VALUES ('3', 'Rug', 30)")
    site.until(lambda: rows(erp) == rows(branch) == [LAMP, ("2", "Desk", 90)] and not site.status())


def lose_only_the_hubs_write(site, erp, branch, statement):
    """The hub is killed before the echo, and the database goes back to just the hub's position in its log."""
    site.wait(30)
    backup, erp.log_delay = erp.back_up(), 40
    site.time.may_step = lambda task: task.name != "identity/erp"  # a new mark would give the restore away
    execute(branch, statement)
    site.until(lambda: rows(erp) == rows(branch))
    site.wait(0.05)
    site.store.node.sync()
    site.kill("a")
    erp.restore(backup)
    erp.log_delay, site.time.may_step = 0, lambda task: True
    site.cluster.start("a")
    site.start(flow("erp", extra="verify_every = 0") + flow("branch", extra="verify_every = 0"))
    site.wait(10)


@pytest.mark.parametrize(
    ("statement", "expected"), [("DELETE FROM items", []), ("UPDATE items SET price = 11", [("1", "Lamp", 11)])]
)
def test_a_write_that_a_restore_has_lost_before_its_echo_is_repeated(site, pair, statement, expected):
    lose_only_the_hubs_write(site, *pair, statement)
    assert [rows(each) for each in pair] == [expected] * 2 and not site.conflicts()


def test_a_row_that_a_restore_has_lost_before_its_echo_is_not_deleted_elsewhere(site, pair):
    lose_only_the_hubs_write(site, *pair, "INSERT INTO items VALUES ('2', 'Desk', 20)")
    assert len(rows(pair[1])) == 2 and [each["kind"] for each in site.conflicts()] == ["held"]


def test_a_page_that_arrives_late_does_not_vouch_for_the_time_that_it_took(site, monkeypatch):
    """Otherwise a move passes for one without an echo, and the echo then moves the next record under that key."""
    readers, read = [], PageReader.read
    monkeypatch.setattr(PageReader, "read", lambda reader, *rest: readers.append(reader) or read(reader, *rest))
    erp = site.database("erp")
    site.start(flow("erp", "in"))
    erp.page_rows = 1
    for key in "12":
        execute(erp, f"INSERT INTO items VALUES ('{key}', 'Lamp', 10)")

    def delay(call):
        site.time.now += call.method == "stream"

    site.network.after_call = delay
    assert site.time.run_until(lambda: site.record("1"), 10)
    assert not site.record("2")
    assert readers[-1].read_until <= erp.journal[-1].time


@pytest.mark.long
@pytest.mark.parametrize(
    ("written", "unread", "name"),
    [
        ("name = 'Torch'", "price = 11", "Torch"),
        ("name = 'Torch', price = 11", None, "Torch"),
        ("name = 'Torch', price = 12", "price = 11", "Torch"),
        ("name = 'Torch', price = 11", "price = 11", "Torch"),
        ("price = 12", "price = 11", "Light"),
        ("price = 11", "price = 11", "Light"),
        ("price = 11", None, "Light"),
    ],
)
def test_a_reverted_value_does_not_spread_while_a_write_of_its_row_is_under_way(site, pair, written, unread, name):
    erp, branch = pair
    backup = erp.back_up()
    execute(erp, "UPDATE items SET name = 'Light'")
    site.wait(3)
    erp.restore(backup)
    site.question()
    execute(branch, "INSERT INTO items VALUES ('2', 'Desk', 90)")  # its delivery replaces the broken connection
    site.until(lambda: len(rows(erp)) == 2)
    erp.idle_seconds = 3  # so that the hub writes before it reads the next edit
    site.wait(0.5)
    execute(branch, f"UPDATE items SET {written} WHERE id = '1'")
    if unread:
        execute(erp, f"UPDATE items SET {unread} WHERE id = '1'")
    site.wait(20)
    assert [rows(each)[0][1] for each in pair] == ["Lamp", name]
    site.answer("hub")
    site.until(lambda: [rows(each) for each in pair] == [[("1", name, 11), ("2", "Desk", 90)]] * 2)


@pytest.mark.long
def test_a_restored_hub_takes_an_edit_for_no_echo_of_its_own_delivery(site, pair):
    erp, branch = pair
    execute(branch, "UPDATE items SET name = 'Bulb'")
    site.wait(1)
    backup = site.cluster.backup("a")
    for price in range(20, 26):  # until the marks are ahead of the backup
        execute(erp, f"UPDATE items SET price = {price}")
        site.wait(0.5)
    execute(branch, "UPDATE items SET name = 'Light'")
    erp.idle_seconds = branch.idle_seconds = 0.01
    site.until(lambda: rows(erp)[0][1] == "Light")
    execute(erp, "UPDATE items SET name = 'Torch'")
    site.until(lambda: rows(branch)[0][1] == "Torch")
    site.kill("a")
    # The logs begin with the echo of each name, and the branch's is read first.
    erp.lineage.slots["erp"], branch.lineage.slots["branch"] = len(erp.lineage.log) - 2, len(branch.lineage.log) - 1
    erp.go_down()
    site.cluster.restore("a", backup)
    site.start(flow("branch", extra="verify_every = 0") + flow("erp", extra="verify_every = 0"))
    erp.come_up()
    site.wait(20)
    assert rows(erp) == rows(branch) == [("1", "Torch", 25)]


@pytest.mark.long
@pytest.mark.parametrize("first", ["erp", "branch"])
def test_an_edit_that_a_restored_hub_finds_in_its_backfill_is_not_overwritten(site, first):
    databases = erp, branch = site.database("erp"), site.database("branch")
    flows = flow("erp") + flow("branch")
    site.start(flow("branch"))
    backup = site.cluster.backup("a")
    execute(erp, f"INSERT INTO items VALUES {LAMP}")
    site.start(flows)
    site.until(lambda: rows(branch) == [LAMP])
    site.kill("a")
    execute(erp, "UPDATE items SET name = 'Light'")
    erp.lose_log()
    branch.lineage.slots["branch"] = 0
    databases[first == "erp"].go_down()
    site.cluster.restore("a", backup)
    site.start(flows)
    databases[first == "erp"].come_up()
    site.wait(20)
    site.answer("erp")
    site.wait(5)
    assert rows(erp) == rows(branch) == [("1", "Light", 10)]


@pytest.mark.long
def test_a_restored_hub_asks_about_a_value_that_an_update_of_another_column_shows(site):
    erp, branch = site.database("erp"), site.database("branch")
    flows = flow("erp") + flow("branch")
    execute(erp, f"INSERT INTO items VALUES {LAMP}")
    site.start(flows)
    site.until(lambda: rows(branch) == [LAMP])
    site.wait(2)
    backup = site.cluster.backup("a")
    execute(branch, "UPDATE items SET name = 'Light'")
    site.wait(5)
    site.kill("a")
    execute(erp, "UPDATE items SET name = 'Torch'")
    erp.lineage.slots["erp"] = len(erp.lineage.log)
    execute(branch, "UPDATE items SET price = 11")
    site.cluster.restore("a", backup)
    site.start(flows)
    site.wait(20)
    assert (rows(erp), rows(branch)) == ([("1", "Torch", 10)], [("1", "Light", 11)])
    assert site.question()["held"] == {"items": 1}


@pytest.mark.long
def test_the_second_of_two_edits_that_a_restored_hub_reads_again_is_no_echo(site):
    erp, branch = site.database("erp"), site.database("branch")
    flows = flow("erp") + flow("branch")
    execute(branch, f"INSERT INTO items VALUES {LAMP}")
    site.start(flows)
    site.until(lambda: rows(erp) == [LAMP])
    site.wait(2)
    backup = site.cluster.backup("a")
    execute(erp, "UPDATE items SET price = 11")
    site.wait(5)
    slot = erp.lineage.slots["erp"]
    execute(erp, "UPDATE items SET name = 'Light'")
    execute(erp, "UPDATE items SET name = 'Torch'")
    site.until(lambda: rows(branch) == [("1", "Torch", 11)])
    site.kill("a")
    erp.lineage.slots["erp"] = slot
    erp.go_down()
    site.cluster.restore("a", backup)
    site.start(flows)
    site.wait(2)
    erp.come_up()
    site.wait(20)
    assert rows(erp) == rows(branch) == [("1", "Torch", 11)]


@pytest.mark.long
@pytest.mark.parametrize("undelivered", ["Beacon", None])
def test_the_first_of_two_echoes_that_a_restored_hub_has_yet_to_read_is_no_edit(site, pair, undelivered):
    """Nor does the second win against an edit that has followed it."""
    erp, branch = pair
    slot = branch.lineage.slots["branch"]
    site.time.may_step = lambda task: not task.name.startswith("stream/branch")
    for name in ("Light", "Torch"):
        execute(erp, f"UPDATE items SET name = '{name}'")
        site.until(lambda: rows(branch) == rows(erp))
    if undelivered:
        site.network.before_call = lambda call: refuse_writes(call, branch)
        execute(erp, f"UPDATE items SET name = '{undelivered}'")
    site.wait(3)
    backup = site.cluster.backup("a")
    execute(erp, "INSERT INTO items VALUES ('2', 'Desk', 90)")  # so that the log is ahead of the backup
    site.wait(3)
    site.kill("a")
    assert branch.lineage.slots["branch"] == slot
    site.time.may_step, site.network.before_call = lambda task: True, lambda call: None
    site.cluster.restore("a", backup)
    site.start(flow("erp", extra="verify_every = 0") + flow("branch", extra="verify_every = 0"))
    if undelivered:
        site.answer("erp")
    site.wait(10)
    assert rows(erp) == rows(branch) == [("1", undelivered or "Torch", 10), ("2", "Desk", 90)]


def test_a_missed_edit_of_a_new_copy_counts_if_the_original_was_inserted_again_as_it_was(site, pair):
    """Only the branch differs from what both sides last had."""
    erp, branch = pair
    desk = ("2", "Desk", 90)
    site.time.may_step = lambda task: not task.name.startswith("stream/branch")
    execute(erp, f"INSERT INTO items VALUES {desk}")
    site.until(lambda: rows(branch) == [LAMP, desk])
    site.wait(1)
    branch.lose_log()
    execute(branch, "UPDATE items SET name = 'Table' WHERE id = '2'")
    site.wait(2)
    execute(erp, "DELETE FROM items WHERE id = '2'")
    execute(erp, f"INSERT INTO items VALUES {desk}")
    site.wait(1)
    site.time.may_step = lambda task: True
    site.wait(20)
    assert rows(erp) == rows(branch) == [LAMP, ("2", "Table", 90)]
    assert not site.status()


def enter_again_after_lost_echo(site, pair, delivered, row):
    """The branch loses the echo of a statement of the ERP.  Its new log then shows a deletion and an insert."""
    erp, branch = pair
    site.time.may_step = lambda task: not task.name.startswith(("stream/branch", "verify/"))
    execute(erp, delivered)
    site.until(lambda: rows(branch) == rows(erp))
    site.wait(1)
    branch.lose_log()
    site.time.may_step = lambda task: not task.name.startswith("verify/")
    site.until(lambda: branch.missed and branch.lineage.slots)
    with branch.transaction() as transaction:
        transaction.execute(f"DELETE FROM items WHERE id = '{row[0]}'")
        transaction.execute(f"INSERT INTO items VALUES {row}")
    site.wait(2)
    site.time.may_step = lambda task: True
    site.wait(20)


@pytest.mark.parametrize("pair", ["", 'fields.price = { merge = "sum" }'], indirect=True, ids=["plain", "counter"])
@pytest.mark.parametrize(
    ("delivered", "row"),
    [
        ("INSERT INTO items VALUES ('2', 'Desk', 90)", ("2", "Table", 80)),
        ("INSERT INTO items VALUES ('2', 'Desk', 90)", ("2", "Desk", 90)),
        ("UPDATE items SET name = 'Light', price = 8", ("1", "Light", 8)),
        ("UPDATE items SET name = 'Light', price = 8", LAMP),
    ],
)
def test_a_row_that_is_entered_again_replaces_the_delivery_whose_echo_is_lost(site, pair, delivered, row):
    enter_again_after_lost_echo(site, pair, delivered, row)
    assert not site.conflicts()
    assert [rows(each)[-1] for each in pair] == [row] * 2
    assert not site.status()
