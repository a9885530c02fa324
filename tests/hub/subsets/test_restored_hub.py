"""The hub goes back to a backup from before rows returned to a branch, whose log has been pruned since."""

from functools import partial

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.hub.operations import actions, letters, views
from crdtsync.hub.safety.verification.source_pass import SourcePass
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.idleness import settle
from tests.hub.subsets.chain import ANN, BOB, Chain, edit, holds, new_customer, new_sale
from tests.hub.subsets.test_moves import CARDS
from tests.hub.whole_databases.sites import has

pytestmark = pytest.mark.long
CY = "cy c1 c1x c1y"


@pytest.fixture
def cluster():
    with clock.made_virtual(), SimulatedCluster(clock.virtual, ["a"], skews={"a": clock.skew}) as cluster:
        yield cluster


@pytest.fixture
def chain(cluster, hub, tmp_path, request):
    return Chain(lambda text: hub(text, node=cluster.node("a")), tmp_path, request)


def back_up(chain, cluster):
    """Return a function that restores the backup."""
    assert chain.is_in_step()
    chain.stop()
    backup = cluster.backup("a")
    chain.start()
    return partial(cluster.restore, "a", backup)


def stop_and_prune(chain, leeds):
    clock.sleep(5)
    chain.stop()
    leeds.run("DELETE FROM crdtsync_leeds_changes")


@pytest.mark.parametrize("added", [0, 5])
def test_rows_that_a_branch_has_entered_and_got_back_are_no_new_rows(chain, cluster, added):
    office, leeds, york = chain.open()
    leeds.run(new_customer("cy", 2), *new_sale("c1", "cy"))
    holds(york, BOB, CY)
    holds(leeds, ANN)
    restore = back_up(chain, cluster)
    office.run(edit("cy", "branch_id = 1"))
    holds(leeds, ANN, CY)
    stop_and_prune(chain, leeds)
    leeds.run(*[edit("cy", f"points = points + {added}")] * bool(added), "SELECT 1")
    restore()
    chain.start()
    clock.sleep(20)
    assert chain.is_in_step()
    holds(leeds, ANN, CY)
    for each in office, leeds:
        has(each, "SELECT points FROM customer WHERE name = 'cy'", [(100 + added,)])


def open_with_removed_card(chain):
    office, leeds, _ = chain.prepare(["sqlite"] * 3, CARDS[0])
    chain.replace("[entities.card]\n", '[entities.card]\nfields.code = { merge = "sum", start = "shared" }\n')
    chain.start()
    holds(leeds, ANN)
    chain.await_rest()
    leeds.run("INSERT INTO card VALUES ('c', 7, 3)")
    has(leeds, "SELECT * FROM card", [])
    return office, leeds


@pytest.mark.parametrize("is_same", [True, False], ids=["returned", "another row"])
def test_a_row_with_a_chosen_key_is_told_by_its_values(chain, cluster, is_same):
    office, leeds = open_with_removed_card(chain)
    restore = back_up(chain, cluster)
    office.run("UPDATE card SET branch_id = 1" if is_same else edit("ann", "note = 'new'"))
    if not is_same:
        leeds.run("INSERT INTO card VALUES ('c', 8, 1)")
    stop_and_prune(chain, leeds)
    restore()
    chain.start()
    clock.sleep(20)
    until(chain.is_in_step if is_same else chain.letters)
    assert office.run("SELECT * FROM card") == [("c", 7, 1 if is_same else 3)]


@pytest.mark.parametrize("remedy", ["replay", "delete"])
def test_a_return_to_the_key_of_a_quarantined_row_is_a_dead_letter(chain, cluster, remedy):
    def ids(kind):
        return [each["id"] for each in views.dead_letters(chain.store) if each["kind"] == kind]

    office, leeds = open_with_removed_card(chain)
    restore = back_up(chain, cluster)
    office.run("UPDATE card SET branch_id = 1")
    stop_and_prune(chain, leeds)
    leeds.run("UPDATE card SET code = 12")
    restore()
    chain.start()
    until(lambda: any("cannot be inserted in leeds" in each for each in chain.letters()))
    leeds.run("UPDATE card SET code = 13")
    clock.sleep(20)
    (attempts,) = (each["attempts"] for each in views.dead_letters(chain.store) if each["kind"] == "delivery")
    assert attempts < 30  # a loop would have made thousands
    assert office.run("SELECT * FROM card") == [("c", 7, 1)]
    assert leeds.run("SELECT * FROM card") == [("c", 13, 1)]

    if remedy == "delete":
        leeds.run("DELETE FROM card")
    else:
        letters.replay(chain.store, ids("event")[-1:], wait=0)
    settle(chain.running)
    letters.replay(chain.store, ids("delivery"), wait=0)
    settle(chain.running)
    assert not ids("delivery")
    for each in office, leeds:
        has(each, "SELECT * FROM card", [("c", 7, 1)])


@pytest.fixture(params=["office", "york"])
def delay_comparison(request, monkeypatch):
    """Return a function after which the hub compares one of the databases later than the others."""
    run = SourcePass.run

    def run_late(current):
        yield 1 if current._flow.system == request.param else 0
        return (yield from run(current))

    return partial(monkeypatch.setattr, SourcePass, "run", run_late)


def test_a_forgotten_move_needs_no_answer(chain, cluster, caplog, delay_comparison):
    office, leeds, york = chain.open(action="ON DELETE CASCADE")
    leeds.run(new_customer("cy", 1), *new_sale("c1", "cy"))
    sales = [f"b{number}" for number in range(2, 30)]  # a deletion with so many children would need an answer
    office.run(*(f"INSERT INTO sale (name, customer_id) VALUES ('{each}', 2)" for each in sales))
    holds(office, ANN, BOB, CY, *sales)
    restore = back_up(chain, cluster)
    office.run(edit("cy", "branch_id = 2"), edit("bob", "branch_id = 3"))
    holds(york, CY)
    stop_and_prune(chain, leeds)
    office.run("DELETE FROM crdtsync_office_changes")
    york.run("DELETE FROM crdtsync_york_changes")
    delay_comparison()
    restore()
    chain.start()
    clock.sleep(20)
    assert [each["reason"] for each in views.conflict_log(chain.store, status="open")] == []
    assert "Records that are gone" not in caplog.text and chain.is_in_step()
    holds(office, ANN, BOB, CY, *sales)
    holds(leeds, ANN)
    holds(york, CY)


def keep_log(office):
    """The office's log will still have the hub's writes since the backup."""
    office.run("CREATE TRIGGER keep BEFORE DELETE ON crdtsync_office_changes BEGIN SELECT RAISE(IGNORE); END")


@pytest.mark.parametrize("origin", ["office", "leeds", "office, with a later edit"])
def test_a_deletion_that_only_the_offices_log_shows_is_not_undone(chain, cluster, origin):
    office, leeds, york = chain.open()
    (leeds if origin == "leeds" else office).run(new_customer("cy", 1), *new_sale("c1", "cy"))
    holds(office, ANN, BOB, CY)
    holds(leeds, ANN, CY)
    restore = back_up(chain, cluster)
    keep_log(office)
    if "edit" in origin:
        leeds.run(edit("cy", "points = points + 5"))
        has(office, "SELECT points FROM customer WHERE name = 'cy'", [(105,)])
    leeds.run(*(f"DELETE FROM {table} WHERE name LIKE 'c%'" for table in ("line", "sale", "customer")))
    holds(office, ANN, BOB)
    stop_and_prune(chain, leeds)
    restore()
    chain.start()
    clock.sleep(20)
    holds(office, ANN, BOB)
    holds(leeds, ANN)
    holds(york, BOB)
    assert chain.is_in_step() and not list(views.conflict_log(chain.store))


def test_a_row_that_is_back_in_the_branch_outlasts_the_echo_of_its_deletion(chain, cluster):
    office, leeds, _ = chain.open(["sqlite"] * 3, CARDS[0])
    insert, rows = "INSERT INTO card VALUES ('c', 7, 1)", [("c", 7, 1)]
    leeds.run(insert)
    has(office, "SELECT * FROM card", rows)
    restore = back_up(chain, cluster)
    keep_log(office)
    leeds.run("DELETE FROM card")
    has(office, "SELECT * FROM card", [])
    stop_and_prune(chain, leeds)
    leeds.run(insert, "DELETE FROM crdtsync_leeds_changes")
    restore()
    chain.start()
    clock.sleep(20)
    for each in office, leeds:
        has(each, "SELECT * FROM card", rows)


def test_an_answer_that_keeps_a_missing_row_outlasts_the_echo_of_its_deletion(chain, cluster):
    office, leeds, york = chain.prepare(["sqlite"] * 3, CARDS[0])
    chain.replace('subset = "branch_id = 2"\n', "")
    chain.start()
    holds(york, ANN, BOB)
    chain.await_rest()
    rows = [("c", 7, 1)]
    york.run("INSERT INTO card VALUES ('c', 7, 1)")
    has(leeds, "SELECT * FROM card", rows)
    restore = back_up(chain, cluster)
    keep_log(office)
    york.run("DELETE FROM card")
    has(leeds, "SELECT * FROM card", [])
    stop_and_prune(chain, leeds)
    york.run("DELETE FROM crdtsync_york_changes")
    restore()
    chain.start()
    clock.sleep(20)
    (question,) = views.conflict_log(chain.store, status="open")
    actions.resolve(chain.store, question["id"], side="hub", by="test", reason="test", wait=0)
    clock.sleep(20)
    for each in office, leeds, york:
        has(each, "SELECT * FROM card", rows)


@pytest.mark.xfail(raises=AssertionError, strict=True, reason="An open fault, listed in docs/evaluate/maturity.md.")
def test_a_row_stays_in_its_branch_while_the_hub_asks_where_it_belongs(chain, cluster, delay_comparison):
    office, leeds, york = chain.open(action="ON DELETE CASCADE")
    restore = back_up(chain, cluster)
    office.run(edit("ann", "branch_id = 2"))
    holds(york, ANN, BOB)
    stop_and_prune(chain, leeds)
    office.run(edit("ann", "branch_id = 3"), "DELETE FROM crdtsync_office_changes")
    york.run("DELETE FROM crdtsync_york_changes")
    delay_comparison()
    restore()
    chain.start()
    clock.sleep(20)
    holds(york, ANN, BOB)
    holds(leeds)
    assert [each["field"] for each in views.conflict_log(chain.store, status="open")] == ["branch_id"]
