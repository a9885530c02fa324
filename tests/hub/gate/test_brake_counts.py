"""Which events the brake counts, and at exactly which number it holds them."""

from dataclasses import replace

import pytest

from crdtsync.hub.connector import Event
from crdtsync.hub.kit import gate_policy
from crdtsync.hub.kit.alias_scopes import ITSELF, PARTS
from crdtsync.hub.stages.inbound import brakes
from crdtsync.hub.stages.inbound.routine_deletions import SHORT_LIFE_SECONDS, SINGLE_ROWS_MAX, RoutineDeletions
from crdtsync.hub.store.logs import allowances
from crdtsync.hub.store.logs.allowance import Allowance
from tests.hub.clock import clock
from tests.hub.gate.test_allowances import ANSWER
from tests.hub.helpers import flow
from tests.hub.scripted import deletion, row, system

AT_MOST_THREE, HALF = "explicit_deletes_max = 3\nexplicit_deletes_share = 0", "explicit_deletes_share = 0.5"
FILTERED = '\nwhere = "size > `0`"'


@pytest.fixture(autouse=True)
def small_tables_are_braked(monkeypatch):
    for module in (brakes, gate_policy):
        monkeypatch.setattr(module, "BRAKE_ROWS_MIN", 2)


class Table:
    """It has 40 old rows, with the ids from 0."""

    def __init__(self, stages, scripts, keys):
        stages.start("[entities.item]" + system("a", "Tables") + flow("a", "in", f"resource = 'item'\n{keys}"))
        self.stages, self.system, (self.route,) = stages, scripts["a"], stages.routes.values()
        stages.read("a", *self.insert(range(40)), kind="scan", baseline=True, flow=self.route.flow.name)
        self.restart()

    def restart(self):
        self.brake = brakes.Brake(self.stages.config, self.stages.store, self.route)

    def insert(self, ids):
        for id in ids:
            self.system.add_row(str(id), "item", size=1)
        return [replace(row(str(id), "item", size=1), type="insert") for id in ids]

    def delete(self, ids, transaction=None):
        """Return the events of one transaction."""
        for id in ids:
            self.system.records.pop(("item", str(id)), None)
        return [deletion(str(id), "item", transaction=transaction or f"from {ids[0]}") for id in ids]

    def held(self, events):
        """Apply those that pass, and return how many do not."""
        held = self.brake.weigh(events).events
        self.stages.read("a", *(event for event in events if event not in held))
        return len(held)

    def allow(self):
        allowances.allow(self.stages.store, self.route.flow, self.route.fingerprint, Allowance("event"), ANSWER)


@pytest.fixture
def table(stages, scripts):
    return lambda keys: Table(stages, scripts, keys)


@pytest.mark.parametrize(
    ("keys", "pages", "held"),
    [
        (AT_MOST_THREE, [2, 1, 1], [0, 0, 1]),
        (AT_MOST_THREE, [4], [4]),
        (HALF, [20], [0]),
        (HALF, [21], [21]),
        (HALF, [10, 10, 6], [0, 0, 6]),
        (HALF + FILTERED, [10, 10, 6], [0, 0, 6]),
    ],
)
def test_deletions_add_up_over_pages_and_pass_up_to_the_limit(table, keys, pages, held):
    table, firsts = table(keys), [sum(pages[:number]) for number in range(len(pages))]
    assert [table.held(table.delete(range(at, at + size))) for at, size in zip(firsts, pages, strict=True)] == held


@pytest.mark.parametrize("details", [{"own": True}, {"erase": True}, {"resource": "other"}])
def test_echoes_erasures_and_other_tables_are_neither_counted_nor_held(table, details):
    table = table(AT_MOST_THREE)
    others = [replace(event, **details) for event in table.delete(range(10, 14))]
    assert [table.held(others + table.delete(range(3))), table.held(others + table.delete([4]))] == [0, 1]


@pytest.mark.parametrize(
    ("keys", "data", "held"),
    [("", {"size": 0}, 4), ("", {"size": 2}, 0), ("", {"name": "Lamp"}, 0), ("\ndeletes = false", {"size": 0}, 0)],
)
def test_an_update_counts_only_if_it_takes_its_row_out_of_the_targets(table, keys, data, held):
    table = table(AT_MOST_THREE + FILTERED + keys)
    assert table.held([replace(row(id, "item", **data), type="update") for id in "1234"]) == held


@pytest.mark.parametrize(("keys", "held"), [(HALF, 0), (HALF + FILTERED, 0), (AT_MOST_THREE, 30)])
def test_a_reload_makes_up_for_a_share_but_not_for_a_number(table, keys, held):
    table = table(keys)
    assert table.held(table.delete(range(30)) + table.insert(range(30))) == held


def test_a_deletion_is_weighed_by_how_far_it_has_gone_in_the_system(table):
    table = table(HALF)
    assert table.held(table.delete(range(30))[:6]) == 6


def test_a_burst_that_has_passed_is_weighed_again_when_it_goes_on(table):
    table = table(HALF)
    assert [table.held(table.delete(range(6))), table.held(table.delete(range(6, 30))[:6])] == [0, 6]


@pytest.mark.parametrize(("seconds", "held"), [(0.5, 15), (1.5, 0)])
def test_only_the_deletions_of_the_window_make_a_share(table, monkeypatch, seconds, held):
    monkeypatch.setattr(brakes, "WINDOW_SECONDS", 1)
    table = table(HALF)
    table.held(table.delete(range(10)))
    clock.sleep(seconds)
    assert table.held(table.delete(range(10, 25))) == held


@pytest.mark.parametrize(("seconds", "held"), [(0, 1), (4, 0)])
def test_a_restart_remembers_all_deletions_of_the_window_and_no_older_ones(table, monkeypatch, seconds, held):
    monkeypatch.setattr(brakes, "WINDOW_SECONDS", 2)
    table = table(AT_MOST_THREE)
    table.held(table.delete([0, 1])), table.held(table.delete([2]))
    clock.sleep(seconds)
    table.restart()
    assert table.held(table.delete([3])) == held


@pytest.mark.parametrize(("first", "was_asked", "held"), [(3, False, 1), (3, True, 0), (4, False, 0)])
@pytest.mark.parametrize("restarts", [False, True])
def test_the_number_starts_again_only_after_a_question_or_a_hold(table, first, was_asked, held, restarts):
    table = table(AT_MOST_THREE)
    table.held(table.delete(range(first)))
    table.brake.release(was_asked=was_asked)
    if restarts:
        table.restart()
    assert table.held(table.delete([10])) == held


@pytest.mark.parametrize(("keys", "rows", "held"), [(HALF, 39, 0), (HALF, 40, 40), (AT_MOST_THREE, 10, 0)])
def test_an_answer_for_good_covers_all_but_the_emptying_of_the_table(table, keys, rows, held):
    (table := table(keys)).allow()
    assert table.held(table.delete(range(rows))) == held


@pytest.mark.parametrize(
    ("keys", "rows", "is_emptied", "is_guess"),
    [
        (HALF, 40, True, False),
        (HALF, 30, False, False),
        (HALF + FILTERED, 40, False, True),
        (AT_MOST_THREE + FILTERED, 40, False, False),
    ],
)
def test_the_brake_says_whether_the_table_is_empty_and_whether_it_only_guesses(table, keys, rows, is_emptied, is_guess):
    table = table(keys)
    table.held(table.delete(range(rows)))
    assert (table.brake.has_seen_all_rows_go, table.brake.is_guessing) == (is_emptied, is_guess)


@pytest.mark.parametrize("keys", [HALF, AT_MOST_THREE])
def test_a_few_single_deletions_pass_behind_a_held_bulk_but_many_do_not(table, keys):
    table = table(keys)
    assert table.held(table.delete(range(25)) + table.delete([25])) == 25
    assert [table.held(table.delete([id])) for id in range(26, 36)][::9] == [0, 1]


def test_a_transaction_is_a_bulk_once_it_has_many_deletions_over_all_its_pages(table):
    table = table(HALF)
    routine = RoutineDeletions(table.stages.store, table.route)
    pages = [table.delete(range(SINGLE_ROWS_MAX), "t"), table.delete([20], "t"), table.delete([21], "u")]
    assert [len(routine.split(page)[1]) for page in pages] == [0, 1, 0]


@pytest.mark.parametrize(
    ("id", "age", "count"), [("new", 1, 1), ("new", SHORT_LIFE_SECONDS + 1, 0), ("1", 1, 0), ("?", 1, 0)]
)
def test_only_a_row_that_was_inserted_just_before_is_short_lived(table, id, age, count):
    table = table(HALF)
    table.held(table.insert(["new"]))
    routine = RoutineDeletions(table.stages.store, table.route)
    assert routine.count_short_lived([deletion(id, "item", time=clock.time() + age)]) == count


def test_inserts_make_up_for_the_deletions_that_follow_them_in_their_page_unless_they_are_the_hubs(table):
    table = table(HALF + FILTERED)
    assert table.held(table.insert(range(40, 70)) + table.delete(range(30))) == 0
    echoes = [replace(event, own=True) for event in table.insert(range(70, 100))]
    assert table.held(echoes + table.delete(range(40, 70))) == 30


def test_deletions_that_were_decided_make_no_room_when_their_window_ends(table, monkeypatch):
    monkeypatch.setattr(brakes, "WINDOW_SECONDS", 1)
    table = table(AT_MOST_THREE)
    table.held(table.delete(range(10)))
    table.brake.release(was_asked=True)
    clock.sleep(2)
    assert table.held(table.delete(range(10, 14))) == 4


def with_aliases(inserts):
    return [replace(event, aliases=[f"#{event.ref}", "#group"]) for event in inserts]


def by_alias(ids, scope=""):
    """Return deletions that have no key, as a shop reports them."""
    return [Event("item", {}, deleted=True, ref=str(id), aliases=[f"#{id}{scope}"]) for id in ids]


@pytest.mark.parametrize("keys", [HALF, AT_MOST_THREE])
def test_deletions_of_ids_that_no_row_has_had_are_neither_counted_nor_held(table, keys):
    table = table(keys)
    assert table.held(by_alias(range(100, 150)) + table.delete(range(3))) == 0
    assert table.held(by_alias(range(150, 200)) + table.delete(range(3, 40))) == 37


@pytest.mark.parametrize(("scope", "held"), [("", 4), (ITSELF, 4), (PARTS, 0)])
@pytest.mark.parametrize("is_same_page", [False, True])
def test_a_deletion_by_id_counts_if_the_store_or_its_page_has_the_row(table, is_same_page, scope, held):
    table = table(AT_MOST_THREE)
    inserts = with_aliases(table.insert(range(40, 44)))
    if not is_same_page:
        table.held(inserts)
    assert table.held((inserts if is_same_page else []) + by_alias(range(40, 44), scope)) == held


@pytest.mark.parametrize(("scope", "held"), [("", 1), (ITSELF, 0), (PARTS, 1)])
def test_a_deletion_by_id_counts_if_its_page_has_a_part_of_the_row(table, scope, held):
    table = table(AT_MOST_THREE)
    table.held(table.delete(range(3)))
    assert table.held(with_aliases(table.insert([40])) + by_alias(["group"], scope)) == held


def test_a_deletion_with_a_key_counts_although_the_hub_has_yet_to_read_the_row(table):
    table = table(AT_MOST_THREE)
    assert table.held([deletion(id, "item", aliases=[f"#{id}"]) for id in "wxyz"]) == 4


def test_deletions_of_unknown_ids_do_not_let_the_hubs_inserts_excuse_others(table):
    table = table(HALF + FILTERED)
    echoes = [replace(event, own=True) for event in table.insert(range(40, 70))]
    assert table.held(by_alias(range(100, 130)) + echoes + table.delete(range(30))) == 30
