"""Three applications that get or create a row by a unique value, in SQL that every database takes."""

from tests.hub.cases.dimensions import BRANCH, OFFICE
from tests.hub.cases.tables import GENERATED

JUNCTIONS = {
    "keyed": "{references}, PRIMARY KEY (product_id, tag_id)",
    "numbered": "id {id}, {references}, UNIQUE (product_id, tag_id)",
    "keyless": "{references}",
}
PRODUCTS = {OFFICE: (1, 3), BRANCH: (2, 3)}  # both sites tag the third
TAGGED = "SELECT product_id, name FROM taggings JOIN tags ON tags.id = tag_id"
TOTALS = "SELECT day, quantity, (SELECT count(*) FROM sales WHERE item_id = items.id) AS sales FROM items"
CARTS = "SELECT user_id, article FROM carts LEFT JOIN cart_lines ON cart_id = carts.id"
FILLED_CART = [(1, BRANCH), (1, OFFICE)]


def reference(column, table, on_delete="NO ACTION"):
    return f"FOREIGN KEY ({column}) REFERENCES {table} (id) ON DELETE {on_delete}"


def tag_tables(junction, engine="sqlite"):
    keys = f"{reference('product_id', 'products')}, {reference('tag_id', 'tags', 'CASCADE')}"
    references = f"product_id INTEGER NOT NULL, tag_id INTEGER NOT NULL, {keys}"
    return [
        f"CREATE TABLE products (id {GENERATED[engine]})",
        f"CREATE TABLE tags (id {GENERATED[engine]}, name VARCHAR(20) NOT NULL UNIQUE, created_at VARCHAR(20))",
        f"CREATE TABLE taggings ({JUNCTIONS[junction].format(id=GENERATED[engine], references=references)})",
        "INSERT INTO products VALUES (1), (2), (3)",
    ]


def tag_products(site):
    yield f"INSERT INTO tags (name, created_at) VALUES ('sale', '2027-01-04 10:0{PRODUCTS[site][0]}:00')"
    for product in PRODUCTS[site]:
        yield f"INSERT INTO taggings (product_id, tag_id) SELECT {product}, id FROM tags WHERE name = 'sale'"


def tagged(junction):
    """Without a key, nothing keeps a product from having a tag twice."""
    return [(product, "sale") for product in (1, 2, 3, *[3] * (junction == "keyless"))]


def total_tables(on_delete, engine="sqlite"):
    key = reference("item_id", "items", on_delete)
    return [
        f"CREATE TABLE items (id {GENERATED[engine]}, day DATE NOT NULL UNIQUE, quantity INTEGER, note VARCHAR(20))",
        f"CREATE TABLE sales (id {GENERATED[engine]}, item_id INTEGER, site VARCHAR(20), {key})",
    ]


def sell(site, day, count):
    """The first two statements keep the day's total, and the others record the sales."""
    is_new = f"NOT EXISTS (SELECT 1 FROM items WHERE day = '{day}')"
    return [
        f"INSERT INTO items (day, quantity) SELECT '{day}', 0 FROM (SELECT 1) AS one WHERE {is_new}",
        f"UPDATE items SET quantity = quantity + {count} WHERE day = '{day}'",
        *[f"INSERT INTO sales (item_id, site) SELECT id, '{site}' FROM items WHERE day = '{day}'"] * count,
    ]


def cart_tables(on_delete, engine="sqlite"):
    owner, key = reference("user_id", "users"), reference("cart_id", "carts", on_delete)
    return [
        f"CREATE TABLE users (id {GENERATED[engine]})",
        f"CREATE TABLE carts (id {GENERATED[engine]}, user_id INTEGER NOT NULL UNIQUE, {owner})",
        f"CREATE TABLE cart_lines (id {GENERATED[engine]}, cart_id INTEGER NOT NULL, article VARCHAR(20), {key})",
        "INSERT INTO users VALUES (1)",
    ]


def fill_cart(site):
    yield "INSERT INTO carts (user_id) VALUES (1)"
    yield f"INSERT INTO cart_lines (cart_id, article) SELECT id, '{site}' FROM carts"
