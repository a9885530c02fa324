"""The applications of `duplicate_rows` on PostgreSQL and MariaDB, with each kind of ids."""

from contextlib import ExitStack
from datetime import date

import pytest

from crdtsync.hub.operations import views
from tests.hub.cases.dimensions import BRANCH, OFFICE, Setting
from tests.hub.created_twice import duplicate_rows as rows
from tests.hub.created_twice.business import ServerBusiness

pytestmark = pytest.mark.long

DAY = date(2027, 1, 4)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("choices", "junction"),
    [
        ("ranges-plain,sites,postgres", "keyed"),
        ("local-plain,postgres", "numbered"),
        ("interleaved-plain,mariadb", "keyless"),
        ("local-plain,sites,mariadb", "numbered"),
    ],
)
def test_duplicates_become_one_row(servers, tmp_path, choices, junction):
    setting = Setting.parse(choices)
    tables = [*rows.tag_tables(junction, setting.engine), *rows.total_tables("CASCADE", setting.engine)]
    with ExitStack() as stack:
        business = ServerBusiness(servers, setting, tmp_path, stack)
        carts = rows.cart_tables("NO ACTION", setting.engine)
        business.start(*tables, *carts, change_file=lambda text: text.replace('"ranges"', f'"{setting.key}"'))
        with business.outage():
            for site in OFFICE, BRANCH:
                business.run(site, *rows.tag_products(site), *rows.sell(site, DAY, 2), *rows.fill_cart(site))
        business.until(lambda: len(list(views.conflict_log(business.hubs.store, status="open"))) == 2)
        with business.hubs.not_hearing(BRANCH):
            business.answer_questions("same")
            business.run(BRANCH, *rows.sell(BRANCH, DAY, 1))
            business.hubs.work(3)
        business.until(lambda: not business.letters())
        business.hubs.work(2)
        assert business.rows(rows.TOTALS) == [[(DAY, 5, 5)]] * 2
        assert business.rows(rows.TAGGED) == [rows.tagged(junction)] * 2
        assert business.rows(rows.CARTS) == [rows.FILLED_CART] * 2
        assert not (business.conflicts() or business.letters())
