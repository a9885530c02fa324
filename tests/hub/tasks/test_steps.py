"""A task and its signals, stepped by hand."""

import contextvars
import math

import pytest

from crdtsync.hub.tasks.steps import Signal, Task, Wait
from crdtsync.support.clock import Clock


class StillClock(Clock):
    now = 100.0

    def monotonic(self):
        return self.now


class Notes:
    """A scheduler that only notes what it is asked."""

    def __init__(self):
        self.calls = []

    def start(self, task):
        self.calls.append("start")

    def wake(self, task):
        self.calls.append("wake")

    def join(self, task, timeout):
        self.calls.append(("join", timeout))


def waiting(*waits):
    """A started task that yields these, the list of those that it has come to, and the calls of its scheduler."""
    reached, scheduler = [], Notes()

    def steps():
        for wait in waits:
            reached.append(wait)
            yield wait

    task = Task("task", steps(), StillClock())
    task.start(scheduler)
    return task, reached, scheduler.calls


def test_a_step_returns_the_rest_and_the_last_returns_none():
    task, _, calls = waiting(0, 2)
    assert (task.step(), task.step(), task.has_ended) == (0, 2, False)
    task.clock.now += 2
    assert (task.step(), task.has_ended, calls) == (None, True, ["start"])


def test_a_step_that_comes_early_leaves_the_job_alone():
    task, reached, _ = waiting(5, 1)
    task.step()
    task.clock.now += 3
    assert (task.step(), reached) == (2, [5])


def test_a_signal_ends_the_wait_for_it_and_no_later_one():
    signal = Signal()
    task, _, calls = waiting(Wait(signal, math.inf), 7)
    assert task.step() == math.inf
    signal.set()
    assert (calls, task.step()) == (["start", "wake"], 7)
    signal.set()
    assert (calls, task.step(), signal.waiters) == (["start", "wake"], 7, {})


def test_a_signal_that_is_set_before_the_wait_is_not_missed_until_it_is_cleared():
    signal = Signal()
    task, _, _ = waiting(Wait(signal, 5), Wait(signal, 0), Wait(signal, 6))
    signal.set()
    assert task.step() == 0
    task.clock.now += 5
    signal.clear()
    assert (task.step(), task.step()) == (0, 6)


def test_a_wait_ends_at_its_limit_without_the_signal():
    signal = Signal()
    task, _, _ = waiting(Wait(signal, 5), 1)
    assert task.step() == 5
    task.clock.now += 5
    assert (task.step(), signal.waiters) == (1, {})


def test_a_signal_wakes_all_that_wait_for_it_or_for_its_parent():
    parent = Signal()
    child, sibling = Signal(parent), Signal(parent)
    tasks = [waiting(Wait(signal, 5)) for signal in (child, child, parent, sibling)]
    for task, _, _ in tasks:
        task.step()
    child.set()
    assert [calls.count("wake") for _, _, calls in tasks] == [1, 1, 1, 0]
    assert [task.step() for task, _, _ in tasks] == [None, None, None, 5]


def test_stopping_ends_the_present_wait_and_all_later_ones():
    task, _, calls = waiting(60, Wait(Signal(), math.inf), 60)
    assert (task.step(), task.stopping) == (60, False)
    task.stop()
    assert (task.stopping, calls) == (True, ["start", "wake"])
    assert [task.step() for _ in range(3)] == [0, 0, None]


def test_an_error_ends_the_task_and_reaches_the_scheduler():
    task = Task("task", (1 / number for number in [0]), StillClock())
    with pytest.raises(ZeroDivisionError):
        task.step()
    assert task.has_ended


def test_joining_tells_whether_the_task_has_ended_and_waits_only_with_a_timeout():
    assert Task("never started", (wait for wait in [0]), StillClock()).join(5)
    task, _, calls = waiting()
    assert (task.join(0), task.join(5), calls) == (False, False, ["start", ("join", 5)])
    task.step()
    assert task.join(0)


def test_an_abandoned_task_runs_only_its_finally_blocks():
    done = []

    def steps():
        try:
            yield 0
            done.append("step")
        finally:
            done.append("finally")

    task = Task("task", steps(), StillClock())
    task.step()
    task.abandon()
    assert (done, task.has_ended) == (["finally"], True)


def test_tasks_in_one_thread_keep_their_own_context_variables():
    owner, seen = contextvars.ContextVar("owner", default="nobody"), []

    def steps(name):
        owner.set(name)
        yield 0
        seen.append(owner.get())

    first, second = (Task(name, steps(name), StillClock()) for name in ("first", "second"))
    for task in (first, second, first, second):
        task.step()
    assert (seen, owner.get()) == (["first", "second"], "nobody")
