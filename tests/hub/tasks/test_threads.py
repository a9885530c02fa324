"""The scheduler of a real hub.  A test waits for events, and fails only if one does not come at all."""

import math
import threading

import pytest

from crdtsync.hub.tasks.steps import Signal, Task, Wait
from crdtsync.hub.tasks.threads import Threads
from crdtsync.support.clock import SYSTEM_CLOCK

PATIENCE = 60  # s
HOUR = 3600


@pytest.fixture
def start():
    """`start(steps, lane)` returns a running task, which is stopped after the test."""
    scheduler, tasks = Threads(), []

    def start(steps, lane="lane"):
        tasks.append(task := Task(f"task {len(tasks)}", steps, SYSTEM_CLOCK, lane))
        task.start(scheduler)
        return task

    yield start
    for task in tasks:
        task.stop()
    assert all(task.join(PATIENCE) for task in tasks)


def once(action):
    action()
    yield 0


def after(wait, action=lambda: None):
    yield wait
    action()


def pass_a_turn(start):
    """Return once the tasks of the lane that are due now have had a step."""
    assert start(once(lambda: None)).join(PATIENCE)


def test_tasks_share_the_thread_of_their_lane_which_ends_with_the_last(start):
    threads, end = [], Signal()

    def steps():
        yield Wait(end, HOUR)
        threads.append(threading.current_thread())

    tasks = [start(steps(), lane) for lane in ("one", "one", "two", "")]
    end.set()
    assert all(task.join(PATIENCE) for task in tasks)
    assert sorted(thread.name for thread in set(threads)) == ["hub one", "hub task 3", "hub two"]
    for thread in threads:
        thread.join(PATIENCE)
        assert not thread.is_alive()
    assert start(once(lambda: None), "one").join(PATIENCE)


def test_a_step_that_blocks_holds_up_only_its_own_lane(start):
    release, done = threading.Event(), []
    blocked = start(once(lambda: release.wait(PATIENCE)))
    behind = start(once(lambda: done.append("behind")))
    assert start(once(lambda: done.append("beside")), "other").join(PATIENCE)
    assert (done, blocked.join(0.01)) == (["beside"], False)
    release.set()
    assert behind.join(PATIENCE) and done == ["beside", "behind"]


def test_busy_tasks_of_a_lane_take_turns(start):
    release, turns = threading.Event(), []

    def steps(name):
        for _ in range(3):
            turns.append(name)
            yield 0

    start(once(lambda: release.wait(PATIENCE)))
    tasks = [start(steps(name)) for name in "ab"]
    release.set()
    assert all(task.join(PATIENCE) for task in tasks)
    assert "".join(turns) == "ababab"


def test_a_short_rest_ends_during_the_long_rest_of_another_task(start):
    resting = start(after(HOUR))
    assert start(after(0.01)).join(PATIENCE)
    assert not resting.has_ended


@pytest.mark.parametrize("seconds", [HOUR, math.inf])
@pytest.mark.parametrize("ended_by", ["signal", "stop"])
def test_a_wait_lasts_until_its_signal_or_a_stop(start, seconds, ended_by):
    signal = Signal()
    task = start(after(Wait(signal, seconds)))
    pass_a_turn(start)
    assert not task.join(0.01)
    (signal.set if ended_by == "signal" else task.stop)()
    assert task.join(PATIENCE)


def test_a_signal_that_is_set_during_the_step_is_not_missed(start):
    signal, in_step, is_set = Signal(), threading.Event(), threading.Event()

    def steps():
        in_step.set()
        is_set.wait(PATIENCE)
        yield Wait(signal, math.inf)

    task = start(steps())
    assert in_step.wait(PATIENCE)
    signal.set()
    is_set.set()
    assert task.join(PATIENCE)


def test_no_signal_is_missed_between_two_lanes(start):
    ping, pong = Signal(), Signal()

    def steps(own, other):
        for _ in range(500):
            yield Wait(own, HOUR)
            own.clear()
            other.set()

    resting = start(after(HOUR), "one")
    tasks = [start(steps(ping, pong), "one"), start(steps(pong, ping), "two")]
    ping.set()
    assert all(task.join(PATIENCE) for task in tasks)
    assert not resting.has_ended


def test_a_task_that_raises_is_logged_and_its_lane_goes_on(start, caplog):
    signal = Signal()
    other = start(after(Wait(signal, HOUR)))
    failing = start(once(lambda: 1 / 0))
    assert failing.join(PATIENCE)
    signal.set()
    assert other.join(PATIENCE)
    assert [(record.message, record.exc_info[0]) for record in caplog.records] == [
        ("task 1 has ended with an error", ZeroDivisionError)
    ]


def test_stopping_a_task_that_has_ended_changes_nothing(start):
    other, ended = start(after(HOUR)), start(once(lambda: None))
    assert ended.join(PATIENCE)
    ended.stop()
    pass_a_turn(start)
    assert not other.has_ended
