"""The engine thread and its inbox, with a stub transport and engine."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from crdtsync.node.engine_thread import LINK_HIGH, EngineLoop, Shortcut
from crdtsync.replication.effects import Effect, Persist, Send
from crdtsync.replication.messages import Bye, Credit
from tests.system.integration.waiting import until

LINK, DEADLINE = 1, 10.0  # s


class SlowToPause:
    """A transport whose `pause` takes effect only after the engine has drained its inbox."""

    def __init__(self) -> None:
        self.during_pause: Any = None
        self.resumed = threading.Event()
        self.paused = False

    def pause(self, link: int) -> None:
        self.during_pause()
        assert self.resumed.wait(DEADLINE)
        self.paused = True

    def resume(self, link: int) -> None:
        self.paused = False
        self.resumed.set()


def test_a_link_is_not_left_paused_when_the_engine_catches_up_first() -> None:
    transport: Any = SlowToPause()
    loop = EngineLoop(transport, Counter())
    engine = Mock(next_wakeup=lambda: time.monotonic() + DEADLINE, take_effects=list)
    transport.during_pause = lambda: loop.start(engine, Mock())
    for _ in range(LINK_HIGH + 1):
        loop.message(LINK, Bye(reason=""))
    loop.stop()
    assert not transport.paused
    assert loop.queues()["links_paused"] == 0


class Rig:
    """An engine loop with a shortcut. It is its own engine and driver, and the test's thread is the transport's."""

    def __init__(self) -> None:
        self.log: list[tuple[Any, bool]] = []  # what happened, and whether on the test's thread
        self.light, self.wakeup = True, time.monotonic() + 1000
        self.effects: list[Effect] = []
        self.on_receive: Callable[[], None] = lambda: None
        self.soon: list[Callable[[], None]] = []
        self.unhurried = False
        self.timers: list[Mock] = []
        self.lock, self.counters, self._tester = threading.Lock(), Counter[str](), threading.get_ident()
        self.loop = EngineLoop(Mock(), self.counters)
        stub: Any = self
        self.loop.start(stub, stub, Shortcut(stub, self.lock, stub))
        self.settle()
        self.log.clear()

    def settle(self) -> None:
        """Wait until the engine thread is idle."""
        self.loop.call(lambda now, wall: None)
        until(lambda: not self.loop._turn.locked(), DEADLINE)

    def call_soon(self, call: Callable[[], None]) -> None:
        self.soon.append(call)

    def call_later(self, seconds: float, call: Callable[[], None]) -> Mock:
        self.timers.append(Mock(fire=call))
        return self.timers[-1]

    def run_soon(self) -> None:
        while self.soon:
            self.soon.pop(0)()

    def deliver(self, reason: str) -> None:
        self.loop.message(LINK, Bye(reason=reason))
        self.run_soon()

    def note(self, what: Any) -> None:
        self.log.append((what, threading.get_ident() == self._tester))

    def is_light(self, link: int, message: Bye | Credit) -> bool:
        return isinstance(message, Credit) or message.reason != "heavy"

    def receive(self, link: int, message: Bye | Credit, now: float, wall: int) -> None:
        self.note("credit" if isinstance(message, Credit) else message.reason)
        self.on_receive()

    def local(self, now: float) -> None:
        self.note("local")

    def push_is_light(self) -> bool:
        return self.light

    def push(self) -> None:
        self.note("push")

    def tick(self, now: float, wall: int) -> None:
        self.wakeup = now + 1000
        self.note("tick")

    def can_wait(self, wakeup: float | None) -> bool:
        return self.unhurried

    def next_wakeup(self) -> float:
        return self.wakeup

    def take_effects(self) -> list[Effect]:
        effects, self.effects = self.effects, []
        return effects

    def apply(self, effects: list[Effect]) -> None:
        for effect in effects:
            self.note(type(effect))


@pytest.fixture
def rig() -> Iterator[Rig]:
    made = Rig()
    yield made
    made.loop.stop()


def test_a_light_message_is_handled_and_answered_on_the_transport_thread(rig: Rig) -> None:
    rig.on_receive = lambda: rig.effects.append(Send(LINK, Bye(reason="")))
    rig.deliver("a")
    assert rig.log == [("a", True), (Send, True)]
    assert not rig.lock.locked()


@pytest.mark.parametrize("cause", ["the timer", "a step that cannot wait", "the engine thread"])
def test_answers_that_can_wait_leave_together(rig: Rig, cause: str) -> None:
    rig.on_receive = lambda: rig.effects.append(Send(LINK, Bye(reason="")))
    for _ in range(2):
        rig.unhurried = True
        rig.log.clear()
        rig.deliver("a")
        rig.deliver("b")
        assert rig.log == [("a", True), ("b", True)]
        (timer,) = rig.timers
        if cause == "a step that cannot wait":
            rig.unhurried = False
            rig.deliver("c")
            timer.cancel.assert_called_once()
        else:
            if cause == "the engine thread":
                rig.settle()
            timer.fire()
        rig.timers.clear()
        sends = [on_transport for what, on_transport in rig.log if what is Send]
        assert sends == [cause != "the engine thread"] * (len(rig.log) // 2)
        assert not rig.effects


def test_a_light_message_does_not_overtake_a_queued_one(rig: Rig) -> None:
    with rig.loop._turn:  # the engine thread takes the first message from the inbox, and cannot handle it yet
        rig.deliver("heavy")
        until(rig.loop._inbox.empty, DEADLINE)
    rig.deliver("a")
    rig.settle()
    assert [what for what, _ in rig.log] == ["heavy", "a"]
    assert rig.log[0] == ("heavy", False)


def test_the_transport_thread_does_not_wait_for_the_store(rig: Rig) -> None:
    with rig.lock:
        rig.deliver("a")
    rig.settle()
    assert rig.log == [("a", False)]


def test_a_sync_and_the_messages_after_it_are_left_to_the_engine_thread(rig: Rig) -> None:
    rig.on_receive = lambda: rig.effects.extend([Persist(), Send(LINK, Bye(reason=""))])
    rig.deliver("a")
    until(lambda: len(rig.log) == 3, DEADLINE)
    assert rig.log == [("a", True), (Persist, False), (Send, False)]


def test_a_timer_set_on_the_transport_thread_wakes_the_engine_thread(rig: Rig) -> None:
    rig.on_receive = lambda: setattr(rig, "wakeup", time.monotonic())
    rig.deliver("a")
    until(lambda: ("tick", False) in rig.log, DEADLINE)
    assert rig.log[0] == ("a", True)


def test_an_error_on_the_transport_thread_is_counted_and_releases_the_locks(rig: Rig) -> None:
    rig.on_receive = Mock(side_effect=KeyError)
    rig.deliver("a")
    rig.settle()
    assert rig.log == [("a", True)]
    assert rig.counters["internal_error"] == 1 and not rig.lock.locked()


def test_writes_take_the_shortcut_while_their_pushes_are_light(rig: Rig) -> None:
    def write() -> list[tuple[Any, bool]]:
        rig.loop._kicked = False
        rig.log.clear()
        rig.loop.written()
        rig.run_soon()
        rig.settle()
        return rig.log

    assert write() == [("local", False)]
    assert write() == [("local", True), ("push", True)]
    rig.light = False
    assert write() == [("local", True)]
    assert write() == [("local", False)]


@pytest.mark.parametrize("due", [False, True])
def test_a_push_that_waited_for_credit_leaves_on_the_transport_thread(rig: Rig, due: bool) -> None:
    rig.light = due
    rig.loop.message(LINK, Credit(transfer=1, push=True, number=0, window=4))
    assert rig.log == [("credit", True)] + [("push", True)] * due


def test_a_stopped_engine_is_not_run_on_the_transport_thread(rig: Rig) -> None:
    rig.loop.stop()
    rig.deliver("a")
    assert rig.log == []
