"""Steps taken by threads that wait: gRPC's synchronous channels."""

from __future__ import annotations

import gc
import os
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, TypeVar

import grpc

from crdtsync.client.core.channels import Dialing, connected, method
from crdtsync.client.core.effects import Ask, Collect, Look, Pause, Step, Steps
from crdtsync.client.core.failures import CallFailed, failed
from crdtsync.client.core.nodes import Node
from crdtsync.client.core.retry import Caller
from crdtsync.client.sync.bidi_stream import Flow
from crdtsync.client.sync.cygrpc_stream import Direct, begin
from crdtsync.client.sync.sticky_stream import METADATA, Lane
from crdtsync.errors import Closed, CrdtsyncError, Forked

T = TypeVar("T")


class Interruptible:
    """Around calls by synchronous channels: one that is cut off, by ^C or whatever a signal raises, locks nobody out.

    gRPC takes a channel's lock by `with` on a `threading.Condition`, whose `__enter__` is Python: ^C that strikes once
    the lock is taken leaves it held (https://github.com/python/cpython/issues/74174).  Whoever needs it next would wait
    for ever: another thread's call, or the garbage collector on whatever thread it comes to clear the channel away.
    """

    def __init__(self, channels: Callable[[], list[Any]]) -> None:
        self._channels = channels

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is not None and not issubclass(kind, (CallFailed, CrdtsyncError, grpc.RpcError)):
            for channel in self._channels():
                _unlock(channel)


def _unlock(channel: Any) -> None:
    """Release the channel's lock if this thread, which is in no call any more, still owns it."""
    for state in gc.get_referents(channel._channel):
        for lock in gc.get_referents(state):
            while isinstance(lock, threading.Condition) and lock._is_owned():  # type: ignore[attr-defined]
                lock.release()


class Blocking:
    """The connections of one client, and who takes its steps.  Any thread may call."""

    def __init__(self, caller: Caller) -> None:
        self.caller = caller
        self._dialing = Dialing(caller.config)
        self._retired: list[Any] = []  # channels with certificates that have been replaced
        self._channels: dict[Node, Any] = {}
        self._calls: dict[tuple[Node, str], Any] = {}
        self._lanes: dict[Node, Lane] = {}
        self._lock = threading.Lock()
        self._interruptible = Interruptible(self.channels)
        self._pid = os.getpid()

    def run(self, steps: Steps[T]) -> T:
        """Take all steps; what the generator returns or raises."""
        if os.getpid() != self._pid:
            error = Forked("This process was forked after the client was connected; only the parent may use it.")
            raise self.caller.counters.refused(error)
        with self._interruptible:  # around the steps' own code, too: it asks channels whether they are connected
            return self._run(steps)

    def _run(self, steps: Steps[T]) -> T:
        try:
            step = next(steps)
            while True:
                try:
                    result = self._take(step)
                except CallFailed as failure:
                    step = steps.throw(failure)
                else:
                    step = steps.send(result)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        finally:
            steps.close()  # after an interruption they note down what may have been taken

    def _take(self, step: Step) -> Any:
        if type(step) is Ask:
            return self._ask(step)
        if type(step) is Collect:
            return self._collect(step)
        if type(step) is Pause:
            return time.sleep(step.seconds)
        assert type(step) is Look
        return self._dialing.look(step.node)

    def _ask(self, step: Ask) -> bytes:
        if step.method == "Describe" and self._dialing.renewed():
            self._retire()
        try:
            if step.method == "Apply" and (told := self._lane(step.node).ask(step)) is not None:
                return told
            answer: bytes = self._call(step.node, step.method, "unary_unary")(step.request, timeout=step.timeout)
            return answer
        except grpc.RpcError as error:
            raise failed(error) from None
        except (ValueError, Closed) as error:  # the channel, or the client, was closed in between
            raise CallFailed(str(error), taken=False) from None

    def _collect(self, step: Collect) -> tuple[list[bytes], bool]:
        answers: list[bytes] = []
        try:
            stream = self._call(step.node, step.method, "unary_stream")(step.request, timeout=step.timeout)
            size = 0
            for answer in stream:
                answers.append(answer)
                size += len(answer)
                if size >= step.most:
                    stream.cancel()
                    return answers, False
        except grpc.RpcError as error:
            raise failed(error) from None
        except (ValueError, Closed) as error:
            raise CallFailed(str(error), taken=False) from None
        return answers, True

    def answers(self, node: Node, name: str, request: bytes) -> Iterator[bytes]:
        """All answers of a call that streams them, however long it takes.  Raises CallFailed."""
        try:
            with self._interruptible:
                yield from self._call(node, name, "unary_stream")(request)
        except grpc.RpcError as error:
            raise failed(error) from None

    def answer(self, node: Node, name: str, requests: Iterator[bytes]) -> bytes:
        """The answer of a call that requests are streamed to, however long it takes.  Raises CallFailed."""
        try:
            with self._interruptible:
                found: bytes = self._call(node, name, "stream_unary")(requests)
            return found
        except grpc.RpcError as error:
            raise failed(error) from None

    def open(self, node: Node, name: str, kind: str, *arguments: Any, **options: Any) -> Any:
        """Begin a stream; the gRPC call.  Raises Closed."""
        try:
            return self._call(node, name, kind)(*arguments, **options)
        except ValueError:  # the channel was closed in between
            self.caller.check()
            raise

    def _lane(self, node: Node) -> Lane:
        lane = self._lanes.get(node)
        if lane is None:
            lane = self._lanes.setdefault(node, Lane(partial(self._begin, node), self.caller.config.lane_idle))
        return lane

    def _begin(self, node: Node, rests: Callable[[], bool]) -> Direct | Flow:
        """A stream for a lane.  Raises Closed, ValueError when the channel was closed in between."""
        idle = self.caller.config.lane_idle
        direct = begin(self._channel(node), method("ApplyStream"), METADATA, idle, rests)
        if direct is not None:
            return direct
        return Flow(partial(self.open, node, "ApplyStream", "stream_stream", metadata=METADATA), idle, rests)

    def _call(self, node: Node, name: str, kind: str) -> Callable[..., Any]:
        call = self._calls.get((node, name))
        if call is None:
            call = self._calls[node, name] = getattr(self._channel(node), kind)(method(name))
        return call  # type: ignore[no-any-return]

    def _channel(self, node: Node) -> Any:
        with self._lock:
            self.caller.check()
            channel = self._channels.get(node)
            if channel is None:
                channel = self._channels[node] = self._dialing.channel(grpc, node)
                node.connected = partial(connected, channel)
            return channel

    def channels(self) -> list[Any]:
        """All that are open."""
        return [*self._channels.values(), *self._retired]

    def _retire(self) -> None:
        """Make all channels anew; calls on the old ones go on."""
        with self._lock:
            self._retired += self._channels.values()
            for node in self._channels:
                node.greeted = False
            self._channels.clear()
            self._calls.clear()
            self._lanes.clear()  # they end when they have been idle

    def close(self) -> None:
        """End all connections; calls that wait are ended, too."""
        with self._lock:
            self.caller.closed = True
            channels, lanes = self.channels(), list(self._lanes.values())
            self._channels.clear()
            self._retired.clear()
            self._calls.clear()
            self._lanes.clear()
        if os.getpid() == self._pid:
            with Interruptible(lambda: channels):
                for lane in lanes:
                    lane.close()
                for channel in channels:
                    channel.close()
