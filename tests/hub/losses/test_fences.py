"""What has become of a numbered delivery decides whether its flow may plan again before the log is read."""

import math
from contextlib import suppress

import msgspec
import pytest

from crdtsync.hub import Unavailable
from crdtsync.hub.kit.delivery_numbers import Fenced
from crdtsync.hub.rules.identity import known
from crdtsync.hub.stages.outbound import numbers
from crdtsync.hub.store.logs.delivery_numbers import PER_TERM, StoredNumbers
from crdtsync.hub.tasks.lifecycle import conditions
from tests.hub.clock import clock
from tests.hub.helpers import flow, worker_for
from tests.hub.stepped import stepped_hubs

FILE = '[entities.item.fields]\nn = "sum"\n[entities.note]\n[systems.db]\ntype = "sqlite"\npath = "unused.db"'
FILE += flow("db", "both", 'name = "item"\nresource = "item"')
FILE += flow("db", "both", 'name = "note"\nresource = "note"', "note")


class Database:
    """It is the connector, its table of numbers, and the hub's `Source` of it."""

    def __init__(self):
        self.number, self.stores_numbers, self.has_stream_started = 0, True, True
        self.awaiting_log, self.reason = set(), None

    def delivery_numbers(self):
        return self

    def fence(self, hub, writers, reserve):
        if not self.stores_numbers:
            return None
        before = {0: self.number}
        self.number = reserve(before)
        return Fenced(before, {0: self.number})

    def commit(self, *, is_applied=True, is_answered=True):
        with suppress(Unavailable), self.sender.committing() as taken:
            for number in taken if is_applied else ():
                assert number.least == self.number < number.value
                self.number = number.value
            if not is_answered:
                raise Unavailable("The connection was lost.")

    def await_log(self, flow):
        self.awaiting_log.add(flow.name)

    def reason_to_wait(self, flow):
        return self.reason

    def unread_moment(self):
        return math.inf

    def has_read_until(self, moment):
        return False


class Writer:
    """It writes the flow `item`."""

    def __init__(self, hub):
        self.hub, self.database, self.stored = hub, Database(), StoredNumbers(hub.store, "db")
        self.flow, self.worker = hub.pipeline.routes["item"].flow, worker_for(hub.pipeline)
        self.worker.stand_in = self.database
        hub.store.rows.put(known.KNOWN + "db", msgspec.to_builtins(known.Known("hub", left=1)))
        self.restart()

    def restart(self):
        self.numbers = numbers.Numbers(self.hub.pipeline, "db", self.database)
        self.numbers.use_lanes([self.worker])

    @property
    def needs_fence(self):
        return self.numbers.reason_to_wait(self.flow) == conditions.FENCE.about("db")

    def settle(self):
        """Return the flows that have to wait for the log."""
        self.numbers.settle(self.worker)
        return self.database.awaiting_log

    def send(self):
        self.numbers.note_sending(self.flow, self.worker)

    def deliver(self):
        self.send()
        self.database.commit()
        self.numbers.note_confirmed(self.flow)

    def give_up(self):
        self.numbers.note_unanswered(self.flow)


@pytest.fixture
def writer():
    with stepped_hubs() as make:
        writer = Writer(make(FILE))
        writer.settle()
        writer.deliver()
        yield writer


def test_a_start_writes_nothing_before_its_fence_which_waits_for_the_stream(writer):
    writer.restart()
    writer.database.has_stream_started, before = False, writer.database.number
    assert not writer.settle() and writer.needs_fence
    writer.database.has_stream_started = True
    assert not writer.settle() and not writer.needs_fence and writer.database.number > before
    writer.deliver()


def test_a_flow_also_waits_for_the_reasons_of_its_source(writer):
    writer.database.reason = conditions.LOG.about("db")
    assert writer.numbers.reason_to_wait(writer.flow) == writer.database.reason


def test_a_write_to_a_counter_is_noted_as_in_doubt_until_its_result_is_stored(writer):
    assert not writer.stored.lacks_results(["item"])
    writer.send()
    assert writer.stored.lacks_results(["item"])
    writer.database.commit()
    assert writer.stored.lacks_results(["item"])
    writer.numbers.note_confirmed(writer.flow)
    writer.give_up()  # as when the flow is closed
    assert not (writer.stored.lacks_results(["item"]) or writer.needs_fence)


def test_a_write_that_fails_before_its_commit_needs_neither_a_fence_nor_the_log(writer):
    writer.send()
    assert writer.numbers.has_sent_no_commit(writer.flow)
    writer.give_up()
    assert not (writer.needs_fence or writer.settle() or writer.stored.lacks_results(["item"]))


@pytest.mark.parametrize(("is_applied", "is_answered"), [(False, False), (True, False), (True, True)])
def test_a_commit_without_stored_results_waits_for_the_log_if_it_was_applied(writer, is_applied, is_answered):
    writer.send()
    writer.database.commit(is_applied=is_applied, is_answered=is_answered)
    writer.send()  # a further call of the same batch
    assert not writer.numbers.has_sent_no_commit(writer.flow)
    writer.give_up()
    assert writer.needs_fence and writer.stored.lacks_results(["item"])
    assert writer.settle() == ({"item"} if is_applied else set())
    assert writer.stored.lacks_results(["item"]) == is_applied
    assert not (writer.needs_fence or writer.stored.lacks_results(["item"]))  # this source has read its log at once
    writer.deliver()


def test_a_commit_that_may_not_store_its_number_counts_as_applied(writer):
    writer.send()
    writer.database.sender.delegate()
    writer.give_up()
    assert writer.settle() == {"item"}


def test_a_fence_that_fails_is_repeated(writer, monkeypatch):
    def fail(*_):
        raise Unavailable("The connection was lost.")

    writer.send()
    writer.database.commit(is_answered=False)
    writer.give_up()
    with monkeypatch.context() as patch, pytest.raises(Unavailable):
        patch.setattr(writer.database, "fence", fail)
        writer.settle()
    assert writer.needs_fence and writer.settle() == {"item"}


def test_all_flows_wait_for_the_log_if_another_node_has_delivered(writer):
    writer.send()
    writer.database.commit(is_applied=False, is_answered=False)
    writer.give_up()
    writer.database.number += PER_TERM
    assert writer.settle() == {"item", "note"} and not writer.needs_fence


def test_all_flows_wait_for_the_log_after_a_kill_in_a_commit(writer):
    writer.send()
    writer.database.commit(is_answered=False)
    writer.restart()
    assert writer.settle() == {"item", "note"}


@pytest.mark.parametrize("step", [-1, 1000 * PER_TERM], ids=["the database has gone back", "the hub has"])
def test_nothing_is_written_until_a_mismatch_is_dealt_with_even_after_a_kill(writer, step):
    writer.database.number += step
    for _ in range(2):
        writer.restart()
        assert writer.settle() == {"item", "note"} and writer.needs_fence


def test_a_fence_that_finds_no_table_of_numbers_leaves_the_outcome_to_the_log(writer):
    writer.send()
    writer.database.commit(is_applied=False, is_answered=False)
    writer.give_up()
    writer.database.stores_numbers = False
    assert writer.settle() == {"item"} and not writer.needs_fence


def test_a_database_without_numbers_relies_on_its_log_and_is_asked_again_later(writer):
    writer.database.stores_numbers, before = False, writer.database.number
    writer.restart()
    writer.settle()
    writer.send()
    writer.database.commit(is_answered=False)
    writer.give_up()
    assert (writer.database.awaiting_log, writer.database.number) == ({"item"}, before)
    writer.database.stores_numbers = True
    clock.sleep(numbers.RETRY_SECONDS + 1)
    writer.settle()
    assert writer.database.number > before
