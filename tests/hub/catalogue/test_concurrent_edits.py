"""Staff and the database change one product before either has the other's change."""

from decimal import Decimal

import pytest

from crdtsync.hub.operations import letters, views
from crdtsync.hub.store import state
from tests.hub.catalogue import events
from tests.hub.catalogue.oracle import PARENT, PARENTS, PRODUCTS, SIMPLE, VARIATION, Key
from tests.hub.catalogue.site import wait
from tests.hub.catalogue.trial import POLL_SECONDS
from tests.hub.clock import clock
from tests.hub.helpers import rows

PEN, TEE_S = Key(PRODUCTS, "pen"), Key(PRODUCTS, "tee-s")
BOTH = (PEN, TEE_S)
FIRST = {"price": Decimal(10), "sale_price": None, "stock": 9, "status": "published"}
SETTLING_SECONDS = 3 * POLL_SECONDS  # a product in WooCommerce's trash counts as deleted only after a while


@pytest.fixture(autouse=True)
def started(trial):
    """Both sides have the simple product `pen`, and `tee` with two variations."""
    trial.shop.add_product(PEN.sku, events.new_values(trial, SIMPLE) | FIRST)
    variations = {sku: events.new_values(trial, VARIATION) | FIRST for sku in (TEE_S.sku, "tee-m")}
    trial.shop.add_parent("tee", events.new_values(trial, PARENT) | {"status": "published"}, variations)
    trial.begin()
    wait(POLL_SECONDS)


def edit(side, name, value, keys=BOTH):
    for key in keys:
        side.edit(key, name, Decimal(value))


def delete(trial, side, keys=BOTH):
    """Only a verification would find that WooCommerce has deleted a whole product permanently."""
    for key in keys:
        has_trash = side is trial.shop and key == PEN and name_of(trial, side) == "woo"
        side.trash(key) if has_trash else side.delete(key)


def name_of(trial, side):
    return "erp" if side is trial.tables else "woo" if "WOO_KEY" in side.credentials else "shopify"


def shown(side, *names, keys=BOTH):
    """Return the values that a side has for each of the keys, or None if it has none of them."""
    catalogue = side.catalogue()
    (values,) = {tuple(catalogue[key][name] for name in names) if key in catalogue else None for key in keys}
    return values


def asked(trial):
    return sorted((each["key"], each["field"]) for each in trial.site.questions())


def answer(trial, side):
    for question in trial.site.questions():
        trial.site.answer(question, side=name_of(trial, side))
    wait(SETTLING_SECONDS)


def check_agreement(trial, names, values, keys=BOTH):
    assert [shown(side, *names, keys=keys) for side in (trial.shop, trial.tables)] == [values, values]
    assert not trial.site.complaints()


def check_question_about_price(trial, keys=BOTH):
    """The shop has 11 and the database 12."""
    assert asked(trial) == [(key.sku, "price") for key in keys]
    assert [shown(side, "price", keys=keys) for side in (trial.shop, trial.tables)] == [(11,), (12,)]
    answer(trial, trial.tables)
    check_agreement(trial, ["price"], (12,), keys)


# -- two edits


def test_a_later_save_in_the_shop_does_not_make_its_earlier_edit_win(trial):
    trial.site.stop()
    edit(trial.shop, "price", 11)
    wait(5)
    edit(trial.tables, "price", 12)
    wait(5)
    edit(trial.shop, "price", 11)  # as when staff change something that the hub does not read
    trial.site.start()
    wait(SETTLING_SECONDS)
    check_question_about_price(trial)


@pytest.mark.parametrize("prices", [(11, 12), (12, 11), (13, 12, 11)], ids=str)
def test_the_hub_asks_about_two_edits_within_one_second(trial, prices):
    trial.site.stop()
    events.leave_second_of(clock.time())
    for price in prices:
        clock.sleep(0.1)
        edit(trial.shop if price == 11 else trial.tables, "price", price)
    trial.site.start()
    wait(SETTLING_SECONDS)
    check_question_about_price(trial)


def test_an_edit_wins_quietly_if_it_follows_the_last_change_in_the_shop(trial):
    trial.site.stop()
    edit(trial.shop, "price", 11)
    wait(2)
    edit(trial.tables, "price", 12)
    trial.site.start()
    wait(SETTLING_SECONDS)
    check_agreement(trial, ["price"], (12,))


def test_an_edit_in_the_shop_wins_quietly_if_a_poll_has_come_between(trial):
    clock.stall(f"out/{name_of(trial, trial.shop)}.product.products")
    edit(trial.tables, "price", 12)
    wait(120)  # a poll may lack the changes of the last minute
    edit(trial.shop, "price", 11)
    trial.shop.sell(PEN, 1)
    wait(POLL_SECONDS)
    clock.stall()
    wait(SETTLING_SECONDS)
    check_agreement(trial, ["price"], (11,))


def test_equal_edits_and_edits_of_different_fields_are_merged_quietly(trial):
    trial.site.stop()
    edit(trial.tables, "price", 12)
    edit(trial.shop, "price", 12)
    edit(trial.tables, "sale_price", 3)
    trial.shop.edit(PEN, "title", "Fountain pen")
    trial.site.start()
    wait(SETTLING_SECONDS)
    check_agreement(trial, ["price", "sale_price"], (12, 3))
    check_agreement(trial, ["title"], ("Fountain pen",), [PEN])
    trial.site.stop()
    edit(trial.shop, "price", 13)
    trial.site.start()
    wait(SETTLING_SECONDS)
    check_agreement(trial, ["price"], (13,))


# -- a deletion and an edit


@pytest.fixture(params=["shop", "tables"])
def sides(request, trial):
    """Return the side that deletes, and the other one."""
    return (trial.shop, trial.tables) if request.param == "shop" else (trial.tables, trial.shop)


def contest_deletion(trial, deleter, editor):
    if deleter is trial.shop:
        delete(trial, deleter)
    edit(editor, "sale_price", 3)
    if deleter is trial.tables:  # before the next poll
        delete(trial, deleter)
    wait(SETTLING_SECONDS)
    assert asked(trial) == [(key.sku, "") for key in BOTH]
    assert (shown(deleter), shown(editor, "price", "sale_price")) == (None, (10, 3))


def test_a_product_that_is_kept_against_a_deletion_returns_whole(trial, sides):
    deleter, editor = sides
    before = editor.catalogue()
    contest_deletion(trial, deleter, editor)
    trial.site.stop()
    edit(editor, "price", 14)
    trial.site.start()
    assert {(each["state"], each["repaired"]) for each in trial.site.verify()} == {("decision", 0)}
    wait(POLL_SECONDS)
    assert asked(trial) == [(key.sku, "") for key in BOTH]
    answer(trial, editor)
    check_agreement(trial, ["price", "sale_price", "stock"], (14, 3, 9))
    for name in ("title", "description", "categories", "images", "status", "parent", "options"):
        for key in BOTH:
            assert trial.shop.catalogue()[key].get(name) == trial.tables.catalogue()[key].get(name)
            assert editor.catalogue()[key].get(name) == before[key].get(name)
    assert "concurrent" not in {each["kind"] for each in rows(trial.site._hub, state.CLOSED_CONFLICTS)}


def test_a_person_confirms_a_deletion_that_has_met_an_edit(trial, sides):
    contest_deletion(trial, *sides)
    answer(trial, sides[0])
    check_agreement(trial, [], None)


def test_the_question_ends_when_the_other_side_deletes_the_product_too(trial, sides):
    contest_deletion(trial, *sides)
    delete(trial, sides[1])
    wait(SETTLING_SECONDS)
    check_agreement(trial, [], None)


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_new_sku_does_not_bring_back_a_product_whose_deletion_is_in_question(trial, sides, is_kept):
    deleter, editor = sides
    contest_deletion(trial, deleter, editor)
    editor.change_sku(PEN, "biro")
    wait(SETTLING_SECONDS)
    biro = Key(PRODUCTS, "biro")
    assert asked(trial) == [(key.sku, "") for key in BOTH]
    assert [shown(side, "sale_price", keys=[biro]) for side in sides] == [None, (3,)]
    answer(trial, editor if is_kept else deleter)
    check_agreement(trial, ["sale_price"], (3,) if is_kept else None)
    check_agreement(trial, [], None, [biro])


def test_sales_count_while_a_deletion_is_in_question(trial):
    trial.shop.sell(PEN, 1)
    wait(2)
    contest_deletion(trial, trial.tables, trial.shop)
    trial.shop.sell(PEN, 2)
    wait(POLL_SECONDS)
    answer(trial, trial.shop)
    wait(180)
    check_agreement(trial, ["stock"], (6,), [PEN])


def test_an_edit_that_the_shop_is_never_sent_does_not_hold_a_deletion(trial):
    trial.tables.edit(TEE_S, "title", "Small")
    delete(trial, trial.shop)
    wait(SETTLING_SECONDS)
    check_agreement(trial, [], None)


def test_a_deletion_after_delivered_edits_equal_edits_and_sales_is_quiet(trial, sides):
    deleter, editor = sides
    edit(editor, "price", 12)
    wait(POLL_SECONDS)
    for side in sides:
        edit(side, "sale_price", 3)
    wait(POLL_SECONDS)
    trial.shop.sell(PEN, 1)
    delete(trial, deleter)
    wait(SETTLING_SECONDS)
    check_agreement(trial, [], None)
    assert not rows(trial.site._hub, state.CLOSED_CONFLICTS)


# -- a parent's deletion and an edit of its variation

TEE, TEE_M = Key(PARENTS, "tee"), Key(PRODUCTS, "tee-m")


@pytest.fixture(params=["parent alone", "whole family", "during an outage"])
def family_sides(request, trial, sides):
    """Like `sides`, after the first has deleted `tee` and the second has edited `tee-s`."""
    deleter, editor = sides
    if request.param == "during an outage":
        trial.site.stop()
    if deleter is trial.tables:
        edit(editor, "sale_price", 3, [TEE_S])
        for key in (TEE_S, TEE_M, TEE) if request.param == "whole family" else [TEE]:
            deleter.delete(key)
    else:
        deleter.trash(TEE) if name_of(trial, deleter) == "woo" else deleter.delete(TEE)
        edit(editor, "sale_price", 3, [TEE_S])
    if not trial.site.is_running:
        trial.site.start()
    wait(SETTLING_SECONDS)
    assert ("tee", "") in asked(trial) and "`sale_price` of 'tee-s'" in str(trial.site.questions())
    assert (shown(editor, "sale_price", keys=[TEE_S]), shown(editor, keys=[TEE])) == ((3,), ())
    return sides


def test_a_variation_that_is_kept_against_its_parents_deletion_has_its_edit_and_its_parent(trial, family_sides):
    answer(trial, family_sides[1])
    if name_of(trial, family_sides[0]) == "woo":
        assert "Restore it or delete it permanently" in str(trial.site.letters())
        trial.shop.restore(TEE)
        letters.replay(trial.site.state, [each["id"] for each in views.dead_letters(trial.site.state)], wait=0)
        wait(SETTLING_SECONDS)
    check_agreement(trial, ["sale_price", "parent"], (3, "tee"), [TEE_S])
    check_agreement(trial, ["status"], ("published",), [TEE])


def test_a_person_confirms_the_deletion_of_a_parent_with_an_edited_variation(trial, family_sides):
    answer(trial, family_sides[0])
    check_agreement(trial, [], None, [TEE, TEE_S, TEE_M])


def test_a_parent_goes_quietly_after_delivered_edits_equal_edits_and_sales(trial, sides):
    deleter, editor = sides
    edit(editor, "price", 12, [TEE_S])
    wait(POLL_SECONDS)
    for side in sides:
        edit(side, "sale_price", 3, [TEE_S, TEE_M])
    wait(POLL_SECONDS)
    trial.shop.sell(TEE_S, 1)
    deleter.trash(TEE) if name_of(trial, deleter) == "woo" else deleter.delete(TEE)
    wait(SETTLING_SECONDS)
    check_agreement(trial, [], None, [TEE, TEE_S, TEE_M])


def test_a_parent_goes_quietly_if_the_database_deletes_it_just_after_editing_a_variation(trial):
    edit(trial.tables, "price", 12, [TEE_S])
    trial.tables.delete(TEE)
    wait(SETTLING_SECONDS)
    check_agreement(trial, [], None, [TEE, TEE_S, TEE_M])


# -- two changes of a SKU


def skus(side):
    return {key.sku for key in side.catalogue()} - {"tee", "tee-s", "tee-m"}


@pytest.mark.parametrize(
    ("late_task", "winner"), [("poll/{shop}", "shop"), ("stream/erp", "tables"), ("none", "tables")]
)
@pytest.mark.parametrize("gap", [5, 0.1], ids=["saved again", "within a second"])
def test_the_hub_asks_about_two_new_skus_whose_order_is_unknown(trial, late_task, winner, gap):
    trial.site.stop()
    events.leave_second_of(clock.time())
    trial.shop.change_sku(PEN, "quill")
    clock.sleep(gap)
    trial.tables.change_sku(PEN, "biro")
    clock.sleep(gap)
    edit(trial.shop, "price", 10, [Key(PRODUCTS, "quill")])
    clock.stall(late_task.format(shop=name_of(trial, trial.shop)))
    trial.site.start()
    wait(2)
    clock.stall()
    wait(SETTLING_SECONDS)
    assert [field for _, field in asked(trial)] == ["(key)"]
    answer(trial, getattr(trial, winner))
    assert skus(trial.shop) == skus(trial.tables) == {"quill" if winner == "shop" else "biro"}
    assert not trial.site.complaints()


def test_a_new_sku_wins_quietly_if_it_follows_the_last_change_in_the_shop(trial):
    trial.site.stop()
    trial.shop.change_sku(PEN, "quill")
    wait(2)
    trial.tables.change_sku(PEN, "biro")
    trial.site.start()
    wait(SETTLING_SECONDS)
    for side, old, new in (trial.shop, "biro", "nib"), (trial.tables, "nib", "ink"), (trial.shop, "ink", "cap"):
        assert (skus(trial.shop), skus(trial.tables), trial.site.complaints()) == ({old}, {old}, [])
        side.change_sku(Key(PRODUCTS, old), new)
        wait(POLL_SECONDS)
