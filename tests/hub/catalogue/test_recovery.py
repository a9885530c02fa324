"""After a lost log or a restore, an operator who answers truthfully gets the truth into the shop and the tables."""

import os
from functools import partial

import pytest

from crdtsync.hub.operations import letters, status, views
from tests.hub.catalogue import events
from tests.hub.catalogue.incidents import INCIDENTS, lost_log, restored_database, restored_hub
from tests.hub.catalogue.oracle import PRODUCTS, SIMPLE, Key
from tests.hub.catalogue.site import wait
from tests.hub.catalogue.trial import PATIENCE, POLL_SECONDS
from tests.hub.randomised.verdicts import numbers
from tests.lengths import long_seeds

pytestmark = pytest.mark.long

NAMED_SEEDS = [52, 53]  # each has a receipt for a product that is new since a backup, or from a lost log
OTHER_SEEDS = [seed for seed in range(400) if seed not in NAMED_SEEDS]
SEEDS = numbers(os.environ.get("CATALOGUE_SEEDS", "")) or [*NAMED_SEEDS, *long_seeds(OTHER_SEEDS)]
KINDS = (
    events.sell, events.receive, events.count, events.type_a_level, events.create_product, events.change_price,
    events.rename,
)  # fmt: skip
BULB = Key(PRODUCTS, "BULB")


@pytest.mark.parametrize("seed", SEEDS)
def test_true_answers_lead_to_the_truth(trial, seed):
    def happen(times):
        for _ in range(times):
            function, side = trial.random.choice([each for each in events.EVENTS if each[0] in KINDS])
            function(trial, getattr(trial, side))
            trial.pause()

    trial.random.seed(seed)
    events.stock_the_shop(trial)
    trial.begin()
    happen(4)
    trial.agree()
    with INCIDENTS[seed % len(INCIDENTS)](trial):
        happen(12)
    happen(4)
    trial.recover()
    trial.check_rest()


class Shelf:
    """It has 100 bulbs, in the shop and in the tables."""

    def __init__(self, trial):
        self.trial = trial
        trial.restructure(trial.shop, "add_product", BULB.sku, events.new_values(trial, SIMPLE) | {"stock": 100})
        trial.begin()
        trial.agree()

    def move(self, units):
        trial = self.trial
        side, verb = (trial.tables, "receive") if units > 0 else (trial.shop, "sell")
        trial.act(side, verb, BULB, abs(units))
        trial.move_units(side, BULB, units)
        wait(2)

    def count(self, level):
        self.trial.edit(self.trial.tables, "count", BULB, level)
        wait(2)

    def levels(self):
        return tuple(side.catalogue()[BULB]["stock"] for side in (self.trial.shop, self.trial.tables))

    def start_and_watch(self):
        """Return all pairs of levels that the shop and the tables have until the hub has judged them."""
        seen = {self.levels()}
        self.trial.site.start()
        wait(PATIENCE, until=lambda: seen.add(self.levels()))
        return seen


@pytest.fixture
def shelf(trial):
    return Shelf(trial)


@pytest.mark.parametrize("sold_meanwhile", [0, 2])
def test_a_level_that_the_documents_explain_needs_no_question(trial, shelf, sold_meanwhile):
    """Nothing says whether the tables have had the last order, and have deleted it."""
    with restored_hub(trial):
        shelf.move(50)
        shelf.move(-3)
    if sold_meanwhile:
        shelf.move(-sold_meanwhile)
    level = 147 - sold_meanwhile
    assert shelf.start_and_watch() == {(level, 147), (level, level)}
    assert [each["held"] for each in trial.site.questions()] == [{"order": 1, "order_line": 1}] * bool(sold_meanwhile)
    trial.recover()


@pytest.mark.parametrize("answer", [0, 1, "count"])
def test_one_question_holds_both_systems_and_each_answer_gives_what_it_shows(trial, shelf, answer):
    with restored_hub(trial):
        shelf.count(150)
        shelf.move(-3)
        wait(PATIENCE)
    trial.tables.lose_log()
    assert shelf.start_and_watch() == {(147, 147)}
    flows = status.status(trial.site.state)["flows"]
    assert {each["verification"]["state"] for each in flows if each["name"].endswith(".products")} == {"decision"}
    shelf.move(-5)
    wait(PATIENCE)
    (question,) = trial.site.questions()
    results = [side["results"] for side in question["sides"]]
    assert [[each["value"] for each in side] for side in results] == [[142], [92], [142]]
    assert sorted(results[0][0]["now"].values()) == [92, 142, 147]
    choice = {"value": 147} if answer == "count" else {"side": question["sides"][answer]["system"]}
    trial.site.answer(question, **choice)
    wait(PATIENCE)
    level = choice.get("value") or results[answer][0]["value"]
    assert (shelf.levels(), trial.site.complaints()) == ((level, level), [])


def test_a_forgotten_receipt_is_not_added_to_a_later_count(trial, shelf):
    with restored_hub(trial):
        shelf.move(50)
    trial.tables.lose_log()
    shelf.count(160)
    trial.recover()
    assert shelf.levels() == (160, 160)


@pytest.mark.parametrize("sold", [0, 3])
def test_a_count_from_a_lost_log_is_taken_unless_a_sale_may_have_followed_it(trial, shelf, sold):
    with lost_log(trial):
        shelf.count(150)
        if sold:
            shelf.move(-sold)
    shelf.start_and_watch()
    assert (shelf.levels(), len(trial.site.questions())) == (((97, 150), 1) if sold else ((150, 150), 0))


def answer_about_receipt(trial, answer):
    trial.site.start()
    wait(2 * POLL_SECONDS)
    (letter,) = views.dead_letters(trial.site.state)
    assert "cannot tell whether that level includes this receipt" in letter["reason"]
    answer(trial.site.state, [letter["id"]])
    wait(PATIENCE, until=lambda: not trial.site.complaints())
    trial.agree()
    trial.check_rest()


@pytest.mark.parametrize("has_log", [True, False])
@pytest.mark.parametrize("is_booked", [False, True])
def test_a_restored_hub_asks_about_a_receipt_for_a_product_that_it_has_forgotten(trial, is_booked, has_log):
    def receive():
        trial.act(trial.tables, "receive", BULB, 5)
        trial.move_units(trial.tables, BULB, 5)

    trial.begin()
    trial.agree()
    with restored_hub(trial):
        trial.restructure(trial.shop, "add_product", BULB.sku, events.new_values(trial, SIMPLE) | {"stock": 100})
        trial.agree()
        if is_booked:
            receive()
    if not is_booked:
        receive()
    if not has_log:
        trial.tables.lose_log()
    wait(2)
    answer_about_receipt(trial, letters.drop if is_booked else partial(letters.replay, wait=0))


def test_a_receipt_for_a_product_from_a_lost_log_is_not_lost(trial, shelf):
    lamp = Key(PRODUCTS, "LAMP")
    with lost_log(trial):
        trial.restructure(trial.tables, "add_product", lamp.sku, events.new_values(trial, SIMPLE) | {"stock": 85})
    trial.act(trial.tables, "receive", lamp, 8)
    trial.move_units(trial.tables, lamp, 8)
    wait(2)
    answer_about_receipt(trial, partial(letters.replay, wait=0))


def test_a_receipt_with_the_id_of_a_lost_one_does_not_replace_it(trial, shelf):
    with restored_database(trial):
        shelf.move(50)
    shelf.move(7)
    wait(POLL_SECONDS)
    (letter,) = views.dead_letters(trial.site.state)
    assert (shelf.levels(), "enter it again" in letter["reason"]) == ((150, 150), True)
    trial.recover()
    assert shelf.levels() == (157, 157)
