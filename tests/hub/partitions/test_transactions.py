"""A source's transaction reaches a database whole, although its rows belong to several partitions."""

import random
import threading
from contextlib import ExitStack, contextmanager

import pytest

import crdtsync
import crdtsync.hub
from crdtsync.hub.operations import status
from crdtsync.hub.runtime.runner import run_partitions
from crdtsync.hub.stages.partitions import remote
from crdtsync.hub.stages.partitions.layout import buckets_by_partition
from tests.system.integration.waiting import until

pytestmark = pytest.mark.long

ACCOUNTS = 30
ALL = "SELECT id, balance FROM accounts ORDER BY id"
SECONDS = 240


def bank(database, kind="postgres", constraint=""):
    a, b = database("postgres"), database(kind)
    a.run("CREATE TABLE accounts (id integer PRIMARY KEY, balance integer)")
    b.run(f"CREATE TABLE accounts (id integer PRIMARY KEY, balance integer {constraint})")
    a.run(f"INSERT INTO accounts SELECT id, 100 FROM generate_series(1, {ACCOUNTS}) id")
    return a, b


def file(a, b, direction, extra=""):
    text = f"hub.failover_after = 2\nsystems.a = {a.settings}\nsystems.b = {b.settings}\n"
    text += '[entities.account]\npartitions = 3\nresource = "accounts"\nfields.balance = "lww"\n'
    for system, its_direction in (("a", "both" if direction == "both" else "in"), ("b", direction)):
        text += f'[[flows]]\nsystem = "{system}"\nentity = "account"\ndirection = "{its_direction}"\n{extra}\n'
    return text


def until_equal(a, b):
    until(lambda: list(a.rows(ALL)) == list(b.rows(ALL)), SECONDS)


@contextmanager
def transfers(a, b):
    """Money moves in `a` meanwhile.  Gives the states that `b` has shown."""
    stop, states, chance = threading.Event(), set(), random.Random(1)

    def transfer():
        while not stop.wait(0.005):
            payer, *payees = chance.sample(range(1, ACCOUNTS + 1), 5)
            amount = chance.randrange(1, 100_000)  # so that no balance returns while its echo is on the way
            a.run(
                f"UPDATE accounts SET balance = balance - {4 * amount} WHERE id = {payer};"
                f"UPDATE accounts SET balance = balance + {amount} WHERE id IN {tuple(payees)}"
            )

    def watch():
        while not stop.wait(0.001):
            states.add(tuple(balance for _, balance in b.rows(ALL)))

    threads = [threading.Thread(target=job) for job in (transfer, watch)]
    for thread in threads:
        thread.start()
    try:
        yield states
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def see_more(states, count=15):
    wanted = len(states) + count
    until(lambda: len(states) >= wanted, SECONDS)


@pytest.mark.parametrize(
    ("kind", "direction"),
    [
        ("postgres", "both"),
        ("postgres", "out"),
        ("mariadb", "out"),
        ("sqlite", "both"),
    ],
)
def test_every_state_of_the_copy_has_all_the_money(database, hub, kind, direction):
    a, b = bank(database, kind)
    running = hub(file(a, b, direction))
    until_equal(a, b)
    with transfers(a, b) as states:
        see_more(states)
        for _ in range(3 if direction == "out" else 0):  # a two-way flow repeats an interrupted write as it was
            running.stop()
            running = hub(file(a, b, direction))
            see_more(states, 5)
    until_equal(a, b)
    assert set(map(sum, states)) == {100 * ACCOUNTS}


def test_partitions_that_write_by_themselves_divide_transactions(database, hub):
    a, b = bank(database)
    hub(file(a, b, "out", "atomic = false"))
    until_equal(a, b)
    with transfers(a, b) as states:
        until(lambda: set(map(sum, list(states))) - {100 * ACCOUNTS}, SECONDS)
    until_equal(a, b)


@pytest.mark.parametrize("constraint", ["CHECK (balance > 0)", ", UNIQUE (balance) DEFERRABLE INITIALLY DEFERRED"])
def test_a_refused_row_holds_up_no_other_partition(database, hub, constraint):
    a, b = bank(database, constraint=constraint)
    a.run("UPDATE accounts SET balance = id")
    if "UNIQUE" in constraint:
        b.run("INSERT INTO accounts VALUES (0, -1)")
    store = hub(file(a, b, "out")).pipeline.state
    until(lambda: len(b.rows(ALL)) >= ACCOUNTS, SECONDS)
    a.run("UPDATE accounts SET balance = CASE WHEN id = 1 THEN -1 ELSE id + 1000 END")
    until(lambda: b.rows("SELECT count(*) FROM accounts WHERE balance > 1000") == [(ACCOUNTS - 1,)], SECONDS)
    until(lambda: status.status(store)["dead_letters"] == 1, SECONDS)


@pytest.mark.parametrize("direction", ["out", "both"])
def test_transactions_stay_whole_on_two_nodes(database, tmp_path, monkeypatch, direction):
    monkeypatch.setattr(remote, "PIECE_BYTES", 1500)
    a, b = bank(database)
    config = crdtsync.hub.parse(file(a, b, direction), tmp_path / "hub.toml")
    first, *others = buckets_by_partition(config)
    with ExitStack() as stack:
        main = stack.enter_context(crdtsync.open(tmp_path / "main", name="main", listen="127.0.0.1:0"))
        running = stack.enter_context(crdtsync.hub.run(main, config))
        other = crdtsync.open(tmp_path / "other", name="other", listen="127.0.0.1:0", join=main.address, buckets=["x"])
        stack.enter_context(other)
        stack.enter_context(run_partitions(other, config))
        until_equal(a, b)
        with transfers(a, b) as states:
            other.set_buckets([*others[0], *others[1]])
            running.partitions.give_up(1)  # the other one is cut off in the middle of its work
            main.set_buckets(["*", *first])
            store = running.pipeline.state
            until(
                lambda: [row["node"] for row in status.status(store)["partitions"]] == ["main", "other", "other"],
                SECONDS,
            )
            if direction == "both":  # without the repeats of interrupted writes
                see_more(states, 5)
                states.clear()
            see_more(states, 30)
        until_equal(a, b)
    assert set(map(sum, states)) == {100 * ACCOUNTS}
