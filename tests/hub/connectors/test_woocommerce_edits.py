"""Staff and the database change what a product is, with the tables and parts that `hub init` sets up."""

import json
from decimal import Decimal

import pytest

from crdtsync.hub.commerce.preset import section
from crdtsync.hub.connectors.woocommerce.product_values import amount_text
from crdtsync.hub.operations import verify
from crdtsync.hub.store import state
from tests.hub.clock import clock
from tests.hub.connectors.test_woocommerce_catalogue import shop, world  # noqa: F401
from tests.hub.connectors.woocommerce_catalogue import InProcess
from tests.hub.helpers import rows

# ruff: noqa: F811
pytestmark = pytest.mark.long
FIRST_PARTS = ["products", "stock"]
ALL_PARTS = [*FIRST_PARTS, "sale_prices", "variation_details"]


@pytest.fixture
def start(world, shop, monkeypatch):
    """The shop has the simple product PEN, and TEE with two variations."""
    monkeypatch.setattr(section, "WOOCOMMERCE", f"{InProcess.__module__}:InProcess")
    shop.add_product("PEN", "Pen", "10", 20)
    shop.add_product("TEE", "Tee", "", None, type="variable")
    for size in "SM":
        shop.add_variation("TEE", f"TEE-{size}", {"Size": size}, "19", 5)

    def start(parts=ALL_PARTS, text=""):
        world.text = f"[shop]\nsystem = 'woo'\ndatabase = 'erp'\nparts = {json.dumps(parts)}\n{text}"
        world.start()

    return start


def stock(world):
    return {sku: level for sku, (level,) in world.rows("products", "stock").items()}


def parents(world):
    return sorted(world.rows("parent_products", "title"))


def verify_shop(world):
    return verify.verify_own(world.running.pipeline.state, "woo", wait=120)


def assert_at_rest(world):
    before = len(world.sent), world.rows("products", "*"), world.rows("parent_products", "*")
    world.wait(6)
    assert {(each["state"], each["repaired"]) for each in verify_shop(world)} == {("verified", 0)}
    assert (len(world.sent), world.rows("products", "*"), world.rows("parent_products", "*")) == before
    assert world.letters() == {} and rows(world.running, state.OPEN_CONFLICTS) == []


def test_rows_follow_each_change_of_type_in_a_poll(world, shop, start):
    start()
    shop.set_type("PEN", "variable", manage_stock=False)
    shop.add_variation("PEN", "PEN-RED", {"Ink": "Red"}, "3", 9)
    shop.set_type("TEE", "simple", price="15")
    world.wait()
    assert (stock(world), parents(world)) == ({"PEN-RED": 9, "TEE": None}, ["PEN"])
    shop.set_type("PEN", "external", price="4")
    shop.set_type("TEE", "grouped")
    world.wait()
    assert (world.rows("products", "title, price"), parents(world)) == ({"PEN": ("Pen", 4), "TEE": ("Tee", None)}, [])
    assert world.sent == []
    assert_at_rest(world)


def test_a_sku_can_pass_between_a_product_and_its_variation_with_a_change_of_type(world, shop, start):
    start()
    shop.set_type("PEN", "variable", manage_stock=False)
    shop.rename("PEN", "PENS")
    shop.add_variation("PENS", "PEN", {"Ink": "Red"}, "3", 20)
    shop.set_type("TEE", "simple", price="15", stock=5)
    shop.rename("TEE", "TEE-S")
    world.wait()
    found = world.rows("products", "parent, title, price, stock")
    assert found == {"PEN": ("PENS", None, 3, 20), "TEE-S": (None, "Tee", 15, 5)}
    assert parents(world) == ["PENS"] and world.sent == []
    assert_at_rest(world)


def test_a_product_that_becomes_variable_and_keeps_its_stock_has_only_that_in_its_row(world, shop, start):
    start()
    shop.set_type("PEN", "variable")
    shop.rename("PEN", "PENS")
    shop.add_variation("PENS", "PEN-RED", {"Ink": "Red"}, "3", None)
    world.wait()
    shop.sell({"PEN-RED": 2})
    world.wait()
    assert world.rows("products", "title, status, price, stock")["PENS"] == (None, None, None, 18)
    assert stock(world).keys() == {"PENS", "PEN-RED", "TEE-S", "TEE-M"}
    assert_at_rest(world)
    world.run("UPDATE products SET title = 'Pens' WHERE sku = 'PENS'")
    assert "Give its other values to the parent" in world.letters()["PENS"]


@pytest.mark.parametrize("statement", ["DELETE FROM products", "UPDATE products SET stock = 3, title = 'Biro'"])
@pytest.mark.parametrize("edit", [{"type": "variable", "manage_stock": False}, {"sku": "BIRO"}], ids=["type", "sku"])
def test_a_write_spares_what_a_product_has_become_before_the_hub_has_heard_of_it(world, shop, start, statement, edit):
    start()
    pen = shop.shop.skus["PEN"]
    shop.shop.store(pen, **edit)  # without a new date, so no poll finds it
    world.run(f"{statement} WHERE sku = 'PEN'")
    is_deleted = statement.startswith("DELETE")
    assert pen.status == ("trash" if is_deleted and "sku" in edit else "publish")  # a deletion wins against a new SKU
    if "type" in edit:  # which ends the record, so a person decides about the row's edit
        assert (pen.name, pen.stock_quantity, "PEN" in stock(world)) == ("Pen", None, not is_deleted)
        assert [each["key"] for each in rows(world.running, state.OPEN_CONFLICTS)] == ["PEN"] * (not is_deleted)
    assert world.letters() == {}


def test_verification_finds_a_change_of_type_that_no_poll_has_shown(world, shop, start):
    start()
    shop.shop.store(shop.shop.skus["PEN"], type="variable", manage_stock=False)
    shop.shop.posts["product"].put(shop.shop.skus["PEN"])
    clock.sleep(5)
    verify_shop(world)
    world.wait()
    assert (sorted(stock(world)), parents(world)) == (["TEE-M", "TEE-S"], ["PEN", "TEE"])


def test_deleting_the_row_with_a_parents_stock_deletes_nothing_and_can_be_taken_back(world, shop, start):
    shop.hold_stock_in_product("TEE", 30)
    start()
    world.run("DELETE FROM products WHERE sku = 'TEE'")
    assert "Nothing was deleted" in world.letters()["TEE"] and world.sent == []
    world.run("INSERT INTO products (sku) VALUES ('TEE')")
    assert stock(world) == {"PEN": 20, "TEE": 30, "TEE-S": None, "TEE-M": None}
    assert_at_rest(world)
    world.run("DELETE FROM products WHERE sku = 'TEE'")
    world.run("DELETE FROM parent_products")
    world.wait()
    assert (list(shop.products()), stock(world), world.letters()) == (["PEN"], {"PEN": 20}, {})


def test_stock_is_null_wherever_the_shop_stops_managing_it(world, shop, start):
    start(FIRST_PARTS)
    shop.sell({"PEN": 2})
    shop.set_stock("PEN", None)
    shop.hold_stock_in_product("TEE", 33)
    world.wait(8)
    assert stock(world) == {"PEN": None, "TEE": 33, "TEE-S": None, "TEE-M": None}
    assert "stock" not in world.running.node.get("product:PEN")
    shop.set_stock("PEN", 7)
    shop.sell({"PEN": 1})
    shop.hold_stock_in_variations("TEE", 15)
    world.wait()
    shop.sell({"PEN": 1, "TEE-S": 1})
    world.wait()
    assert stock(world) == {"PEN": 5, "TEE-S": 14, "TEE-M": 15} and world.sent == []
    assert_at_rest(world)


def test_a_null_stock_ends_stock_management_and_a_count_starts_it_again(world, shop, start):
    start()
    world.run("UPDATE products SET stock = NULL WHERE sku IN ('PEN', 'TEE-S')")
    assert [shop.item(sku)["manage_stock"] for sku in ("PEN", "TEE-S", "TEE-M")] == [False, False, True]
    shop.sell({"PEN": 2})
    world.restart()
    assert stock(world)["PEN"] is None
    world.run("UPDATE products SET stock = 20 WHERE sku = 'PEN'")
    shop.sell({"PEN": 3})
    world.wait()
    assert (stock(world)["PEN"], shop.products()["PEN"]["stock"]) == (17, 17)
    world.running.node.map("product:TEE-S").ledger("stock").count(4)
    world.wait()
    assert (stock(world)["TEE-S"], shop.products()["TEE-S"]["stock"]) == (4, 4)
    assert_at_rest(world)


def test_an_upgrade_corrects_a_stale_level_and_ignores_a_null_that_was_set_back(world, shop, start):
    start(FIRST_PARTS, "[entities.product.fields]\nstock = { nullable = false }\n")
    world.run("UPDATE products SET stock = NULL WHERE sku = 'PEN'")
    shop.set_stock("TEE-S", None)
    world.wait(6)
    assert stock(world) == {"PEN": 20, "TEE-S": 5, "TEE-M": 5}
    world.running.stop()
    start(FIRST_PARTS)
    verify_shop(world)
    world.wait()
    assert stock(world) == {"PEN": 20, "TEE-S": None, "TEE-M": 5} and world.sent == []


def test_the_count_of_an_external_product_is_refused_alone_and_can_be_taken_back(world, shop, start):
    shop.set_type("PEN", "external")
    start()
    world.run("UPDATE products SET stock = 5, price = 12 WHERE sku = 'PEN'")
    assert "external products have no stock level" in world.letters()["PEN"] and shop.products()["PEN"]["price"] == 12
    world.run("UPDATE products SET stock = NULL WHERE sku = 'PEN'")
    assert stock(world)["PEN"] is None
    assert_at_rest(world)


def test_sale_prices_go_both_ways_and_a_new_one_ends_a_past_schedule(world, shop, start):
    shop.set_sale("PEN", "8", end=int(clock.time()) - 60)
    shop.set_sale("TEE-S", "15", start=int(clock.time()) + 3600)
    start()
    assert world.rows("products", "sale_price") == {"PEN": (8,), "TEE-S": (15,), "TEE-M": (None,)}
    world.run("UPDATE products SET sale_price = 7")
    assert [Decimal(shop.item(sku)["price"]) for sku in ("PEN", "TEE-S", "TEE-M")] == [7, 19, 7]
    world.run("UPDATE products SET price = 6, sale_price = NULL WHERE sku = 'PEN'")
    assert (shop.item("PEN")["price"], shop.item("PEN")["sale_price"]) == ("6", "")
    assert_at_rest(world)


@pytest.mark.parametrize("parts", [FIRST_PARTS, ALL_PARTS], ids=["without the column", "with it"])
def test_a_price_that_would_erase_the_sale_price_is_a_dead_letter(world, shop, start, parts):
    shop.set_sale("PEN", "8")
    start(parts)
    world.run("UPDATE products SET price = 7 WHERE sku = 'PEN'")
    assert "the sale price 8 with the regular price 7" in world.letters()["PEN"]
    world.run("UPDATE products SET price = 11 WHERE sku = 'PEN'")
    assert (shop.item("PEN")["regular_price"], shop.item("PEN")["sale_price"]) == ("11", "8")
    assert_at_rest(world)


def test_a_price_that_a_sale_has_held_back_is_replayed_after_the_sale(world, shop, start):
    shop.set_sale("PEN", "8")
    start()
    world.run("UPDATE products SET price = 7 WHERE sku = 'PEN'")
    shop.set_sale("PEN", None)
    world.wait()
    assert "After a change in the shop, replay this letter" in world.letters()["PEN"]
    world.replay()
    assert (shop.item("PEN")["price"], world.rows("products", "price, sale_price")["PEN"]) == ("7", (7, None))
    assert_at_rest(world)


def test_a_variations_status_and_description_go_both_ways(world, shop, start):
    start()
    shop.set_enabled("TEE-S", False)
    shop.edit("TEE-S", description="Runs small")
    world.run(
        "UPDATE products SET status = 'draft', description = 'Salt & pepper' WHERE sku = 'TEE-M'",
        "INSERT INTO products (sku, parent, options, status) VALUES ('TEE-L', 'TEE', 'Size: L', 'draft')",
    )
    assert world.rows("products", "status, description")["TEE-S"] == ("draft", "Runs small")
    assert [shop.item(f"TEE-{size}")["status"] for size in "ML"] == ["private", "private"]
    assert shop.item("TEE-M")["description"] == "Salt &amp; pepper"
    world.run("UPDATE products SET status = 'published', description = NULL WHERE sku = 'TEE-S'")
    assert (shop.item("TEE-S")["status"], shop.item("TEE-S")["description"]) == ("publish", "")
    shop.delete("TEE")
    world.wait(6)
    shop.restore("TEE")
    world.wait()
    statuses = world.rows("products", "status")
    assert [statuses[f"TEE-{size}"] for size in "SML"] == [("published",), ("draft",), ("draft",)]
    assert_at_rest(world)


def test_a_variations_description_is_no_other_for_being_typeset(world, shop, start):
    start()
    world.run("UPDATE products SET description = 'Men''s, with a print of 10x15 cm' WHERE sku = 'TEE-S'")
    assert world.rows("products", "description")["TEE-S"] == ("Men's, with a print of 10x15 cm",)
    assert len(world.sent) == 1
    assert_at_rest(world)


def test_without_the_part_a_variations_status_and_description_are_left_alone(world, shop, start):
    start(FIRST_PARTS)
    world.run("UPDATE products SET status = 'draft', description = 'Of its parent' WHERE parent = 'TEE'")
    verify_shop(world)
    world.wait()
    assert world.sent == [] and world.rows("products", "status, description")["TEE-S"] == ("draft", "Of its parent")


def test_a_parent_whose_first_variation_staff_add_is_a_draft_until_it_is_published(world, shop, start):
    start()
    world.run("INSERT INTO parent_products (sku, title, status) VALUES ('CAP', 'Cap', 'published')")
    shop.add_variation("CAP", "CAP-S", {"Size": "S"}, "5", 3)
    world.wait()
    assert (shop.item("CAP")["status"], world.rows("parent_products", "status")["CAP"]) == ("draft", ("draft",))
    world.run("INSERT INTO products (sku, parent, options, price) VALUES ('CAP-M', 'CAP', 'Size: M', 5)")
    assert shop.item("CAP")["status"] == "draft"
    world.run("UPDATE parent_products SET status = 'published'")
    assert shop.item("CAP")["status"] == "publish"
    assert_at_rest(world)


def test_a_poll_finds_categories_that_were_renamed_moved_or_deleted(world, shop, start):
    shop.edit("PEN", categories=[{"id": shop.add_category("Office > Pens")}])
    shop.edit("TEE", categories=[{"id": shop.add_category(each)} for each in ("Clothing > Tops", "Sale")])
    start()
    world.wait(6)
    shop.rename_category("Office", "Desk")
    shop.rename_category("Clothing > Tops", "Shirts")
    world.wait()
    assert world.rows("products", "categories")["PEN"] == ("Desk > Pens",)
    assert world.rows("parent_products", "categories") == {"TEE": ("Sale | Shirts",)}
    shop.delete_category("Sale")
    world.wait()
    assert world.rows("parent_products", "categories") == {"TEE": ("Shirts",)}
    assert_at_rest(world)


def test_a_product_that_has_lost_its_sku_makes_one_letter_and_its_row_deletes_nothing(world, shop, start):
    start()
    pen = shop.item("PEN")["id"]
    shop.rename("PEN", "")
    for _ in range(3):
        world.wait()
        verify_shop(world)
    (letter,) = rows(world.running, state.DEAD_LETTERS)
    assert "'Pen', has no SKU" in letter["reason"]
    world.run("DELETE FROM products WHERE sku = 'PEN'")
    assert shop.item(pen)["status"] == "publish"


@pytest.mark.parametrize("pause", [0, 3])
@pytest.mark.parametrize("former", ["gets another", "gets none", "becomes variable", "is trashed"])
def test_a_sku_that_moves_to_another_product_takes_its_row_along(world, shop, start, former, pause):
    shop.add_product("BIRO", "Biro", "2", 7)
    start()
    if former == "is trashed":
        shop.delete("PEN")
    else:
        shop.set_type("PEN", "variable" if former == "becomes variable" else "simple", manage_stock=False)
        shop.rename("PEN", "" if former == "gets none" else "OLD")
    world.wait(pause)
    shop.rename("BIRO", "PEN")
    world.wait(12)
    found = world.rows("products", "title, price, stock")
    assert found["PEN"] == ("Biro", 2, 7) and shop.products()["PEN"] == {"title": "Biro", "price": 2, "stock": 7}
    assert found.keys() - {"PEN", "TEE-S", "TEE-M"} == ({"OLD"} if former == "gets another" else set())
    assert world.sent == []


def test_the_letter_about_a_missing_sku_lasts_as_long_as_its_cause(world, shop, start):
    start()
    tee = shop.item("TEE")["id"]
    shop.set_type(tee, "simple")
    for sku, letters in ("", 1), ("SHIRT", 0), ("", 1):
        shop.rename(tee, sku)
        world.wait(6)
        assert len(rows(world.running, state.DEAD_LETTERS)) == letters


def test_a_poll_finds_a_removed_variation_and_spares_another_with_its_sku(world, shop, start):
    shop.add_variation("TEE", "TEE-L", {"Size": "L"}, "19", 5)
    start()
    shop.delete("TEE-S")
    shop.delete("TEE-M")
    shop.add_variation("TEE", "TEE-M", {"Size": "M"}, "21", 5)
    world.run("DELETE FROM products WHERE sku = 'TEE-L'")
    world.run("INSERT INTO products (sku, parent, options, price) VALUES ('TEE-L', 'TEE', 'Size: L', 23)")
    assert world.rows("products", "price") == {"PEN": (10,), "TEE-M": (21,), "TEE-L": (23,)}
    assert_at_rest(world)


@pytest.mark.parametrize("ending", ["it is removed", "its product is trashed", "its product becomes simple"])
def test_the_letter_about_a_variation_without_a_sku_ends_with_the_variation(world, shop, start, ending):
    variation = shop.item("TEE-S")["id"]
    shop.rename(variation, "")
    start()
    assert len(rows(world.running, state.DEAD_LETTERS)) == 1
    if ending == "its product becomes simple":
        shop.set_type("TEE", "simple", price="15")
    else:
        shop.delete(variation if ending == "it is removed" else "TEE")
    world.wait(8)
    assert_at_rest(world)


def test_a_price_is_written_without_its_columns_further_zeros():
    prices = [amount_text(Decimal(text)) for text in ("19.000000", "19.500000", "0.125000", "100", "1E+2")]
    assert prices == ["19.00", "19.50", "0.125", "100", "100"]
