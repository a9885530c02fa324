"""The hub goes back to a backup from before rows returned to a branch, whose log has been pruned since."""

from functools import partial

import pytest

from crdtsync.devtools.hub_sim.cluster import SimulatedCluster
from crdtsync.hub.operations import actions, views
from crdtsync.hub.recovery.comparing import Comparing
from tests.hub.clock import clock
from tests.hub.helpers import until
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


def await_question(chain):
    until(lambda: any(views.conflict_log(chain.store, status="open")), 30, every=1)
    (question,) = views.conflict_log(chain.store, status="open")
    assert question["kind"] == "held"
    return question


def answer(chain, side):
    actions.resolve(chain.store, await_question(chain)["id"], side=side, by="test", reason="test", wait=0)
    clock.sleep(5)
    assert chain.is_in_step()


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
    answer(chain, "leeds")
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
def test_a_row_with_a_chosen_key_is_held_unless_the_databases_agree(chain, cluster, is_same):
    office, leeds = open_with_removed_card(chain)
    restore = back_up(chain, cluster)
    office.run("UPDATE card SET branch_id = 1" if is_same else edit("ann", "note = 'new'"))
    if not is_same:
        leeds.run("INSERT INTO card VALUES ('c', 8, 1)")
    stop_and_prune(chain, leeds)
    restore()
    chain.start()
    clock.sleep(10)
    assert chain.is_in_step() if is_same else await_question(chain)
    assert office.run("SELECT * FROM card") == [("c", 7, 1 if is_same else 3)]


@pytest.mark.parametrize(("side", "code"), [("office", 7), ("leeds", 12)])
def test_a_person_chooses_between_a_returned_row_and_the_branchs_edit_of_it(chain, cluster, side, code):
    office, leeds = open_with_removed_card(chain)
    restore = back_up(chain, cluster)
    office.run("UPDATE card SET branch_id = 1")
    stop_and_prune(chain, leeds)
    leeds.run("UPDATE card SET code = 12")
    restore()
    chain.start()
    await_question(chain)
    leeds.run("UPDATE card SET code = code + 1")
    clock.sleep(5)
    assert [each.run("SELECT * FROM card") for each in (office, leeds)] == [[("c", 7, 1)], [("c", 13, 1)]]
    answer(chain, side)
    assert [each.run("SELECT * FROM card") for each in (office, leeds)] == [[("c", code + 1, 1)]] * 2


@pytest.fixture(params=["office", "york"])
def delay_comparison(request, monkeypatch):
    """Return a function after which the hub compares one of the databases later than the others."""
    run = Comparing.run

    def run_late(current):
        yield 1 if current._flow.system == request.param else 0
        return (yield from run(current))

    return partial(monkeypatch.setattr, Comparing, "run", run_late)


def test_a_forgotten_move_stays_as_it_is_after_the_answer(chain, cluster, delay_comparison):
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
    answer(chain, "office")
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
    answer(chain, "leeds")
    for each in office, leeds:
        has(each, "SELECT * FROM card", rows)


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
    await_question(chain)
    clock.sleep(20)
    holds(york, ANN, BOB)
    holds(leeds)
    answer(chain, "office")
    holds(office, ANN, BOB)
    holds(york, BOB)
    holds(leeds)


@pytest.mark.parametrize(("side", "kept"), [("leeds", ()), ("merge", ("cy c1 c1x c1y a2 a2x a2y",))])
def test_an_answer_takes_a_branchs_word_only_for_the_rows_of_its_subset(chain, cluster, side, kept):
    """Leeds has deleted a line, and has never had the office's new rows.  The hub has taken Dee out of it."""
    office, leeds, york = chain.open()
    office.run(new_customer("dee", 1), *new_sale("d1", "dee"))
    holds(leeds, ANN, dee := "dee d1 d1x d1y")
    restore = back_up(chain, cluster)
    if side == "merge":
        office.run(edit("dee", "branch_id = 3"))
        holds(leeds, ANN)
    stop_and_prune(chain, leeds)
    leeds.run("DELETE FROM line WHERE name = 'a1y'")
    office.run(new_customer("cy", 1), *new_sale("c1", "cy"), *new_sale("a2", "ann"), *new_sale("b2", "bob"))
    restore()
    chain.start()
    answer(chain, side)
    holds(office, "ann a1 a1x", dee, BOB, "b2 b2x b2y", *kept)
    holds(leeds, "ann a1 a1x", *kept or [dee])
    holds(york, BOB, "b2 b2x b2y")


def test_a_branchs_answer_reaches_the_rows_that_follow_several_columns_or_a_unique_one(chain, cluster):
    scan = "CREATE TABLE scan (name varchar(9) PRIMARY KEY, code int REFERENCES card (code))"
    office, leeds, york = chain.open(("sqlite",) * 3, *CARDS[:3], scan)
    tables = "card", "stamp", "prize", "scan"
    restore = back_up(chain, cluster)
    stop_and_prune(chain, leeds)
    for number, card in enumerate("ly", 1):
        office.run(
            f"INSERT INTO card VALUES ('{card}', {number}, {number})",
            f"INSERT INTO stamp VALUES ('{card}', 1, '{card}-stamp')",
            f"INSERT INTO prize VALUES ('{card}-prize', '{card}', 1)",
            f"INSERT INTO scan VALUES ('{card}-scan', {number})",
        )
    restore()
    chain.start()
    answer(chain, "leeds")
    holds(leeds, tables=tables)
    for database in office, york:
        holds(database, "y y-stamp y-prize y-scan", tables=tables)


def test_a_branchs_deletion_below_a_row_that_it_has_got_since_the_backup_is_held(chain, cluster):
    office, leeds, _ = chain.open()
    office.run(new_customer("cy", 3), *new_sale("c1", "cy"))
    clock.sleep(2)
    restore = back_up(chain, cluster)
    office.run(edit("cy", "branch_id = 1"))
    holds(leeds, ANN, CY)
    stop_and_prune(chain, leeds)
    leeds.run(*(f"DELETE FROM {table} WHERE name LIKE 'c1%'" for table in ("line", "sale")))
    restore()
    chain.start()
    assert await_question(chain)["held"] == {"sale": 1, "line": 2}
    answer(chain, "leeds")
    holds(office, ANN, BOB, "cy")
    holds(leeds, ANN, "cy")


@pytest.mark.parametrize("former_branch", [2, 3], ids=["from york", "from no branch"])
@pytest.mark.parametrize(("side", "cy"), [("leeds", "cy"), ("office", CY), ("merge", CY)])
def test_a_branch_has_a_say_below_a_held_row_that_has_moved_to_it(chain, cluster, former_branch, side, cy):
    """Cy is held for her points, so her record keeps the former branch although the databases agree on the new one."""
    office, leeds, york = chain.open()
    office.run(new_customer("cy", former_branch), *new_sale("c1", "cy"))
    clock.sleep(2)
    restore = back_up(chain, cluster)
    office.run(edit("cy", "branch_id = 1"))
    holds(leeds, ANN, CY)
    stop_and_prune(chain, leeds)
    leeds.run(*(f"DELETE FROM {table} WHERE name LIKE 'c1%'" for table in ("line", "sale")))
    office.run(edit("cy", "points = points + 5"))
    restore()
    chain.start()
    assert await_question(chain)["held"] == {"customer": 1, "sale": 1, "line": 2}
    answer(chain, side)
    holds(office, ANN, BOB, cy)
    holds(leeds, ANN, cy)
    holds(york, BOB)


def test_a_branch_has_no_say_below_a_held_row_that_has_yet_to_reach_it(chain, cluster):
    office, leeds, _ = chain.open()
    restore = back_up(chain, cluster)
    stop_and_prune(chain, leeds)
    office.run(edit("bob", "branch_id = 1, points = points + 5"), *new_sale("b2", "bob"))
    restore()
    chain.start()
    answer(chain, "leeds")
    for each in office, leeds:
        holds(each, ANN, BOB, "b2 b2x b2y")
