"""Rows move, change and get new keys at random, but none comes to the last branch.  It must get no private text."""

import random

import pytest

from crdtsync.hub.relay.copy import SiteCopy
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.relay.scanning import has_text
from tests.lengths import long_share

pytestmark = pytest.mark.long

WATCHED, OTHERS, STEPS = 3, (1, 2), 40
CUSTOMERS = "SELECT code, branch_id, email, points FROM customer {} ORDER BY code"
SALES = "SELECT sale.* FROM sale JOIN customer ON customer = customer.code {} ORDER BY 1"


class Staff:
    """A text is `private` if it is written into a row that no longer belongs to the watched branch, or never has."""

    def __init__(self, company, seed):
        self.company, self.dice, self.points = company, random.Random(seed), 0

    def act(self, step):
        number = self.dice.choice((0, 0, *self.company.numbers))
        database = self.company.tills[number] if number else self.company.erp
        if rows := database.rows("SELECT code, branch_id FROM customer ORDER BY code"):
            code, owner = self.dice.choice(rows)
            statements = self.dice.choice(self._choices(number, code, owner, step))
            database.run("PRAGMA foreign_keys = ON", "BEGIN", *statements, "COMMIT")
            self.points += any("points" in each for each in statements)
        if self.dice.random() < 0.2:
            self.company.cut_off(*self.dice.sample((*OTHERS, WATCHED), self.dice.randrange(3)))
        clock.sleep(self.dice.choice((0, 0, 0.01, 0.3, 3)))

    def _choices(self, number, code, owner, step):
        update = f"UPDATE customer SET {{}} WHERE code = '{code}'".format
        text = f"{'open' if owner == WATCHED else 'private'}-{step}"
        choices = [
            [f"INSERT INTO sale VALUES ('sale-{step}', '{code}', '{text}')", update("points = points + 1")],
            [update(f"email = '{text}'")],
            [f"UPDATE sale SET note = '{text}' WHERE customer = '{code}'"],
        ]
        if number == 0:
            choices.append([update(f"branch_id = {self.dice.choice(OTHERS)}, email = 'private-{step}'")])
        if code.startswith(("c1", "c2", "private")):  # the watched branch has never had it
            choices.append([update(f"code = 'private-key-{step}'")])
        return choices


@pytest.mark.parametrize("seed", long_share(range(300), at_least=3))
def test_a_branch_gets_no_text_that_was_written_outside_its_subset(company, monkeypatch, seed):
    leaks, write = [], SiteCopy.write

    def watched_write(self, writes):
        if self.name == f"branch{WATCHED}":
            leaks.extend(
                row.key for row, packed in writes.items() if has_text(row.key.encode() + (packed or b""), "private")
            )
        write(self, writes)

    monkeypatch.setattr(SiteCopy, "write", watched_write)
    company = company(3)
    company.erp.run(*(f"INSERT INTO customer VALUES ('more-{n}', {WATCHED}, 'open', 0)" for n in range(3)))
    company.has(WATCHED, "SELECT count(*) FROM customer", [(4,)])
    staff = Staff(company, seed)
    for step in range(STEPS):
        staff.act(step)
    company.cluster.heal()

    def differences():
        queries = [(n, query) for n in company.numbers for query in (CUSTOMERS, SALES)]
        pairs = [
            (company.tills[n].rows(e.format("")), company.erp.rows(e.format(f"WHERE branch_id = {n}")))
            for n, e in queries
        ]
        return [pair for pair in pairs if pair[0] != pair[1]]

    clock.sleep(20)
    until(lambda: not differences(), 120, every=2, what=lambda: (differences(), company.warnings()))
    assert leaks == []
    assert company.erp.rows("SELECT sum(points) FROM customer") == [(staff.points,)]
    assert len(company.erp.rows(SALES.format(""))) == staff.points
