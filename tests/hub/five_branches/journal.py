"""The oracle: what the applications have committed, and the rows that each database must therefore have.

It knows nothing of the hub.  Rows are compared by their names, since each database has its own ids.
"""

from collections import Counter
from typing import NamedTuple

OFFICE = 0  # the branches are numbered from 1
PRODUCTS, STOCK = ("tea", "jam", "oil", "rye"), 1_000_000

# An outer join shows a row that lacks its parent.
ROWS = {
    "company": "SELECT sold FROM company",
    "branch": "SELECT id FROM branch",
    "product": "SELECT name, {stock} FROM product",
    "customer": "SELECT name, branch_id, bought FROM customer",
    "sale": "SELECT s.name, c.name, total, {channel} FROM sale s LEFT JOIN customer c ON c.id = customer_id",
    "line": """SELECT s.name, p.name, {quantity} FROM line
        LEFT JOIN sale s ON s.id = sale_id LEFT JOIN product p ON p.id = product_id""",
    "voucher": "SELECT v.name, c.name FROM voucher v LEFT JOIN customer c ON c.id = customer_id",
}


class Sale(NamedTuple):
    name: str
    customer: str
    units: dict[str, int]  # by product
    channel: str = "shop"  # the default of that column

    @property
    def total(self):
        return sum(self.units.values())


class Journal:
    def __init__(self, branches):
        self.branches = branches
        self.homes = {}  # by customer, the number of a branch
        self.sales = []
        self.columns = {"stock": "stock", "quantity": "quantity", "channel": "'shop'"}  # migrations change them
        self.vouchers = []  # the customers that have one, under their own names

    def customers_of(self, site):
        return sorted(name for name, home in self.homes.copy().items() if site in (OFFICE, home))

    def rows_of(self, site):
        customers = self.customers_of(site)
        sales = [sale for sale in self.sales if sale.customer in customers]
        sold, bought = Counter(), Counter()
        for sale in self.sales:
            sold.update(sale.units)
            bought[sale.customer] += sale.total
        return {
            "company": [(sold.total(),)],
            "branch": [(number,) for number in self.branches],
            "product": [(name, STOCK - sold[name]) for name in PRODUCTS],
            "customer": [(name, self.homes[name], bought[name]) for name in customers],
            "sale": [(sale.name, sale.customer, sale.total, sale.channel) for sale in sales],
            "line": [(sale.name, *line) for sale in sales for line in sale.units.items()],
            "voucher": [(name, name) for name in self.vouchers if name in customers],
        }

    def differences(self, site, database):
        """Yield a sentence for each table that does not have exactly the site's rows."""
        for table, rows in self.rows_of(site).items():
            wanted, found = Counter(rows), Counter(database.rows(ROWS[table].format_map(self.columns)) or ())
            if found != wanted:
                lacking, extra = list(wanted - found), list(found - wanted)
                yield f"{table} of site {site} lacks {len(lacking)}: {lacking[:5]}, and has {len(extra)}: {extra[:5]}"
