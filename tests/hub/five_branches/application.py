"""The application of a chain of shops: its tables and migrations, a till that sells, and a report that reads."""

import random

from tests.hub.five_branches.journal import PRODUCTS, STOCK, Sale
from tests.hub.subsets.chain import id_of
from tests.hub.whole_databases.databases import ERRORS, SQLite
from tests.hub.whole_databases.sites import numbered

COUNTERS = "company.sold,product.stock,customer.bought"
NEW_CUSTOMERS = 0.1  # the share of a branch's sales that enter their customer too

# One statement reads one state.  It returns whatever does not add up there.
UNBALANCED = f"""
    SELECT name, total - coalesce(n, 0) FROM sale
        LEFT JOIN (SELECT sale_id, sum({{quantity}}) n FROM line GROUP BY sale_id) l ON sale_id = id
        WHERE total <> coalesce(n, 0)
    UNION ALL SELECT 'no sale', id FROM line WHERE sale_id NOT IN (SELECT id FROM sale)
    UNION ALL SELECT name, bought - coalesce(n, 0) FROM customer
        LEFT JOIN (SELECT customer_id, sum(total) n FROM sale GROUP BY customer_id) s ON customer_id = id
        WHERE bought <> coalesce(n, 0)
    UNION ALL SELECT 'stock', sold - n FROM company, (SELECT sum({STOCK} - {{stock}}) n FROM product) p WHERE sold <> n
"""


def _create(database, table, columns, *parents):
    references = [f"{parent}_id int NOT NULL" for parent in parents]
    keys = [f"FOREIGN KEY ({parent}_id) REFERENCES {parent} (id)" for parent in parents]
    database.run(f"CREATE TABLE {table} ({', '.join([numbered(database), columns, *references, *keys])})")


def _new_customer(name, branch):
    return f"INSERT INTO customer (name, branch_id, bought) VALUES ('{name}', {branch}, 0)"


def install(database, journal):
    """Give the office its tables.  Branch 1 has the customers a1, b1 and c1, and so on."""
    database.run("CREATE TABLE branch (id int PRIMARY KEY)", "CREATE TABLE company (id int PRIMARY KEY, sold int)")
    _create(database, "product", "name varchar(20), stock int NOT NULL")
    _create(database, "customer", "name varchar(20), bought int NOT NULL", "branch")
    _create(database, "sale", "name varchar(20), total int NOT NULL", "customer")
    _create(database, "line", "quantity int NOT NULL", "sale", "product")
    journal.homes |= {f"{letter}{number}": number for number in journal.branches for letter in "abc"}
    database.run(
        "INSERT INTO company VALUES (1, 0)",
        *(f"INSERT INTO branch VALUES ({number})" for number in journal.branches),
        *(f"INSERT INTO product (name, stock) VALUES ('{name}', {STOCK})" for name in PRODUCTS),
        *(_new_customer(*each) for each in journal.homes.items()),
    )


def add_channels_and_vouchers(database, journal):
    database.run("ALTER TABLE sale ADD COLUMN channel varchar(9) NOT NULL DEFAULT 'shop'")
    journal.columns["channel"] = "channel"
    _create(database, "voucher", "name varchar(20)", "customer")
    for name in (f"{letter}{number}" for number in journal.branches for letter in "ac"):
        database.run(f"INSERT INTO voucher (name, customer_id) VALUES ('{name}', {id_of('customer', name)})")
        journal.vouchers.append(name)


def rename_quantities(database, journal):
    journal.columns |= {"quantity": "units", "stock": "on_hand"}
    database.run("ALTER TABLE line RENAME COLUMN quantity TO units")
    database.run("ALTER TABLE product RENAME COLUMN stock TO on_hand")


class Session:
    """A connection that works with the tables before and after each migration."""

    def __init__(self, database):
        self._connection, self.last_error = database.connect(), None
        self._cursor, self.close = self._connection.cursor(), self._connection.close

    def run(self, statement):
        self._cursor.execute(statement)
        return list(self._cursor.fetchall()) if self._cursor.description else None

    def has_column(self, table, column):
        self.run(f"SELECT * FROM {table} WHERE id < 0")
        return any(each[0] == column for each in self._cursor.description)

    def column_names(self):
        return {
            "quantity": "units" if self.has_column("line", "units") else "quantity",
            "stock": "on_hand" if self.has_column("product", "on_hand") else "stock",
        }


class Till(Session):
    def __init__(self, database, site, journal):
        super().__init__(database)
        self._site, self._journal, self._random = site, journal, random.Random(site)
        self._begin = "BEGIN IMMEDIATE" if isinstance(database, SQLite) else "BEGIN"
        self.sales = []

    def sell(self):
        """Try to sell to a customer of this database.  A deadlock, a migration or her move can prevent that."""
        products = sorted(self._random.sample(PRODUCTS, self._random.randint(2, 3)))
        name, units = f"s{self._site}-{len(self.sales)}", {each: self._random.randint(1, 9) for each in products}
        is_new = self._site and self._random.random() < NEW_CUSTOMERS
        self.run(self._begin)
        try:
            if is_new:
                self.run(_new_customer(customer := f"of-{name}", self._site))
            else:
                customer = self._random.choice(self.run("SELECT name FROM customer ORDER BY name"))[0]
            sale = self._enter(Sale(name, customer, units))
        except ERRORS as error:
            self.last_error = error
            self.run("ROLLBACK")
            return
        self.run("COMMIT")
        if is_new:
            self._journal.homes[customer] = self._site
        self._journal.sales.append(sale)
        self.sales.append(sale)

    def _enter(self, sale):
        self.run(f"UPDATE company SET sold = sold + {sale.total}")
        self.run(f"UPDATE customer SET bought = bought + {sale.total} WHERE name = '{sale.customer}'")
        row = {"name": repr(sale.name), "total": str(sale.total), "customer_id": id_of("customer", sale.customer)}
        if self.has_column("sale", "channel"):
            sale, row["channel"] = sale._replace(channel="till"), "'till'"
        self.run(f"INSERT INTO sale ({', '.join(row)}) VALUES ({', '.join(row.values())})")
        quantity, stock = self.column_names().values()
        for product, units in sale.units.items():
            self.run(f"UPDATE product SET {stock} = {stock} - {units} WHERE name = '{product}'")
            parents = f"{id_of('sale', sale.name)}, {id_of('product', product)}"
            self.run(f"INSERT INTO line (sale_id, product_id, {quantity}) VALUES ({parents}, {units})")
        return sale


class Report(Session):
    """Looks for half an order: a sale without all its lines, or without its part in each counter."""

    def __init__(self, database):
        super().__init__(database)
        self.reads, self._query = 0, None

    def read(self):
        try:
            self._query = self._query or UNBALANCED.format_map(self.column_names())
            found = self.run(self._query)
        except ERRORS as error:  # a migration has renamed a column
            self.last_error, self._query = error, None
            return []
        self.reads += 1
        return found
