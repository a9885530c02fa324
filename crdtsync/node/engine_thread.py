"""The thread that drives the replication engine: transport events and local writes go in, effects come out.

Engine work runs serially: merging messages, ticks, and calls from other threads. The transport's thread enqueues
events for this thread. A link that delivers faster than the engine can process is paused, which bounds the inbox to
LINK_HIGH messages per link.

Waking this thread costs about as much as a small push does. So while the engine is idle and the store's lock is free,
the transport's thread sends and applies small pushes itself; see `Shortcut`. It waits for neither lock, and leaves
every effect other than a Send to this thread. A frame also costs about as much as a small push, so the acknowledgements
of those pushes are collected for up to FINISH_DELAY, and sent together.
"""

from __future__ import annotations

import logging
import queue
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeVar, cast, runtime_checkable

from crdtsync.errors import Closed, CrdtsyncError, WaitTimeout
from crdtsync.kernels import wall_ms
from crdtsync.replication.driver import Driver
from crdtsync.replication.effects import Effect, Send
from crdtsync.replication.messages import Credit, Message
from crdtsync.support.clock import monotonic
from crdtsync.support.portable.waits import take

if TYPE_CHECKING:
    from crdtsync.replication.edge.engine import EdgeEngine
    from crdtsync.replication.engine import Engine
    from crdtsync.transport.base import Transport

T = TypeVar("T")
log = logging.getLogger("crdtsync.node")

LINK_HIGH = 64  # queued messages of one link above which it is paused
LINK_LOW = 16  # queued messages of one link at which it is resumed
DRAIN_MAX = 64  # events handled before effects are applied and the next tick is checked
IMMEDIATELY = 0.0  # a monotonic time that is always in the past
FINISH_DELAY = 0.008  # s that acknowledgements and unhurried timers may wait after a step of the shortcut
FAULT_PAUSE = 0.1  # s to sleep after an error, so that a persistent one does not spin


class PendingCall:
    """A call queued for the engine thread.

    This is not a Future, because ^C in `Future.result` can leave its lock held and block the engine thread.
    """

    def __init__(self, run: Callable[[float, int], Any]) -> None:
        self.run = run
        self.outcome: queue.SimpleQueue[tuple[Any, BaseException | None]] = queue.SimpleQueue()
        self._claimed = threading.Lock()

    def claim(self) -> bool:
        """Claim the call, to run or to cancel it. Returns True only for the first claim."""
        return self._claimed.acquire(blocking=False)

    def wait(self, timeout: float | None) -> tuple[Any, BaseException | None]:
        """Wait for the call and return (result, error). Raises queue.Empty on timeout."""
        return take(self.outcome, None if timeout is None else max(timeout, 0.0))


class Lock(Protocol):
    """A lock that can be tried."""

    def acquire(self, blocking: bool, /) -> bool: ...
    def release(self) -> None: ...


class Timer(Protocol):
    """A call that is scheduled for later."""

    def cancel(self) -> None: ...


@runtime_checkable
class Scheduler(Protocol):
    """A transport that runs calls on the thread that delivers its messages. Only that thread uses `call_later`."""

    def call_soon(self, call: Callable[[], None]) -> None: ...
    def call_later(self, seconds: float, call: Callable[[], None]) -> Timer: ...


class Shortcut(NamedTuple):
    """What the transport's thread needs to run the engine. All messages must be delivered on that thread."""

    engine: Engine
    lock: Lock  # the store's
    scheduler: Scheduler


class EngineLoop:
    """One engine with its thread and inbox. Implements TransportEvents."""

    def __init__(
        self,
        transport: Transport,
        counters: Counter[str],
        monotonic: Callable[[], float] = monotonic,
        now_ms: Callable[[], int] = wall_ms,
    ) -> None:
        self._transport, self._counters = transport, counters
        self._monotonic, self._now_ms = monotonic, now_ms
        self._engine: Engine | EdgeEngine
        self._driver: Driver
        self._inbox: queue.SimpleQueue[tuple[Any, ...]] = queue.SimpleQueue()
        self._waiting: Counter[int] = Counter()  # messages in the inbox, by link
        self._paused: set[int] = set()
        self._links = threading.Lock()  # guards the two fields above
        self._turn = threading.Lock()  # held by the thread that runs the engine
        self._next_turn = threading.Lock()  # held while waiting for `_turn`, so that its holder cannot retake it first
        self._holder = 0  # the thread that is within `held`
        self._shortcut: Shortcut | None = None
        self._light = False  # whether the last push was light, so that the next one probably is
        self._finishing = False  # whether `_finish_steps` is about to run
        self._finish_timer: Timer | None = None  # set while it is scheduled for later
        self._left_over: list[Effect] = []  # effects that the transport's thread has left to this one
        self._kicked = False
        self._wakeup: float | None = IMMEDIATELY  # when the next tick is due
        self._stopping = self._exited = False  # not Thread.is_alive(), which is wrong after ^C in Python 3.11
        self._thread = threading.Thread(target=self._run, name="crdtsync-engine", daemon=True)

    def start(self, engine: Engine | EdgeEngine, driver: Driver, shortcut: Shortcut | None = None) -> None:
        """Start the thread. It also handles the events that were queued earlier."""
        self._engine, self._driver, self._shortcut = engine, driver, shortcut
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread after its current work. Calls still in the inbox fail with Closed."""
        self._inbox.put((self._stop,))
        self._thread.join()
        self._fail_queued_calls()

    def _fail_queued_calls(self) -> None:
        """Fail the queued calls with Closed, once the thread has ended."""
        while True:
            try:
                handler, *arguments = self._inbox.get_nowait()
            except queue.Empty:
                return
            if handler == self._run_call and arguments[0].claim():
                arguments[0].outcome.put((None, Closed("The node has been closed.")))

    # -- from other threads

    def started(self) -> bool:
        """Return whether `start` has been called."""
        return self._thread.ident is not None

    def ended(self) -> bool:
        """Return whether the thread has ended unexpectedly."""
        return self._exited and not self._stopping

    def queues(self) -> dict[str, int]:
        """Return the number of queued events, and of links paused until the engine catches up."""
        return {"engine_events": self._inbox.qsize(), "links_paused": len(self._paused)}

    def written(self) -> None:
        """Signal a local write. This is cheap: one wake-up covers all writes until the engine's next push."""
        if not self._kicked:
            self._kicked = True
            if self._light and self._shortcut is not None:
                self._shortcut.scheduler.call_soon(self._push_directly)
            else:
                self._inbox.put((self._local,))

    @contextmanager
    def held(self) -> Iterator[None]:
        """Keep the engine between two events. This is reentrant, and a waiting engine gets a round between holds."""
        if self._holder == threading.get_ident():
            yield
            return
        self._await_turn()
        try:
            self._holder = threading.get_ident()
            yield
        finally:
            self._holder = 0
            self._turn.release()
            self._inbox.put((self._wake,))  # for the effects of the holder's calls, and for `_finish_steps`

    def _await_turn(self) -> None:
        with self._next_turn:
            self._turn.acquire()

    def call(self, run: Callable[[float, int], T], timeout: float | None = None) -> T:
        """Run `run(now, wall_ms)` on the engine thread, between two events, and return its result.

        Raises Closed, and WaitTimeout after `timeout` seconds. After a timeout or an interrupt, a call that has not
        started never will. One that has started continues, and the WaitTimeout says so.
        """
        if threading.current_thread() is self._thread or self._holder == threading.get_ident():
            return run(self._monotonic(), self._now_ms())
        pending = PendingCall(run)
        if self._stopping:
            raise Closed("The node has been closed.")
        self._inbox.put((self._run_call, pending))
        if self._exited:  # `stop` may already have drained the inbox
            self._fail_queued_calls()
        try:
            result, error = pending.wait(timeout)
        except queue.Empty:
            if pending.claim():
                text = f"The replication thread has been busy for {timeout:g} s and has not started this call."
                raise WaitTimeout(text, hint="Try again in a moment.") from None
            if pending.outcome.empty():
                text = f"The replication thread has started this call, but has not finished it after {timeout:g} s."
                raise WaitTimeout(text, changed="The call is still running.", hint="Check status() later.") from None
            result, error = pending.outcome.get()  # it finished just now
        finally:
            pending.claim()
        if error is not None:
            raise error
        return cast("T", result)

    # -- TransportEvents, on the transport's threads

    def link_up(self, link: int, address: str, outgoing: bool, node: str = "", edge_role: str | None = None) -> None:
        self._inbox.put((self._link_up, link, address, outgoing, node, edge_role))

    def message(self, link: int, message: Message) -> None:
        if not self._waiting[link] and self._run_directly(self._receive_if_light, link, message):
            return
        with self._links:
            self._waiting[link] += 1
            pause = self._waiting[link] > LINK_HIGH and link not in self._paused
            if pause:
                self._paused.add(link)
        if pause:
            self._pause(link)
        self._inbox.put((self._message, link, message))

    def _pause(self, link: int) -> None:
        """Pause a link, and resume it if the engine caught up meanwhile: its `resume` may precede this `pause`.

        No lock is held across the two calls, because a transport may deliver messages from inside them.
        """
        self._counters["links_paused"] += 1
        self._transport.pause(link)
        if link not in self._paused:
            self._transport.resume(link)

    def link_moved(self, link: int) -> None:
        self._inbox.put((self._link_moved, link))

    def link_down(self, link: int, reason: str) -> None:
        self._inbox.put((self._link_down, link, reason))

    def connect_failed(self, address: str, reason: str) -> None:
        self._inbox.put((self._connect_failed, address, reason))

    def resolved(self, name: str, addresses: tuple[str, ...]) -> None:
        self._inbox.put((self._resolved, name, addresses))

    # -- the shortcut, on the transport's thread

    def _push_directly(self) -> None:
        if not self._run_directly(self._push_if_light):
            self._inbox.put((self._local,))

    def _push_if_light(self, engine: Engine) -> bool:
        now = self._monotonic()
        engine.local(now)
        self._light = engine.push_is_light()
        if self._light:
            self._push(engine)
        return True  # otherwise the push is scheduled, which wakes the engine thread

    def _receive_if_light(self, engine: Engine, link: int, message: Message) -> bool:
        if not engine.is_light(link, message):
            return False
        self._kicked = False
        engine.receive(link, message, self._monotonic(), self._now_ms())
        if type(message) is Credit and engine.push_is_light():  # a push has been waiting for this credit
            self._push(engine)
        return True

    def _push(self, engine: Engine) -> None:
        self._kicked = False
        engine.push()
        self._send_directly()

    def _run_directly(self, step: Callable[..., bool], *arguments: Any) -> bool:
        """Run a step of the engine unless that would mean waiting. Return False if the step remains to be done."""
        shortcut = self._shortcut
        if shortcut is None or not self._inbox.empty() or not self._turn.acquire(False):
            return False
        try:
            if self._stopping or self._left_over or not shortcut.lock.acquire(False):
                return False
            try:
                if not step(shortcut.engine, *arguments):
                    return False
            finally:
                shortcut.lock.release()
            if not self._finishing:
                self._schedule_finish(shortcut)
        except Exception as error:
            self._report(error)
            self._inbox.put((self._wake,))
        finally:
            self._turn.release()
        return True

    def _schedule_finish(self, shortcut: Shortcut) -> None:
        if self._left_over or not shortcut.engine.can_wait(self._wakeup):
            self._finishing = True
            shortcut.scheduler.call_soon(self._finish_steps)
        elif self._finish_timer is None:
            self._finish_timer = shortcut.scheduler.call_later(FINISH_DELAY, self._finish_steps)

    def _send_directly(self) -> None:
        """Apply the effects if they are all Sends, and otherwise leave them to the engine thread."""
        effects = self._engine.take_effects()
        if self._left_over or not set(map(type, effects)) <= {Send}:
            self._left_over += effects
        else:
            self._driver.apply(effects)

    def _finish_steps(self) -> None:
        """Send the replies of earlier steps, and wake the engine thread if it has effects or an earlier timer.

        This is a call of its own, so that a push leaves first, and a watcher that it has woken gets the GIL first.
        """
        if self._finish_timer is not None:
            self._finish_timer.cancel()
        self._finishing, self._finish_timer = False, None
        if not self._turn.acquire(False):
            return  # the engine thread does the same at the end of its round
        try:
            if self._stopping:
                return
            wakeup = self._engine.next_wakeup()
            self._send_directly()
            if self._left_over or (wakeup is not None and (self._wakeup is None or wakeup < self._wakeup)):
                self._inbox.put((self._wake,))
        except Exception as error:
            self._report(error)
            self._inbox.put((self._wake,))
        finally:
            self._turn.release()

    # -- on the engine thread

    def _run(self) -> None:
        try:
            self._rounds()
        finally:
            self._exited = True

    def _rounds(self) -> None:
        while not self._stopping:
            try:
                self._round()
            except Exception as error:
                self._report(error)
                time.sleep(FAULT_PAUSE)

    def _report(self, error: Exception) -> None:
        if isinstance(error, CrdtsyncError):
            self._counters[error.counter] += 1
            log.error("replication: %s", error)
        else:
            self._counters["internal_error"] += 1
            log.error("replication: a bug in crdtsync; continuing with the next event", exc_info=error)

    def _round(self) -> None:
        """Wait for events or the next tick, whichever comes first, and apply the resulting effects.

        Events are handled before the tick time is checked, so a write is pushed in the round that learns of it.
        """
        wakeup = self._wakeup
        try:
            event = self._inbox.get(timeout=None if wakeup is None else max(0.0, wakeup - self._monotonic()))
        except queue.Empty:
            event = ()
        self._await_turn()
        try:
            self._take_turn(event, wakeup)
        finally:
            self._turn.release()

    def _take_turn(self, event: tuple[Any, ...], wakeup: float | None) -> None:
        """Handle the event, if there is one, and those behind it. Tick if that is due, and apply the effects."""
        self._wakeup = IMMEDIATELY  # if this round fails, the next one ticks immediately
        try:
            if event:
                self._handle_events(event)
                wakeup = self._engine.next_wakeup()
            if wakeup is not None and self._monotonic() >= wakeup:
                self._kicked = False  # before the tick, whose push may miss later writes
                self._engine.tick(self._monotonic(), self._now_ms())
                wakeup = self._engine.next_wakeup()
            self._wakeup = wakeup
        finally:  # effects produced before an error are still applied
            left_over, self._left_over = self._left_over, []
            self._driver.apply(left_over + self._engine.take_effects())

    def _handle_events(self, event: tuple[Any, ...]) -> None:
        """Handle an event and those queued behind it."""
        try:
            for _ in range(DRAIN_MAX):
                event[0](*event[1:])
                event = self._inbox.get_nowait()
            event[0](*event[1:])
        except queue.Empty:
            pass

    def _wake(self) -> None:
        """Do nothing. The round that handles this event applies effects and checks the timers."""

    def _stop(self) -> None:
        self._stopping = True

    def _local(self) -> None:
        self._engine.local(self._monotonic())
        self._light = self._shortcut is not None and self._shortcut.engine.push_is_light()

    def _run_call(self, pending: PendingCall) -> None:
        if not pending.claim():
            return  # the caller has cancelled it
        try:
            pending.outcome.put((pending.run(self._monotonic(), self._now_ms()), None))
        except BaseException as error:
            pending.outcome.put((None, error))

    def _link_up(self, link: int, address: str, outgoing: bool, node: str, edge_role: str | None) -> None:
        self._kicked = False
        self._engine.link_up(link, address, outgoing, self._monotonic(), node, edge_role)

    def _message(self, link: int, message: Message) -> None:
        with self._links:
            self._waiting[link] -= 1
            resume = link in self._paused and self._waiting[link] <= LINK_LOW
            if resume:
                self._paused.discard(link)
        if resume:
            self._transport.resume(link)
        self._kicked = False
        self._engine.receive(link, message, self._monotonic(), self._now_ms())

    def _link_moved(self, link: int) -> None:
        self._engine.link_moved(link, self._monotonic())

    def _link_down(self, link: int, reason: str) -> None:
        with self._links:
            self._waiting.pop(link, None)
            self._paused.discard(link)
        self._engine.link_down(link, self._monotonic())

    def _resolved(self, name: str, addresses: tuple[str, ...]) -> None:
        self._engine.resolved(name, addresses, self._monotonic())

    def _connect_failed(self, address: str, reason: str) -> None:
        log.debug("no link to %s: %s", address, reason)
        self._engine.connect_failed(address, self._monotonic())
