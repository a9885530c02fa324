"""Random changes of keys in PostgreSQL reach PostgreSQL, SQLite and a cache, while commits and writes fail at random.

At the end all have the same rows, and every product that was there from the start still has its note and its review.
"""

import os
import random

import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.connectors import postgres, sqlite
from crdtsync.hub.stages.commit.batches import Committer
from crdtsync.hub.stages.inbound import intake
from crdtsync.hub.stages.outbound import moves
from crdtsync.hub.store import state
from tests.hub.helpers import flow, ready, rows, system, until
from tests.hub.renaming import FIELDS, QUICK, Postgres, SQLite
from tests.lengths import long_seeds

SEEDS = int(os.environ.get("RENAME_SEEDS", "20"))
KEYS = range(1, 13)


class Schedule:
    def __init__(self, seed, erp, copies):
        self.random, self.erp, self.copies = random.Random(seed), erp, copies
        self.made, self.colours, self.failing = 0, {}, False
        self.faults = random.Random(seed)  # the hub's threads draw from it

    def insertion(self, key):
        self.made += 1
        return f"INSERT INTO products VALUES ({key}, 'p{self.made}', {self.made}, NULL)"

    def transaction(self):
        """Statements that leave the keys unique."""
        pick, names = self.random.choice, self.erp.names()
        keys, free = sorted(names), [key for key in KEYS if key not in names] or [max(names) + 1]
        if len(keys) < 4:
            return [self.insertion(pick(free))]
        one, other, third = self.random.sample(keys, 3)

        def move(key, to):
            return f"UPDATE products SET id = {to} WHERE name = '{names[key]}'"

        ascending = [move(key, key + 1) for key in keys if key >= one]
        return pick(
            [
                [move(one, pick(free))],
                [move(one, pick(free)), move(one, pick(free)), move(one, pick([one, *free]))],
                [move(one, pick(free)), self.insertion(one)],
                [move(one, other), move(other, one)],
                [move(one, other), move(other, third), move(third, one)],
                [move(one, other), move(one, pick(free))],
                ascending,
                ascending[::-1],
                [self.insertion(one), *ascending],
                [f"UPDATE products SET id = id - 1, price = price + 1 WHERE id <= {one}"],
                [f"DELETE FROM products WHERE id = {other}", move(one, other)],
                [move(one, other), f"DELETE FROM products WHERE name = '{names[other]}'"],
                [f"UPDATE products SET price = price + 1 WHERE id = {one}"],
            ]
        )

    def edit_a_copy(self, names):
        """Under whichever key the copy has the product at the moment."""
        copy, name = self.random.choice(self.copies), self.random.choice(names)
        if self.colours.setdefault(name, (copy, ""))[0] is copy:
            colour = f"c{self.random.randrange(1000)}"
            if copy.run(f"UPDATE products SET colour = '{colour}' WHERE name = '{name}' RETURNING id"):
                self.colours[name] = (copy, colour)

    def failing_at_random(self, call, share):
        def failing(*arguments, **keywords):
            self.fail(share)
            result = call(*arguments, **keywords)
            self.fail(share)
            return result

        return failing

    def fail(self, share):
        if self.failing and self.faults.random() < share:
            raise Unavailable("The test has interrupted this.")


@pytest.mark.parametrize("seed", long_seeds(range(SEEDS)))
def test_rows_keep_their_identity(seed, hub, systems, tmp_path, postgres_server, monkeypatch, request):
    def database(name):
        created = postgres_server.create_database()
        request.addfinalizer(lambda: postgres_server.drop_database(created))
        return Postgres(name, postgres_server.dsn(created))

    erp = database("erp").as_source()
    one_way = [database("warehouse").as_copy(), SQLite("kiosk", tmp_path).as_copy()]
    two_way = [database(f"branch{seed}").as_copy(), SQLite("till", tmp_path).as_copy()]
    erp.name = f"erp{seed}"  # a slot's name is unique in the server
    schedule, copies = Schedule(seed, erp, two_way), one_way + two_way
    for key in range(2, 10):
        erp.run(schedule.insertion(key))
    text = FIELDS + erp.flow("in", "map = { name = 'name', price = 'price' }")
    text += "".join(copy.flow("out") for copy in one_way) + "".join(copy.flow("both") for copy in two_way)
    text += system("cache") + flow("cache", "out", QUICK)
    monkeypatch.setattr(intake, "EVENTS_AT_ONCE", schedule.random.choice([1, 3, 1000]))
    monkeypatch.setattr(moves, "REVIEW_SECONDS", 0.5)
    monkeypatch.setattr(Committer, "commit", schedule.failing_at_random(Committer.commit, 0.01))
    for connector in (postgres.Postgres, sqlite.SQLite):
        monkeypatch.setattr(connector, "write", schedule.failing_at_random(connector.write, 0.1))
    running = ready(hub(text))
    until(lambda: all(copy.rows() == erp.rows() for copy in copies), 60)
    first = sorted(erp.names().values())
    for copy in copies:
        copy.annotate()

    schedule.failing = True
    for _ in range(25):
        statements = schedule.transaction()
        print(*statements, sep="; ")
        erp.run("; ".join(statements))
        schedule.edit_a_copy(first)
        if schedule.random.random() < 0.08:
            schedule.failing = False
            running.stop()
            running = hub(text)
            schedule.failing = True
    until(lambda: systems["cache"].calls, 60)

    def differences():
        colours = {name: colour or None for name, (_, colour) in schedule.colours.items()}
        expected = [(id, name, price, colours.get(name)) for id, name, price, _ in erp.rows()]
        # A record that is created under the key of a deleted one may get its row, with the old colour.
        found = {copy.name: [(*row[:3], row[3] if row[1] in first else None) for row in copy.rows()] for copy in copies}
        cached = [dict(each) for each in list(systems["cache"].records.values())]
        found["cache"] = sorted((int(each["id"]), each["name"], each["price"]) for each in cached)
        expected_of = dict.fromkeys(found, expected) | {"cache": [row[:3] for row in expected]}
        return {name: set(found[name]) ^ set(expected_of[name]) for name in found if found[name] != expected_of[name]}

    try:
        until(lambda: not differences() and not rows(running, state.PLACES), 60)
    finally:
        print(differences(), *running.pipeline.state.rows.items(state.PLACES), sep="\n")
    assert rows(running, state.DEAD_LETTERS) == []
    for copy in copies:
        assert copy.intact() == set(first) & set(erp.names().values()), copy.name
    assert sorted(running.node.keys("item:")) == sorted(f"item:{key}" for key in erp.names())
