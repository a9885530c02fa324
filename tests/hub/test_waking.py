"""Between two reviews, the delivery loop relies on being told what is new."""

import sqlite3
from contextlib import closing

import pytest

from crdtsync.hub.stages.outbound.delivery import Delivery
from crdtsync.hub.stages.outbound.loop import DeliveryLoop
from crdtsync.hub.stages.outbound.ordered.transaction import Transaction
from tests.hub.changes.support import hub_file, put_statuses, sent, statuses
from tests.hub.clock import clock
from tests.hub.helpers import ready, until
from tests.hub.idleness import settle

TWO_TABLES = """
[entities.a]
resource = "a"
[entities.b]
resource = "b"
[systems.source]
type = "sqlite"
path = "source.db"
[systems.copy]
type = "sqlite"
path = "copy.db"
[[flows]]
system = "source"
entity = "*"

direction = "in"
[[flows]]
system = "copy"
entity = "*"

direction = "out"
"""


def stop_reviews(monkeypatch):
    review = DeliveryLoop._review

    def last_review(loop, candidates):
        review(loop, candidates)
        loop._next_review = loop._review_seconds = float("inf")

    monkeypatch.setattr(DeliveryLoop, "_review", last_review)
    clock.sleep(1)


@pytest.mark.usefixtures("systems")
def test_a_transaction_that_comes_while_a_turn_begins_arrives_whole(hub, tmp_path, monkeypatch):
    def run(name, script):
        with closing(sqlite3.connect(tmp_path / name)) as db:
            db.executescript(f"BEGIN; {script}; COMMIT")

    def copied():
        with closing(sqlite3.connect(tmp_path / "copy.db")) as db:
            return db.execute("SELECT (SELECT n FROM a), (SELECT n FROM b)").fetchone()

    for name in "source.db", "copy.db":
        run(
            name,
            "CREATE TABLE a (id integer PRIMARY KEY, n integer); CREATE TABLE b (id integer PRIMARY KEY, n integer)",
        )
    run("source.db", "INSERT INTO a VALUES (1, 0); INSERT INTO b VALUES (1, 0)")
    running = ready(hub(TWO_TABLES))
    until(lambda: copied() == (0, 0))
    settle(running)
    stop_reviews(monkeypatch)
    write, commits, late = Transaction.write, [], ["UPDATE a SET n = 2; UPDATE b SET n = 2"]

    def be_overtaken(_delivery):
        while late:
            run("source.db", late.pop())
            yield 1

    monkeypatch.setattr(Delivery, "do_chores", be_overtaken)
    monkeypatch.setattr(Transaction, "write", lambda *given: (write(*given), commits.append(copied())))
    run("source.db", "UPDATE a SET n = 1")
    until(lambda: copied() == (2, 2))
    assert set(commits) <= {(1, 0), (2, 2)}


def test_a_change_that_comes_between_two_batches_of_one_read_is_sent(hub, systems, monkeypatch):
    running = ready(hub(hub_file()))
    sent(running, systems)
    stop_reviews(monkeypatch)
    late = ["third"]

    def be_overtaken(_delivery):
        while late and statuses(systems, "K"):
            put_statuses(systems, "K", late.pop())
            yield 1

    monkeypatch.setattr(Delivery, "do_chores", be_overtaken)
    put_statuses(systems, "K", "first", "second")
    until(lambda: statuses(systems, "K") == ["first", "second", "third"])
