"""An evening, a night and a morning of 250 branches, of which every tenth is cut off all that time."""

import pytest

from crdtsync.cli.commands.hub.status_report import short_lines
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.company import OPENING, name_of
from tests.hub.whole_databases.databases import status_of

pytestmark = pytest.mark.long

BRANCHES, HOURS, DELIVERED = 250, 2, 50
PROMPT_SECONDS = 60  # on the virtual clock, which also advances with the work of all nodes


class Trade:
    """Remembers what each branch has sold."""

    def __init__(self, company):
        self.company, self.sold, self.cents = company, {number: [] for number in company.numbers}, 300

    def go_on(self, selling, in_reach):
        """Some branches sell, and the office changes a price.  Those `in_reach` must not wait for the others."""
        company, self.cents = self.company, self.cents + 1
        company.erp.run(f"UPDATE price SET cents = {self.cents}")
        for number in selling:
            self.sold[number].append(code := f"{number}-{len(self.sold[number])}")
            company.sell(number, code)
        began = clock.monotonic()
        for number in in_reach:
            company.has(number, "SELECT cents FROM price", [(self.cents,)])
            company.has(0, f"SELECT points FROM customer WHERE code = 'c{number}'", [(len(self.sold[number]),)])
        assert clock.monotonic() - began < PROMPT_SECONDS

    def switch(self, action, numbers):
        for number in numbers:
            action(self.company.cluster.node(name_of(number)).time_source)


@pytest.mark.timeout(4800)
def test_stock_and_orders_end_exact_and_no_branch_waits_for_another(company):
    company = company(BRANCHES)
    trade, everybody, away = Trade(company), company.numbers, company.numbers[9::10]
    near = [number for number in everybody if number not in away]
    until(lambda: status_of(company.office)["ready"], 120, every=2, what=company.warnings)
    company.cut_off(*away)
    trade.go_on(everybody, near)

    # The branches' machines sleep at night.  Two wake each hour, and one of them is cut off.
    trade.switch(clock.virtual.suspend, everybody)
    for _ in range(HOURS):
        clock.sleep(3600)
        trade.switch(clock.virtual.resume, (near[0], away[0]))
        trade.go_on((near[0], away[0]), near[:1])
        trade.switch(clock.virtual.suspend, (near[0], away[0]))
    trade.switch(clock.virtual.resume, everybody)

    company.erp.run(f"UPDATE stock SET quantity = quantity + {DELIVERED}")
    trade.go_on(everybody, near)
    silent = sorted(map(name_of, away))
    until(lambda: alerted_systems(company) == silent, 120, every=2, what=company.warnings)
    lines = list(short_lines(status_of(company.office)))
    assert len(lines) <= 24 and lines[1].startswith("erp ") and lines[2].split()[0] in silent

    company.cluster.heal()
    trade.go_on((), everybody)
    stock = {number: (f"s{number}", OPENING + DELIVERED - len(codes)) for number, codes in trade.sold.items()}
    company.has(0, "SELECT code, quantity FROM stock ORDER BY branch_id", list(stock.values()))
    sales = [(code, f"c{number}") for number, codes in trade.sold.items() for code in codes]
    company.has(0, "SELECT code, customer FROM sale ORDER BY code", sorted(sales))
    for number, codes in trade.sold.items():
        company.has(number, "SELECT code, quantity FROM stock", [stock[number]])
        company.has(number, "SELECT code FROM sale ORDER BY code", [(code,) for code in codes])
    until(lambda: status_of(company.office)["state"] == "healthy", 60, every=2, what=company.warnings)


def alerted_systems(company):
    return sorted(alert["system"] for alert in status_of(company.office)["alerts"])
