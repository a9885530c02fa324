"""How a transaction goes on after each lock that it has met."""

from contextlib import nullcontext

import pytest

from crdtsync.hub.connector import Result, TransactionRefused, Unavailable, Write
from crdtsync.hub.kit.row_locks import Locked, RowLocks
from crdtsync.hub.stages.outbound import giving_way
from crdtsync.hub.stages.outbound.giving_way import GivingWay, send_apart, send_or_queue
from tests.hub.clock import clock
from tests.hub.helpers import flow, worker_for
from tests.hub.stepped import stepped_hubs

FILE = '[entities.item]\n[systems.db]\ntype = "sqlite"\npath = "unused.db"\ntimeout = "30s"'
FILE += flow("db", "out", 'name = "db.item"\nresource = "item"')


class Connector:
    def __init__(self):
        self.locks = []  # (keys, whether it queues, whether it insists)

    def can(self, method):
        return method == "lock_rows"

    def transaction(self):
        return nullcontext()

    def lock_rows(self, wanted, *, queues, insists):
        self.locks.append(("".join(write.key for each in wanted for write in each.writes), queues, insists))


class Batch:
    """It writes the rows A, B and C."""

    def __init__(self, hub):
        self.flow, self.connector = hub.route("db").flow, Connector()
        self.worker = worker_for(hub.pipeline, flow=self.flow)
        self.worker.stand_in = self.connector
        self.attempts = GivingWay(hub.pipeline, self.worker)
        self.wanted = [RowLocks(self.flow, [Write(key, {"id": key}, {}, {}) for key in "ABC"], "update")]

    def meet(self, key, after=0.0):
        """Return the rows for which the next attempt queues."""
        clock.sleep(after)
        self.attempts.give_way(Locked("Held.", [(self.flow.name, key)]), self.wanted, self.flow)
        self.attempts.begin(self.connector)
        return self.connector.locks[-1][0]


@pytest.fixture
def hub():
    with stepped_hubs() as make:
        yield make(FILE)


def test_every_other_attempt_queues_for_one_held_row_and_none_waits_while_it_holds_others(hub):
    batch = Batch(hub)
    assert [batch.meet(key) for key in "ABCA"] == ["A", "", "C", ""]
    batch.attempts.lock(batch.connector, batch.wanted)
    assert batch.connector.locks[-2:] == [("", True, False), ("ABC", False, False)]
    assert hub.pipeline.applications.is_active("db")


def test_it_insists_only_after_many_attempts_and_on_the_rows_that_it_has_got(hub):
    batch, keys = Batch(hub), "ACBC" * 2
    assert len(keys) == giving_way.INSISTS_AFTER
    for key in keys:
        assert not batch.attempts.insists
        batch.meet(key)
    assert batch.connector.locks[-1] == ("AB", True, True)


def test_a_row_that_somebody_keeps_is_queued_for_alone_and_never_insisted_on(hub):
    batch = Batch(hub)
    assert batch.meet("A") == "A" and not batch.attempts.is_lasting
    assert {batch.meet("A", after=giving_way.LASTING_SECONDS) for _ in range(giving_way.INSISTS_AFTER)} == {"A"}
    assert batch.attempts.is_lasting and not batch.attempts.insists
    assert "the row of item with id = A" in batch.worker.details["held_rows"][0]
    batch.attempts.close()
    assert batch.worker.details["held_rows"] == []


def test_giving_way_ends_with_an_error_after_the_timeout(hub):
    batch = Batch(hub)
    with pytest.raises(Unavailable, match="longer than `timeout`"):
        for key in "AB" * 3:
            batch.meet(key, after=10)


@pytest.mark.parametrize(
    ("errors", "calls"),
    [
        ([], ["AB"]),
        ([TransactionRefused("No.")], ["AB", "AB"]),
        ([TransactionRefused("No.")] * 2, ["AB", "AB", "A", "B"]),
        ([Locked("Held.")], ["AB", "A", "B"]),
    ],
)
def test_items_are_committed_one_by_one_only_if_they_are_refused_or_locked_together(errors, calls):
    connector, errors, sent = Connector(), list(errors), []

    def send(items):
        sent.append("".join(items))
        if errors:
            raise errors.pop()
        return [Result(reason=item) for item in items]

    assert [result.reason for result in send_or_queue(connector, send, ["A", "B"])] == ["A", "B"]
    assert sent == calls and set(connector.locks) == {("", False, False)}


def test_items_whose_commit_has_no_answer_are_not_sent_again():
    sent = []

    def send(items):
        sent.append(items)
        raise Unavailable("The connection was lost.")

    for function, arguments in (send_or_queue, ()), (send_apart, (lambda: None,)):
        with pytest.raises(Unavailable):
            function(Connector(), *arguments, send, ["A", "B"])
    assert len(sent) == 2
