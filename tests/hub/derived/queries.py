"""Queries over three small tables, random changes of those, and the result that a node's own `sql` gives."""

from decimal import Decimal

# By name: the key, and the query.
QUERIES = {
    "page": (
        ["sku"],
        """select p._key as sku, p.name, c.name as category, sum(s.quantity) as stock, count(s._key) as places
           from product p left join category c on c._key = p.category left join stock s on s.sku = p._key
           group by p._key""",
    ),
    "nested": (
        ["id"],
        """select c._key as id, c.name,
               (select json_group_array(json_object('sku', sku, 'price', price)) from (
                   select _key as sku, price from product where category = c._key order by _key limit 3)) as products,
               (select sum(s.quantity * p.price) from stock s join product p on p._key = s.sku
                where p.category = c._key) as worth
           from category c""",
    ),
    "totals": (
        ["place", "category"],
        """select upper(s.place) as place, coalesce(c.name, 'none') as category, sum(s.quantity) as units
           from stock s, product p left join category c on c._key = p.category
           where p._key = s.sku and s.quantity > 1 group by 1, 2 having units > 2""",
    ),
    "unstocked": (
        ["sku"],
        """select p._key as sku, p.price from product p
           where not exists (select * from stock s where s.sku = p._key and s.quantity > 0)""",
    ),
    "tree": (
        ["id"],
        """select c._key as id, up.name as parent, top.name as grandparent
           from category c join category up on up._key = c.parent left join category top on top._key = up.parent""",
    ),
    "crossed": (
        ["sku", "category"],
        """select p._key as sku, c._key as category, p.price * c.parent as price, count(x._key) as children
           from product p cross join category c left join category x on x.parent = c._key group by p._key, c._key""",
    ),
    "low": (
        ["category"],
        """select g.category, count(*) as products, min(p.price) as cheapest
           from page g join product p on p._key = g.sku where g.stock < 6 and g.category is not null group by 1""",
    ),
}
TABLES = ("product", "category", "stock")


def entity(name, key, sql):
    return f'\n[entities.{name}]\nkey = {key}\nsql = """\n{sql}\n"""\n'


def random_change(random):
    """(table, key, values); None deletes."""
    table = random.choice(TABLES)
    sku, category = f"A/{random.randrange(6)}", random.randrange(4)
    key = {"product": sku, "category": str(category), "stock": str(random.randrange(12))}[table]
    if random.random() < 0.25:
        return table, key, None
    name, other = random.choice("abc"), random.choice([None, 0, 1, 2, 3, 4])
    values = {
        "product": {"name": name, "category": other, "price": Decimal(random.randrange(100, 999)) / 100},
        "category": {"name": name, "parent": other},
        "stock": {"sku": sku, "place": random.choice(["x", "X", "y"]), "quantity": random.randrange(5)},
    }[table]
    return table, key, values | {"unused": random.random()}


def key_of(row, key):
    parts = [str(row[name]) for name in key]
    return parts[0] if len(parts) == 1 else "/".join(part.replace("/", "%2F") for part in parts)


def from_scratch(node, key, sql):
    return {key_of(row, key): row for row in node.sql(sql, timeout=60)}
