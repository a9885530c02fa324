"""What `hub init` proposes for an ERP's own tables, and the mistakes in that part of the file."""

import re
import tomllib
from pathlib import Path

import pytest

from crdtsync.errors import ConfigError
from tests.cli.running import call
from tests.hub.shop_setup.test_own_tables import ANSWERS, create, settle

ARTICLE = "article (id {id}, code text UNIQUE, name text, list_price decimal(9, 2), on_hand integer)"
ORDER = "sales_order (id {id}, web_no text, gross decimal(9, 2)"


def propose(site, tables, *options, rows=()):
    create(site, tables)
    for row in rows:
        site(f"INSERT INTO {row}")
    done = site.call_init(*options)
    assert done.code == 0, done.err
    return tomllib.loads(site.file.read_text())["shop"].get("own", {}), " ".join(done.err.split())


def test_each_open_point_is_named_and_nothing_starts_until_all_are_settled(site, tmp_path):
    create(site)
    before, said = site("SELECT * FROM sqlite_master"), site.call_init().err
    assert "order_lines in sales_line: id = id, order_id = sales_no, product = article_id, quantity = qty" in said
    assert "There is no column for tax_class, so each product" in said
    assert all(f"] {name} = " in said for name in ANSWERS)
    done = call("start", str(tmp_path / "data"), "--hub", str(site.file))
    assert done.code != 0 and "orders.defaults.branch_id" in done.err
    assert (site("SELECT * FROM sqlite_master"), site.shop.writes) == (before, 0)
    settle(site, ANSWERS)
    written = {flow.resource for flow in site.config().flows_of("erp") if not flow.create_table}
    assert written == {"article", "stock", "client", "sales_order", "sales_line"}


def test_the_guide_shows_what_the_command_writes_and_how_to_settle_it(site):
    page = (Path(__file__).parents[3] / "docs/guide/hub-order-tables.md").read_text()
    tables, written, edits = re.findall(r"```(?:sql|toml)\n(.*?)```", page, re.DOTALL)
    for statement in tables.split(";"):
        site(statement)
    site.call_init()
    assert site.file.read_text().endswith(written)
    settle(site, dict(line.split(" = ", 1) for line in edits.splitlines()))
    site.plan()


def test_a_shops_deletions_reach_the_erp_only_if_the_file_says_so(site):
    def passing():
        return {flow.resource for flow in site.config().flows_of("woo") if flow.outbound and flow.reads_deletes}

    propose(site, ARTICLE)
    assert passing() == set()
    site.add('[[flows]]\nsystem = "woo"\nentity = "product"\nresource = "products"\nlocal_deletes = false')
    assert passing() == {"products"}
    site.add('[[flows]]\nsystem = "erp"\nentity = "product"\nresource = "article"\nlocal_deletes = true')
    with pytest.raises(ConfigError, match="is for a two-way flow to a shop"):
        site.config()


def test_the_printed_flows_can_replace_the_section(site):
    create(site)
    site.call_init()
    settle(site, ANSWERS)
    before, printed = site.config(), call("hub", "check", str(site.file), "--print").out
    site.file.write_text(site.file.read_text().partition("\n[shop]")[0] + printed)
    assert [flow.adapt for flow in site.config().flows] == [flow.adapt for flow in before.flows]


@pytest.mark.parametrize(
    ("columns", "value", "column"),
    [
        ("ProductCode text, ProductName text", "sku", "ProductCode"),
        ("sku text, code text", "sku", "?"),
        ("sku text, list_price real, sell_price real", "price", "?"),
        ("sku text, cost_price real, unit_price real", "price", "unit_price"),
        ("sku text, price integer", "cents", "?"),
        ("sku text, price real", "cents", None),
        ("sku text, UnitsInStock integer, UnitsOnOrder integer", "stock", "UnitsInStock"),
        ("sku text", "stock", "?"),
        ("sku text, weight real", "weight", None),  # in which unit?
        ("sku text, price real, PriceInclVAT real", "price", "?"),
        ("sku text, price real, sale_price real", "price", "price"),
        ("sku text, price real, sale_price real", "sale_price", "?"),
        ("sku text, price real, special_price real", "sale_price", "special_price"),
        ("sku text, SaleUntil date", "sale_ends_at", "?"),
        ("sku text, SaleUntil text", "sale_ends_at", "?"),
        ("sku text, on_hand integer, qty_available integer", "stock", "?"),
        ("sku text, on_hand integer, min_stock integer", "stock", "on_hand"),
        ("sku text, IsDeleted boolean", "status", "?"),
        ("sku text, active boolean, show_on_web boolean", "status", "?"),
        ("sku text, VATRate decimal(4, 2)", "codes", {"tax_class": {"standard": "?", "reduced-rate": "?"}}),
        ("sku text, tax_id integer", "tax_class", "?"),
    ],
)
def test_a_column_is_proposed_only_if_its_name_and_type_leave_no_choice(site, columns, value, column):
    own, _ = propose(site, f"Products (id {{id}}, ean text, {columns})")
    assert own["products"].get(value) == column


@pytest.mark.parametrize(
    ("column", "rows", "default"),
    [
        ("memo text", [], ""),
        ("memo text", ["sales_order (memo) VALUES ('A')"], "?"),
        ("memo text CHECK (memo IN ('web', 'till'))", [], "?"),
        ("memo text UNIQUE", [], "?"),
        ("memo datetime", [], "{now}"),
        ("memo integer", [], "?"),
        ("memo integer REFERENCES branch", ["branch VALUES (4)"], 4),
        ("memo integer REFERENCES branch", ["branch VALUES (4), (5)"], "?"),
        ("memo integer DEFAULT 3", [], None),
    ],
)
def test_a_required_column_gets_a_value_only_if_nothing_speaks_against_it(site, column, rows, default):
    own, said = propose(site, f"branch (id {{id}}); {ORDER}, {column} NOT NULL)", rows=rows)
    assert own["orders"].get("defaults", {}).get("memo") == default
    assert ("memo = " in said) == (default is not None)


def test_codes_are_recognised_by_their_names_in_another_table(site):
    tables = f"phase (id {{id}}, name text); {ORDER}, status_id integer REFERENCES phase)"
    own, said = propose(site, tables, rows=["phase VALUES (1, 'New'), (2, 'Gone\n[x]'), (9, 'Cancelled')"])
    assert own["orders"]["codes"] == {"status": {"open": 1, "shipped": "?", "cancelled": 9}}
    assert "2 (Gone [x])" in said


@pytest.mark.parametrize(
    ("article", "stock", "table"),
    [
        (ARTICLE, "article_id integer, qty integer", None),  # movements
        (ARTICLE, "article_id integer UNIQUE, qty integer", "?"),
        (ARTICLE.replace("on_hand", "shelf"), "article_id integer, qty integer", "?"),
        (ARTICLE.replace("on_hand", "shelf"), "sku text UNIQUE, qty integer", "inventory"),
    ],
)
def test_a_table_of_stock_is_taken_only_if_it_clearly_has_the_levels(site, article, stock, table):
    own, _ = propose(site, f"{article}; inventory ({stock})")
    assert own.get("stock", {}).get("table") == table
    assert ("stock" in own["products"]) == (table is None)


def test_of_two_like_tables_the_user_chooses(site):
    own, said = propose(site, f"{ARTICLE}; {ARTICLE.replace('article', 'old_article')}; {ORDER})")
    assert own["products"]["table"] == "?" and "--force --use products=TABLE" in said
    site.init("--force", "--use", "products=old_article,orders=none")
    own = tomllib.loads(site.file.read_text())["shop"]["own"]
    assert {name: keys["table"] for name, keys in own.items()} == {"products": "old_article"}
    site.init("--force", "--use", "none")
    assert "own" not in tomllib.loads(site.file.read_text())["shop"]


@pytest.mark.parametrize(
    ("use", "words"),
    [("products=nothing", "no table 'nothing'"), ("article", "products=article"), ("order_lines=article", "orders=")],
)
def test_a_mistake_in_use_writes_no_file(site, use, words):
    create(site, ARTICLE)
    done = site.call_init("--use", use)
    assert done.code != 0 and words in done.err and not site.file.exists()


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ('title = "name"', 'titel = "name"', "have no value 'titel'"),
        ('title = "name"', "title = 3", "a name in quotes"),
        ('title = "name"', 'title = ""', "`title` is empty"),
        ('title = "name"', 'title = "code"', "Two values have the column code"),
        ('title = "name"', 'stock = "name"', "Two tables have a column for a product's stock"),
        ('sku = "code"', "", "needs `sku`"),
        ("shipped = 30", "shipped = 10", "the same code"),
        ("defaults.branch_id = 7", 'defaults.branch_id = "{brunch}"', "has {brunch}"),
        ("defaults.branch_id = 7", "only.branch_id = 7", "to `defaults`"),
        ("[shop.own.customers]", "[shop.own.clients]", "There is no [shop.own.clients]"),
    ],
)
def test_a_mistake_in_the_mapping_says_what_to_do(site, old, new, words):
    create(site)
    site.call_init()
    settle(site, ANSWERS)
    site.edit(old, new)
    with pytest.raises(ConfigError) as raised:
        site.config()
    assert words in raised.value.message
