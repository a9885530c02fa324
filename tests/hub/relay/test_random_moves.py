"""Staff work at random at all sites, but give no row to the last branch.  It must get no private text.

Each seed uses only some kinds of work, so that those meet often.
"""

import random
import sqlite3
from contextlib import suppress

import pytest

from crdtsync.hub.operations import actions, undo, views
from tests.hub.clock import clock
from tests.hub.helpers import until
from tests.hub.kept.test_undo import moment
from tests.hub.relay.scanning import watch
from tests.lengths import long_share

pytestmark = pytest.mark.long

WATCHED, OTHERS, STEPS = 3, (1, 2), 40
FOREIGN = ("private", "branch1-", "branch2-")  # the keys of their new members begin with the last two
TABLES = (
    "CREATE TABLE member (id INTEGER PRIMARY KEY, branch_id INTEGER, card TEXT UNIQUE, name TEXT)",
    "CREATE TABLE visit (id INTEGER PRIMARY KEY, member INTEGER REFERENCES member ON DELETE CASCADE, note TEXT)",
    "CREATE TABLE tag (branch_id INTEGER, name TEXT)",
)
QUERIES = (
    "SELECT * FROM customer {} ORDER BY code",
    "SELECT sale.* FROM sale JOIN customer ON customer = customer.code {} ORDER BY 1",
    "SELECT card, name, note FROM member LEFT JOIN visit ON member = member.id {} ORDER BY 1, 2, 3",
    "SELECT * FROM tag {} ORDER BY name",
)
# The staff work on the customer `code`, and on the members and tags of its `owner`.  `other` is not the watched branch.
IT, MEMBER = "WHERE code = '{code}'", "(SELECT min(id) FROM member WHERE branch_id = {owner})"
ANYWHERE = {
    "sell": f"INSERT INTO sale VALUES ('{{text}}', '{{code}}', ''); UPDATE customer SET points = points + 1 {IT}",
    "edit": f"UPDATE customer SET email = '{{text}}' {IT}",
    "note": "UPDATE sale SET note = '{text}' WHERE customer = '{code}'",
    "delete": f"DELETE FROM sale WHERE customer = '{{code}}'; DELETE FROM customer {IT}",
    "enrol": "INSERT INTO member VALUES (NULL, {owner}, '{card}', '{text}'); "
    "INSERT INTO visit VALUES (NULL, last_insert_rowid(), '{text}')",
    "visit": f"INSERT INTO visit SELECT NULL, id, '{{text}}' FROM member WHERE id = {MEMBER}",
    "expel": f"DELETE FROM member WHERE id = {MEMBER}",
    "tag": "INSERT INTO tag VALUES ({owner}, '{text}')",
    "untag": "DELETE FROM tag WHERE branch_id = {owner}",
}
AT_OFFICE = {
    "move": f"UPDATE customer SET branch_id = {{other}}, email = '{{private}}' {IT}",
    "replace": f"DELETE FROM sale WHERE customer = '{{code}}'; DELETE FROM customer {IT}; "
    "INSERT INTO customer VALUES ('{code}', {other}, '{private}', 0)",
    "give": "UPDATE sale SET customer = (SELECT min(code) FROM customer WHERE branch_id = {other}), "
    "note = '{private}' WHERE customer = '{code}'",
    "move member": f"UPDATE member SET branch_id = {{other}}, name = '{{private}}' WHERE id = {MEMBER}",
    "move tags": "UPDATE tag SET branch_id = {other}, name = '{private}' WHERE branch_id = {owner}",
    "add column": "ALTER TABLE customer ADD COLUMN phone TEXT; "
    f"UPDATE customer SET phone = '{{private}}' WHERE branch_id != {WATCHED}",
}
NEVER_WATCHED = {
    "rename": f"UPDATE customer SET code = '{{private}}' {IT}",
    "swap": f"UPDATE customer SET code = 'x' {IT}; UPDATE customer SET code = '{{code}}' WHERE code = 'c{{owner}}'; "
    "UPDATE customer SET code = 'c{owner}' WHERE code = 'x'",
}
COMMANDS = ("answer", "undo", "forget", "restart")
LOSSY = {"delete", "replace", "undo", "forget"}  # the others keep every sale


class Staff:
    """A text is `private` if it is written into a row that no longer belongs to the watched branch, or never has."""

    def __init__(self, company, dice, kinds):
        self.company, self.dice, self.kinds, self.points, self.last_move = company, dice, kinds, 0, moment()

    def act(self, step, number):
        database = self.company.tills[number] if number else self.company.erp
        if rows := database.rows("SELECT code, branch_id FROM customer ORDER BY code"):
            code, owner = self.dice.choice(rows)
            work = ANYWHERE | (NEVER_WATCHED if code.startswith(("c1", "c2", "private")) else {})
            work |= {} if number else AT_OFFICE | dict.fromkeys(COMMANDS)
            kind = self.dice.choice([each for each in work if each in self.kinds])
            if kind in COMMANDS:
                getattr(self, kind)(code)
            else:
                self._write(database, kind, work[kind], step, code=code, owner=owner)
        if self.dice.random() < 0.2:
            self.company.cut_off(*self.dice.sample((*OTHERS, WATCHED), self.dice.randrange(3)))
        clock.sleep(self.dice.choice((0, 0, 0.01, 0.3, 3)))

    def _write(self, database, kind, statements, step, **row):
        is_watched = row["owner"] == WATCHED  # its members are the newer duplicates, or the others would come to it
        text, card = f"{'open' if is_watched else 'private'}-{step}", f"card-{step // 8 - is_watched}"
        sql = statements.format(text=text, private=f"private-{step}", card=card, other=self.dice.choice(OTHERS), **row)
        with suppress(sqlite3.IntegrityError, sqlite3.OperationalError):  # the card is taken, or the column is there
            database.run("BEGIN", *sql.split("; "), "COMMIT")
            self.points += kind == "sell"
        if kind in AT_OFFICE and is_watched:
            self.last_move = moment()

    def answer(self, _):
        for conflict in list(views.conflicts_of_hub(self.company.store, status="open")):
            side = self.dice.choice(conflict["sides"])["system"]
            with suppress(actions.Rejected):
                actions.resolve(self.company.store, conflict["id"], side=side, by="dana", reason="private", wait=0)

    def undo(self, _):
        with suppress(actions.Rejected), undo.plan(self.company.store, undo.Selection(since=self.last_move)) as plan:
            undo.execute(self.company.store, plan, by="dana", reason="private", wait=0)

    def forget(self, code):
        with suppress(actions.Rejected):
            actions.forget(self.company.store, "customer", code, wait=0)

    def restart(self, _):
        self.company.office.stop()
        self.company.start_office()


@pytest.mark.parametrize("seed", long_share(range(300), at_least=3))
def test_a_branch_gets_no_text_that_was_written_outside_its_subset(company, monkeypatch, seed):
    dice, leaks = random.Random(seed), watch(monkeypatch, f"branch{WATCHED}", *FOREIGN)
    is_two_way = seed % 6 != 5
    company = company(3, is_two_way=is_two_way, statements=TABLES)
    company.erp.run(*(f"INSERT INTO customer VALUES ('more-{n}', {WATCHED}, 'open', 0)" for n in range(3)))
    company.has(WATCHED, "SELECT count(*) FROM customer", [(4,)])
    kinds = {"sell", "move", *dice.sample([*ANYWHERE, *AT_OFFICE, *NEVER_WATCHED, *COMMANDS], 9)}
    kinds -= set() if is_two_way else {"undo"}  # it cannot write to a one-way source
    staff = Staff(company, dice, kinds)
    for step in range(STEPS):
        staff.act(step, dice.choice((0, 0, 0, *company.numbers)) if is_two_way else 0)
    company.cluster.heal()

    def differences():
        pairs = [
            (company.tills[n].rows(query.format("")), company.erp.rows(query.format(f"WHERE branch_id = {n}")))
            for n in company.numbers
            for query in QUERIES
        ]
        return [pair for pair in pairs if pair[0] != pair[1]]

    def needs_a_person():
        queues = (*views.conflicts_of_hub(company.store, status="open"), *views.dead_letters(company.store))
        return bool(queues) or any("were forgotten" in each for each in company.warnings())

    clock.sleep(20)
    assert not leaks, "\n".join(map(repr, leaks.items()))
    until(lambda: not differences() or needs_a_person(), 60, every=2, what=lambda: (differences(), company.warnings()))
    assert not leaks
    if not kinds & LOSSY and not needs_a_person():
        assert company.erp.rows("SELECT sum(points) FROM customer") == [(staff.points,)]
        assert company.erp.rows("SELECT count(*) FROM sale") == [(staff.points,)]
