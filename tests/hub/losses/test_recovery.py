"""After a gap or a restore, the hub compares the sides and asks once.  An answer gives what it has shown."""

import pytest

from crdtsync.devtools.hub_sim.scenarios.tables.copies import last_messages
from crdtsync.devtools.hub_sim.systems.queue import Queue
from crdtsync.hub import Unavailable
from crdtsync.hub.kit import codec
from crdtsync.hub.operations import Rejected, actions, views
from crdtsync.hub.safety.verification.repairs import Repairs
from crdtsync.hub.store.links.edit import BLANK, EXISTS, INITIAL, NEVER, Edit
from crdtsync.hub.store.links.link import Link
from crdtsync.hub.store.links.marks import Basis
from crdtsync.hub.store.logs.change_log import ChangeLog
from tests.hub.losses.site import execute, flow, rows
from tests.lengths import first_few

STOCK = "CREATE TABLE items (id TEXT PRIMARY KEY, name TEXT, quantity INTEGER)"
FLOWS = flow("erp", extra="verify_every = 0") + flow("branch", extra="verify_every = 0")
ENTITIES = '[entities.items]\nfields = { name = "lww", quantity = { merge = "sum", type = "integer" } }\n'


@pytest.fixture
def pair(site):
    erp, branch = site.database("erp", STOCK), site.database("branch", STOCK)
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 100), ('2', 'Desk', 100)")
    site.start(FLOWS, entities=ENTITIES)
    return erp, branch


def sell(database, units):
    execute(database, f"UPDATE items SET quantity = quantity - {units} WHERE id = '1'")


def rename(database, name, key="1"):
    execute(database, f"UPDATE items SET name = '{name}' WHERE id = '{key}'")


def start_without_logs(site, *databases):
    for database in databases:
        database.lose_log()
    site.start(FLOWS, entities=ENTITIES)
    site.wait(3)


def previews(conflict):
    return {
        side["system"]: {(each["record"], each["field"]): each["value"] for each in side["results"]}
        for side in conflict["sides"]
    }


def totals(site):
    return {side: values["items:1", "quantity"] for side, values in previews(site.question()).items()}


def until_quantity(site, pair, quantity):
    site.wait(5)
    site.until(lambda: not site.status())
    assert [rows(each)[0][2] for each in pair] == [quantity] * 2


def test_equal_sales_in_lost_logs_both_count(site, pair):
    site.stop()
    for database in pair:
        sell(database, 1)
    start_without_logs(site, *pair)
    until_quantity(site, pair, 98)


@pytest.mark.parametrize("is_answered", first_few([False, True]))
def test_an_increment_whose_echo_is_lost_is_in_doubt_only_without_an_answer(site, pair, is_answered):
    erp, branch = pair

    def lose(call):
        if call.server is branch and call.commits and rows(branch)[0][2] == 99:
            site.network.after_call = lambda call: None
            sell(branch, 10)
            branch.lose_log()
            if not is_answered:
                raise Unavailable("The connection was lost.")

    site.network.after_call = lose
    sell(erp, 1)
    if not is_answered:
        assert totals(site) == {"erp": 99, "branch": 89, "hub": 99, "merge": 88}
        site.answer("branch")
    until_quantity(site, pair, 89)


@pytest.mark.parametrize("lost", first_few([[0, 1], []]))
def test_a_restored_hub_counts_no_delivered_sale_twice(site, pair, lost):
    erp, branch = pair
    backup, slots = site.cluster.backup("a"), [dict(each.lineage.slots) for each in pair]
    sell(erp, 5)
    sell(branch, 3)
    site.wait(5)
    site.kill("a")
    for database, earlier in zip(pair, slots, strict=True):
        database.lineage.slots |= earlier
    site.cluster.restore("a", backup)
    start_without_logs(site, *(pair[each] for each in lost))
    assert [rows(each)[0][2] for each in pair] == [92, 92]
    sell(erp, 1)
    sell(branch, 2)
    site.wait(2)
    assert totals(site)["erp"] == totals(site)["branch"] == 89
    site.answer("erp")
    until_quantity(site, pair, 89)
    sell(branch, 9)
    until_quantity(site, pair, 80)


@pytest.mark.long
def test_a_restored_hub_asks_about_a_delivered_sale_that_a_return_has_cancelled(site, pair):
    erp, branch = pair
    backup, slots = site.cluster.backup("a"), dict(erp.lineage.slots)
    sell(erp, 1)
    site.wait(5)
    site.kill("a")
    execute(erp, "UPDATE items SET quantity = quantity + 1 WHERE id = '1'")
    erp.lineage.slots |= slots
    site.cluster.restore("a", backup)
    start_without_logs(site, branch)
    assert totals(site) == {"erp": 100, "branch": 99, "hub": 100, "merge": 99}
    site.answer("erp")
    until_quantity(site, pair, 100)


@pytest.mark.long
def test_a_restored_hub_counts_no_sale_that_only_the_echo_of_its_delivery_shows(site, pair):
    erp, branch = pair
    backup, slots = site.cluster.backup("a"), dict(branch.lineage.slots)
    sell(erp, 1)
    execute(branch, "UPDATE items SET quantity = quantity + 1 WHERE id = '1'")
    site.wait(5)
    site.kill("a")
    branch.lineage.slots |= slots
    site.cluster.restore("a", backup)
    start_without_logs(site, erp)
    until_quantity(site, pair, 100)


@pytest.mark.long
@pytest.mark.parametrize("late", [0, 1])
def test_a_restored_hub_counts_a_new_row_once_whichever_database_it_reads_first(site, pair, late):
    erp, branch = pair
    backup, slots = site.cluster.backup("a"), [dict(each.lineage.slots) for each in pair]
    execute(erp, "INSERT INTO items VALUES ('0', 'Rug', 100)")
    execute(erp, "UPDATE items SET quantity = 99 WHERE id = '0'")
    site.wait(5)
    site.kill("a")
    execute(branch, "UPDATE items SET quantity = 90 WHERE id = '0'")
    for database, earlier in zip(pair, slots, strict=True):
        database.lineage.slots |= earlier
    site.cluster.restore("a", backup)
    pair[late].is_up = False
    site.start(FLOWS, entities=ENTITIES)
    pair[late].is_up = True
    site.answer("branch")
    until_quantity(site, pair, 90)


@pytest.mark.long
def test_a_sale_in_a_restored_database_does_not_spread_its_older_total(site, pair):
    erp, branch = pair
    backup = erp.back_up()
    sell(erp, 30)
    site.wait(5)
    erp.restore(backup)
    site.question()
    sell(erp, 1)
    site.wait(5)
    assert rows(branch)[0][2] == 70
    site.answer("hub")
    until_quantity(site, pair, 69)


@pytest.mark.long
def test_sales_that_repeat_the_totals_of_a_restored_database_are_asked_about(site, pair):
    erp, _ = pair
    backup = erp.back_up()
    for _ in range(2):
        sell(erp, 1)
        site.wait(3)
    erp.restore(backup)
    site.question()
    for _ in range(2):
        sell(erp, 1)
    site.wait(2)
    assert totals(site) == {"erp": 98, "branch": 96, "hub": 96, "merge": 96}


@pytest.mark.long
@pytest.mark.parametrize(("lost", "side", "quantity"), [(30, "hub", 69), (30, "erp", 99), (1, "hub", 98)])
def test_an_increment_of_a_reverted_counter_waits_for_the_answer(site, pair, lost, side, quantity):
    erp, branch = pair
    backup = erp.back_up()
    sell(erp, lost)
    site.wait(5)
    erp.restore(backup)
    site.question()
    sell(branch, 1)
    site.wait(3)
    assert (rows(erp)[0][2], totals(site)[side]) == (100, quantity)
    site.answer(side)
    until_quantity(site, pair, quantity)


def answer_all(site, side):
    """Answer the one question, and return the quantity that it has shown."""
    question = views.incident(site.store) or site.question()
    actions.resolve(site.store, question["id"], side=side, by="test", reason="Checked.")
    return previews(question)[side]["items:1", "quantity"]


@pytest.mark.long
@pytest.mark.parametrize("restored", [1, 2])
@pytest.mark.parametrize(("side", "lost"), [("hub", 0), ("erp", 30)])
def test_one_answer_keeps_the_sales_of_both_sites_after_each_restore(site, pair, restored, side, lost):
    quantity = 100
    for _ in range(2):
        backups = {each: each.back_up() for each in pair[:restored]}
        sell(pair[0], 30)
        site.wait(5)
        for database, backup in backups.items():
            database.restore(backup)
        site.question()
        site.wait(3)
        for database, units in [(pair[1], 1), (pair[0], 2), (pair[1], 4)]:
            sell(database, units)
            site.wait(2)
        quantity += lost - 37
        assert answer_all(site, side) == quantity
        until_quantity(site, pair, quantity)


@pytest.mark.long
@pytest.mark.parametrize(("side", "quantity"), [("hub", 50), ("erp", 80)])
def test_sales_just_after_the_answer_open_no_second_question(site, pair, side, quantity):
    erp, _ = pair
    backup = erp.back_up()
    sell(erp, 30)
    site.wait(5)
    erp.restore(backup)
    site.answer(side)
    for _ in range(20):
        sell(erp, 1)
        site.wait(0.05)
    until_quantity(site, pair, quantity)


@pytest.mark.long
@pytest.mark.parametrize("units", [0, 3])
def test_the_shared_counter_of_a_forgotten_row_belongs_to_the_incident(site, units):
    erp, branch = pair = site.database("erp", STOCK), site.database("branch", STOCK)
    entities = ENTITIES.replace('"sum"', '"sum", start = "shared"')
    site.start(FLOWS, entities=entities)
    site.wait(5)
    backup = site.cluster.backup("a")
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 100)")
    site.wait(5)
    site.kill("a")
    sell(branch, units)
    site.cluster.restore("a", backup)
    site.start(FLOWS, entities=entities)
    if units:
        assert site.question()["incident"]
        assert answer_all(site, "branch") == 97
    sell(erp, 1)
    until_quantity(site, pair, 99 - units)


@pytest.mark.long
def test_a_restored_hub_finds_an_edit_that_it_had_read_and_not_delivered(site, pair):
    erp, branch = pair
    backup, branch.is_up = site.cluster.backup("a"), False
    rename(erp, "Light")
    site.wait(5)
    assert site.record("1")["name"] == "Light"
    site.kill("a")
    site.cluster.restore("a", backup)
    branch.is_up = True
    start_without_logs(site, *pair)
    site.answer("merge")
    site.until(lambda: rows(erp)[0][1] == rows(branch)[0][1] == "Light" and not site.status())


@pytest.mark.long
def test_a_sale_during_the_comparison_is_not_taken_back_by_the_row_that_was_read(site, pair, monkeypatch):
    erp, branch = pair
    backup = erp.back_up()
    rename(erp, "Light")
    site.wait(5)
    erp.restore(backup)
    take = Repairs.take

    def sell_after_the_read(*arguments, **options):
        monkeypatch.setattr(Repairs, "take", take)
        sell(erp, 1)
        take(*arguments, **options)

    monkeypatch.setattr(Repairs, "take", sell_after_the_read)
    site.question()
    sell(branch, 2)
    site.wait(2)
    assert answer_all(site, "erp") == 97
    until_quantity(site, pair, 97)


@pytest.mark.long
def test_a_reverted_value_waits_although_the_change_log_has_lost_it(site, pair):
    erp, branch = pair
    backup = erp.back_up()
    rename(erp, "Light")
    site.wait(5)
    log = ChangeLog(site.store)
    log.remove(list(log.expired(site.store.clock.time(), 0)))
    erp.restore(backup)
    site.question()
    sell(erp, 1)
    site.wait(3)
    assert rows(branch)[0] == ("1", "Light", 100)
    site.answer("hub")
    site.until(lambda: rows(erp)[0] == ("1", "Light", 99) and not site.status())


@pytest.mark.long
def test_two_databases_that_go_back_together_take_a_sale_back_once(site, pair):
    backups = [each.back_up() for each in pair]
    sell(pair[0], 2)
    site.wait(5)
    for database, backup in zip(pair, backups, strict=True):
        database.restore(backup)
    site.question()
    site.wait(3)
    site.answer("erp")
    until_quantity(site, pair, 100)


@pytest.mark.long
def test_sales_count_once_while_the_answer_about_a_reverted_name_is_carried_out(site, pair):
    erp, _ = pair
    backup = erp.back_up()
    rename(erp, "Light")
    site.wait(5)
    erp.restore(backup)
    actions.resolve(site.store, site.question()["id"], side="hub", by="test", reason="Checked.", wait=0)
    for _ in range(40):
        sell(erp, 1)
        site.wait(0.05)
    until_quantity(site, pair, 60)


@pytest.mark.parametrize(("side", "name"), [("erp", "Light"), ("branch", "Torch")])
def test_one_answer_decides_an_incident_as_it_has_shown(site, pair, side, name):
    site.stop()
    for key in "12":
        rename(pair[0], "Light", key)
        rename(pair[1], "Torch", key)
    start_without_logs(site, *pair)
    question = views.incident(site.store)
    assert question["id"] in str(site.status())
    assert previews(views.conflict(site.store, question["id"]))[side] == {
        (f"items:{key}", "name"): name for key in "12"
    }
    with pytest.raises(Rejected, match="no side"):
        actions.resolve(site.store, question["id"], side="depot", by="test", reason="Checked.")
    assert actions.resolve(site.store, question["id"], side=side, by="test", reason="Checked.")["status"] == "resolved"
    site.until(lambda: rows(pair[0]) == rows(pair[1]) == [(key, name, 100) for key in "12"] and not site.status())


@pytest.mark.parametrize("side", first_few(["hub", "erp"]))
def test_the_answers_about_a_restored_database_show_their_values(site, pair, side):
    erp, branch = pair
    backup = erp.back_up()
    rename(branch, "Light")
    execute(erp, "INSERT INTO items VALUES ('3', 'Rug', 1)")
    site.wait(5)
    erp.restore(backup)
    name, row = ("Light", "kept") if side == "hub" else ("Lamp", "deleted")
    shown = previews(site.question())[side]
    assert (shown["items:1", "name"], shown["items:3", ""]) == (name, row)
    site.answer(side)
    site.until(lambda: rows(erp) == rows(branch) and not site.status())
    assert (rows(erp)[0][1], len(rows(erp))) == (name, 3 if row == "kept" else 2)


def test_an_answer_does_not_replace_an_edit_that_the_hub_had_yet_to_read(site, pair):
    erp, branch = pair
    site.stop()
    rename(erp, "Light")
    rename(branch, "Torch")
    start_without_logs(site, *pair)
    branch.log_delay = 3
    rename(branch, "Beacon")
    site.wait(0.5)
    site.answer("erp")
    site.wait(5)
    assert previews(site.question())["branch"] == {("items:1", "name"): "Beacon"}
    site.answer("branch")
    site.until(lambda: rows(erp)[0][1] == rows(branch)[0][1] == "Beacon")


def test_the_special_times_of_earlier_releases_become_marks():
    times = {EXISTS: 1e-6, "omitted": -1.5, "filled": -0.5, "echoed": 99.999999, "missed": 200.0}
    edits = {name: Edit(time, True, None, NEVER) for name, time in times.items()}
    link = Link.unpack(codec.pack(Link(edits=edits, forgotten={"echoed": 99.999999}, doubted={"missed": 200.0})))
    assert [(edit.time, link.basis(name, edit.time)) for name, edit in link.edits.items()] == [
        (1e-6, Basis.ECHOED),
        (BLANK, Basis.DEFAULT),
        (INITIAL, Basis.DEFAULT),
        (99.999999, Basis.ECHOED),
        (200.0, Basis.FOUND),
    ]
    assert Link.unpack(link.pack({})) == link


@pytest.mark.long
@pytest.mark.parametrize(("side", "name"), [("erp", "Torch"), ("branch", "Lamp")])
def test_a_restored_hub_asks_about_a_field_that_was_set_back_to_the_value_in_its_backup(site, pair, side, name):
    erp, branch = pair
    backup = site.cluster.backup("a")
    rename(erp, "Torch")
    site.wait(5)
    site.kill("a")
    rename(branch, "Lamp")
    site.cluster.restore("a", backup)
    start_without_logs(site)  # both slots are ahead of the backup
    assert previews(site.question())[side]["items:1", "name"] == name
    assert [rows(each)[0][1] for each in pair] == ["Torch", "Lamp"]
    site.answer(side)
    until_quantity(site, pair, 100)
    assert [[row[1] for row in rows(each)] for each in pair] == [[name, "Desk"]] * 2


@pytest.mark.long
@pytest.mark.parametrize("direction", ["in", "both"])
def test_a_count_since_an_unnoticed_restore_is_decided_apart_from_the_lost_writes(site, direction):
    erp, entities = site.database("erp", STOCK), '[entities.items]\nfields = { name = "lww", quantity = "ledger" }\n'
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 100), ('2', 'Desk', 100)")
    site.start(flow("erp", direction), entities=entities)
    backup = erp.back_up()
    rename(erp, "Torch")
    execute(erp, "UPDATE items SET quantity = 50")
    site.wait(5)
    site.stop()
    erp.restore(backup)
    execute(erp, "UPDATE items SET quantity = 700 WHERE id = '1'")
    erp.lose_log()
    site.start(flow("erp", direction), entities=entities)
    site.wait(3)
    parts = {each["key"]: each["id"] for each in site.conflicts()}
    assert parts.keys() == {"", "1", "2"}
    assert site.record("1")["quantity"] == 50
    for key, side in ("", "hub"), ("1", "erp"), ("2", "hub"):
        actions.resolve(site.store, parts[key], side=side, by="test", reason="Checked.")
        site.wait(5)
    assert [(site.record(key)["name"], site.record(key)["quantity"]) for key in "12"] == [("Torch", 700), ("Desk", 50)]
    assert not site.conflicts()
    if direction == "both":
        assert [tuple(row) for row in rows(erp)] == [("1", "Torch", 700), ("2", "Desk", 50)]


@pytest.mark.long
@pytest.mark.parametrize(("backfill", "name"), [("true", "Lamp"), ("false", "Torch")])
def test_a_restored_hub_delivers_all_records_again_to_a_queue_that_has_a_whole_copy(site, backfill, name):
    erp, feed = site.database("erp", STOCK), Queue(site.network)
    site.network["feed"] = feed
    flows = flow("erp", "in") + flow("feed", "out", f'deliver = "changes"\nbackfill = {backfill}')
    execute(erp, "INSERT INTO items VALUES ('1', 'Lamp', 100)")
    site.start(flows)
    backup = site.cluster.backup("a")
    rename(erp, "Torch")
    site.wait(5)
    site.kill("a")
    rename(erp, "Lamp")
    site.cluster.restore("a", backup)
    site.start(flows)
    site.wait(5)
    assert last_messages(feed, "items")["1"]["name"] == name


@pytest.mark.parametrize("sales", [1, 2])
def test_a_shared_counter_whose_insert_is_in_a_lost_log_has_no_start_to_ask_about(site, sales):
    pair = site.database("erp", STOCK), site.database("branch", STOCK)
    entities = ENTITIES.replace('"sum"', '"sum", start = "shared"')
    site.start(FLOWS, entities=entities)
    site.wait(10)
    site.stop()
    execute(pair[1], "INSERT INTO items VALUES ('1', 'Lamp', 100)")
    pair[1].lose_log()
    site.time.may_step = lambda task: not task.name.startswith("verify/")
    site.start(FLOWS, entities=entities)
    for _ in range(sales):
        sell(pair[1], 1)
    site.wait(2)
    site.time.may_step = lambda task: True
    until_quantity(site, pair, 100 - sales)
    assert not site.conflicts()
