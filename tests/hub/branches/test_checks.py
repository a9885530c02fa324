"""Each site's node knows from the others' descriptions that they have the same check of the stock."""

from tests.hub.branches.chain import OPENING
from tests.hub.helpers import until

CHECK = """create trigger enough before insert on lines when (select stock from products where id = new.product) < 1
           begin select raise(abort, 'sold out'); end"""


def test_two_sales_of_the_last_item_arrive_and_open_one_conflict(chain):
    shops = chain("leeds")
    shops.is_watched = False
    for site in shops.sites:
        shops.run(site, CHECK)
    shops.run("office", f"update products set stock = stock - {OPENING - 1} where id = 0")
    shops.agree()
    orders = [shops.check_out(site, [0]) for site in shops.sites]
    shops.agree()
    assert shops.stock_at("leeds") == -1 and all(shops.has("office", order) for order in orders)
    assert [row["kind"] for row in shops.conflicts()] == ["oversold"]
    shops.run("office", "update products set stock = stock + 5 where id = 0")
    until(lambda: not shops.conflicts())
