"""Tables of which each branch holds only its own rows, and the transactions that move those.

The oracle has all rows, and plain queries select a branch's there.  A site runs a transaction first, and takes it back
unless it has all the rows.  Only then does the oracle run it.  Between two agreements, all sites may add to a counter
and to a sale, but only one sets a field or deletes a row.
"""

from collections import Counter, defaultdict

from tests.hub.randomised.sites import is_refusal, is_transient
from tests.hub.whole_databases.databases import ERRORS
from tests.hub.whole_databases.sites import numbered

COUNTERS = "client.points,sale.size,article.stock"
FIRST_NAME, LATER_NAME = "shop_id", "outlet"  # of the column in `client`
SHOPS = (1, 1, 2, 2, 3)  # no branch has the last
TABLES = {  # the columns beside the id and the tag
    "shop": "town",
    "article": "stock",
    "client": "shop_id points note",
    "sale": "client_id size",
    "item": "sale_id article_id",
    "visit": "shop_id client_id",
    "coupon": "client_id",  # a migration adds it
}
OWNERS = {"sale": "client_id", "item": "sale_id"}  # these references are required, and may cascade
CLIENT = "LEFT JOIN client c ON c.id = client_id"
VISITS = f"visit v LEFT JOIN shop s ON s.id = v.shop_id {CLIENT}"
# A visit's shop, by the name in a branch's condition.  `visit` lacks the later name, so it then follows `client`.
SHOP_OF_VISIT = {FIRST_NAME: "v.shop_id", LATER_NAME: f"c.{LATER_NAME}"}
QUERIES = {  # by table: its rows without ids, and the condition for those of the shop {n}
    "shop": ("tag FROM shop", "1 = 1"),
    "article": ("tag, stock FROM article", "1 = 1"),
    "client": (
        "c.tag, s.tag, points, note FROM client c LEFT JOIN shop s ON s.id = c.{shop}",
        "c.{shop} = {n} OR c.id IN (SELECT client_id FROM " + VISITS + " WHERE {shop_of_visit} = {n})",
    ),
    "sale": (f"sale.tag, c.tag, size FROM sale {CLIENT}", "c.{shop} = {n}"),
    "item": (f"item.tag, sale.tag FROM item LEFT JOIN sale ON sale.id = sale_id {CLIENT}", "c.{shop} = {n}"),
    "visit": (f"v.tag, c.tag, s.tag FROM {VISITS}", "{shop_of_visit} = {n}"),
    "coupon": (f"coupon.tag, c.tag FROM coupon {CLIENT}", "c.{shop} = {n}"),
}
HALF_SALES = """
    SELECT tag FROM sale WHERE size <> (SELECT count(*) FROM item WHERE sale_id = sale.id)
    UNION SELECT tag FROM item WHERE sale_id NOT IN (SELECT id FROM sale)"""


def half_sales(site):
    return sorted(site.run(HALF_SALES))


def _id(table, tag):
    return f"(SELECT id FROM {table} WHERE tag = '{tag}')"


def _shop(dice):
    return _id("shop", dice.choice(SHOPS))


def _set(table, tag, change):
    return f"UPDATE {table} SET {change} WHERE tag = '{tag}'"


class Subsets:
    def __init__(self, trial):
        self._trial, self.tables, self.column = trial, [], FIRST_NAME
        self._users, self._owners = defaultdict(set), {}  # by thing, the sites since the last agreement
        self._conditions = {}  # by branch, the column's name and the shop in its condition

    def condition_for(self, branch):
        """Return the branch's condition, which keeps the name that the column had when it was first written."""
        name, number = self._conditions.setdefault(branch, (self.column, self._trial.all_sites.index(branch)))
        return f"{name} = {number}"

    # -- migrations

    def create_tables(self, dice):
        for name in list(TABLES)[:-1]:
            self._create(name, dice)
        office = self._trial.source
        self.run(office, "INSERT INTO shop (tag) VALUES ('1'), ('2'), ('3')")
        self.run(office, "INSERT INTO article (tag, stock) VALUES ('tea', 1000)")
        for write in [self._add_client] * 7 + [self._sell] * 10 + [self._add_visit] * 2:
            write(office, dice)

    def _create(self, name, dice):
        """MySQL would ignore a REFERENCES in a column's definition."""
        names, owner, action = TABLES[name].split(), OWNERS.get(name), dice.choice(("", " ON DELETE CASCADE"))
        lines = [f"{each} int" + " NOT NULL" * (each == owner) for each in names]
        lines += [
            f"FOREIGN KEY ({each}) REFERENCES {each.removesuffix('_id')} (id)" + action * (each == owner)
            for each in names
            if each.endswith("_id")
        ]
        key = numbered(self._trial.source.database)
        self._trial.migrate([f"CREATE TABLE {name} ({key}, tag varchar(20), {', '.join(lines)})"])
        self.tables.append(name)

    def add_coupons(self, dice):
        self._create("coupon", dice)
        for client in dice.some(self._tags(self._trial.source, "client"), 5):
            row = f"'{dice.name('k')}', {_id('client', client)}"
            self.run(self._trial.source, f"INSERT INTO coupon (tag, client_id) VALUES ({row})")

    def rename_column(self):
        self._trial.migrate([f"ALTER TABLE client RENAME COLUMN {FIRST_NAME} TO {LATER_NAME}"])
        self.column = LATER_NAME

    # -- transactions

    def write(self, dice):
        writes = {self.move: 4, self._earn: 4, self._sell: 3, self._extend_sale: 4, self._note: 2, self._add_client: 1}
        writes |= {self._hand_sale_over: 1, self._cancel_sale: 1, self._add_visit: 1, self._cancel_visit: 1}
        dice.weighted(writes)(dice.choice(self._trial.writers), dice)

    def move(self, site, dice):
        if self._claim(site, ("shop", client := self._pick(site, "client", dice))):
            shop = dice.choice(SHOPS)
            if not (self._is_invited(site) and shop == self._trial.all_sites.index(site)):
                self.run(site, _set("client", client, "{shop} = " + _id("shop", shop)))

    def _is_invited(self, site):
        """Such a site may not make a row its own whose children it lacks, since that would fetch them."""
        return self._trial.setup.has_invited_sites and site is not self._trial.source

    def _earn(self, site, dice):
        self.add_points(site, self._pick(site, "client", dice), dice.randint(1, 99))

    def add_points(self, site, client, amount):
        self._trial.questions.bare_updates.note(site, "client", client, "points", amount)
        self.run(site, _set("client", client, f"points = points + {amount}"))

    def _note(self, site, dice):
        if self._claim(site, ("note", client := self._pick(site, "client", dice))):
            self.run(site, _set("client", client, f"note = {dice.number()}"))

    def _add_client(self, site, dice):
        self.run(site, f"INSERT INTO client (tag, {{shop}}, points) VALUES ('{dice.name('c')}', {_shop(dice)}, 5)")

    def _sell(self, site, dice):
        sale, client = dice.name("s"), self._pick(site, "client", dice)
        insert = f"INSERT INTO sale (tag, client_id, size) VALUES ('{sale}', {_id('client', client)}, 0)"
        self.run(site, insert, *(each for _ in range(dice.randint(1, 3)) for each in self._item(sale, dice)))

    def _item(self, sale, dice):
        row = f"'{dice.name('i')}', {_id('sale', sale)}, {_id('article', 'tea')}"
        yield _set("sale", sale, "size = size + 1")
        yield f"INSERT INTO item (tag, sale_id, article_id) VALUES ({row})"
        yield _set("article", "tea", "stock = stock - 1")

    def _extend_sale(self, site, dice):
        if self._claim(site, sale := self._pick(site, "sale", dice), is_shared=True):
            self.run(site, *self._item(sale, dice))

    def _hand_sale_over(self, site, dice):
        sale, client = self._pick(site, "sale", dice), self._pick(site, "client", dice)
        if self._claim(site, sale, is_shared=not self._is_invited(site)) and self._claim(site, ("client", sale)):
            self.run(site, _set("sale", sale, f"client_id = {_id('client', client)}"))

    def _cancel_sale(self, site, dice):
        if self._claim(site, sale := self._pick(site, "sale", dice)):
            items = f"DELETE FROM item WHERE sale_id = {_id('sale', sale)}"
            self.run(site, items, f"DELETE FROM sale WHERE tag = '{sale}'")

    def _add_visit(self, site, dice):
        row = f"'{dice.name('v')}', {_shop(dice)}, id FROM client WHERE tag = '{self._pick(site, 'client', dice)}'"
        self.run(site, f"INSERT INTO visit (tag, shop_id, client_id) SELECT {row}")

    def _cancel_visit(self, site, dice):
        self.run(site, f"DELETE FROM visit WHERE tag = '{self._pick(site, 'visit', dice)}'")

    def _tags(self, site, table):
        return [tag for (tag,) in site.run(f"SELECT tag FROM {table}")]

    def _pick(self, site, table, dice):
        return dice.one(self._tags(site, table))

    def _claim(self, site, thing, *, is_shared=False):
        if self._owners.get(thing, site) is not site or (not is_shared and self._users[thing] - {site}):
            return False
        self._users[thing].add(site)
        self._owners |= {} if is_shared else {thing: site}
        return True

    def release(self):
        self._users.clear()
        self._owners.clear()

    def run(self, site, *statements):
        """Run one transaction, if the site has its rows.  A branch may not have got the column's new name yet."""
        for name in dict.fromkeys([self.column, FIRST_NAME]):
            if self._commits(site, [each.format(shop=name) for each in statements]):
                for each in statements:
                    self._trial.oracle.run(each.format(shop=self.column))
                return

    def _commits(self, site, statements):
        site.begin()
        try:
            has_rows = all(map(site.changes_rows, statements))
        except ERRORS as error:
            is_about_name = self.column == LATER_NAME and any(each in str(error) for each in (FIRST_NAME, LATER_NAME))
            if not (is_refusal(error) or is_transient(error) or is_about_name):
                raise
            has_rows = False
        site.run("COMMIT" if has_rows else "ROLLBACK")
        self._trial.journal.note(site.name, *(statements if has_rows else ()))
        return has_rows

    # -- the comparison

    def values_of(self, site, table, tag, field):
        """Return a field's values in the rows with that tag.  A reference is shown as the tag of its parent."""
        is_dividing = table == "client" and field in (FIRST_NAME, LATER_NAME)
        shown = f"t.{self.column if is_dividing else field}"
        if is_dividing or field.endswith("_id"):
            shown = f"(SELECT p.tag FROM {'shop' if is_dividing else field.removesuffix('_id')} p WHERE p.id = {shown})"
        return [str(value) for (value,) in site.run(f"SELECT {shown} FROM {table} t WHERE t.tag = '{tag}'")]

    def correction(self, table, tag, values):
        """Return the statement that gives a row these values, which have the form of `values_of`."""

        def change(field, value):
            spelled = _id(field.removesuffix("_id"), value) if field.endswith("_id") else value
            name = self.column if (table, field) == ("client", FIRST_NAME) else field
            return f"{name} = {'NULL' if value == 'None' else spelled}"

        return _set(table, tag, ", ".join(change(*each) for each in values.items()))

    def wrong_rows(self, site):
        """Yield a sentence for each table that has other rows than the oracle selects for the site."""
        for table in self.tables:
            rows = QUERIES[table][0].format(shop=self.column)
            expected = _read(self._trial.oracle, f"SELECT {rows} WHERE {self._selection(site, table)}")
            if (found := _read(site, f"SELECT {rows}")) != expected:
                yield f"{table} lacks {sorted(expected - found)}, and should not have {sorted(found - expected)}"

    def delete_surplus(self, site, table):
        """Delete the rows whose tags the oracle does not select for the site.  Returns those tags."""
        rows = QUERIES[table][0].format(shop=self.column)
        due = {tag for tag, *_ in _read(self._trial.oracle, f"SELECT {rows} WHERE {self._selection(site, table)}")}
        for tag in (surplus := sorted(set(self._tags(site, table)) - due)):
            site.run(f"DELETE FROM {table} WHERE tag = '{tag}'")
        return surplus

    def _selection(self, site, table):
        if site not in self._conditions:
            return "1 = 1"
        name, number = self._conditions[site]
        return QUERIES[table][1].format(shop=self.column, shop_of_visit=SHOP_OF_VISIT[name], n=number)


def _read(site, query):
    return Counter(tuple(map(str, row)) for row in site.run(query))
