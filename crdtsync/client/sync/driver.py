"""The blocking driver for nodes with an address: it makes calls on gRPC's synchronous channels."""

from __future__ import annotations

import gc
import os
import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, TypeVar

import grpc

from crdtsync.client.core.channels import ChannelFactory
from crdtsync.client.core.effects import Diagnose, Steps, StreamingCall, UnaryCall
from crdtsync.client.core.failures import CallFailed, failed
from crdtsync.client.core.nodes import Node
from crdtsync.client.core.retry import Caller
from crdtsync.client.sync.bidi_stream import BidiStream, cancel
from crdtsync.client.sync.connection import Connection
from crdtsync.client.sync.sticky_stream import StickyStream
from crdtsync.errors import Closed, CrdtsyncError, Forked
from crdtsync.support.channel_states import connected
from crdtsync.support.portable import patched_by_gevent

T = TypeVar("T")
STREAM_IDLE = 1.0  # seconds without a call after which a sticky stream is closed


class Interruptible:
    """A context manager that releases channel locks after Ctrl-C, or any exception raised by a signal handler.

    gRPC takes a channel's lock using `with` on a `threading.Condition`, whose `__enter__` is Python code. An exception
    just after the acquire leaves the lock held (https://github.com/python/cpython/issues/74174). The next user would
    deadlock: a call on another thread, or the garbage collector when it finalizes the channel.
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
    """Release the channel's lock if this thread still owns it. The thread must not be inside a call."""
    for state in gc.get_referents(channel._channel):
        for lock in gc.get_referents(state):
            while isinstance(lock, threading.Condition) and lock._is_owned():  # type: ignore[attr-defined]
                lock.release()


class Responses:
    """A server-streaming call."""

    def __init__(self, call: Any, interruptible: Interruptible) -> None:
        self._call, self._interruptible = call, interruptible

    def __iter__(self) -> Iterator[bytes]:
        try:
            with self._interruptible:
                yield from self._call
        except grpc.RpcError as error:
            raise failed(error) from None

    def cancel(self) -> None:
        """End the call."""
        cancel(self._call)


class SyncDriver(Connection):
    """The connection of a blocking client over gRPC. It owns the channels."""

    def __init__(self, caller: Caller) -> None:
        super().__init__(caller)
        self._factory = ChannelFactory(caller.config)
        self._interruptible = Interruptible(self.channels)
        self._inherited: list[Any] = []  # the parent's channels and streams, which a child must not even finalize
        self._start_afresh()

    def _start_afresh(self) -> None:
        if patched_by_gevent("threading"):  # otherwise a stream that waits, such as a watch, blocks every greenlet
            from grpc.experimental.gevent import init_gevent

            init_gevent()
        self._retired: list[Any] = []  # channels whose certificates have been replaced
        self._channels: dict[Node, Any] = {}
        self._calls: dict[tuple[Node, str], Callable[..., Any]] = {}
        self._lanes: dict[Node, StickyStream] = {}
        self._lock = threading.Lock()

    def _after_fork(self) -> None:
        if os.environ.get("GRPC_ENABLE_FORK_SUPPORT", "1").lower() in ("0", "false", "no"):
            text = "This process was forked after the client was connected, and gRPC's support for forks is off."
            hint = "Connect after the fork, or unset GRPC_ENABLE_FORK_SUPPORT."
            raise self.caller.counters.refused(Forked(text, hint=hint))
        self._inherited.append((self._retired, self._channels, self._calls, self._lanes))
        self._start_afresh()

    def run(self, steps: Steps[T]) -> T:
        with self._interruptible:  # also covers the generator, which checks whether channels are connected
            return super().run(steps)

    def _diagnose(self, step: Diagnose) -> Any:
        return self._factory.diagnose(step.node)

    def _unary(self, step: UnaryCall) -> bytes:
        if step.method == "Describe" and self._factory.renewed():
            self._retire()
        if step.method == "Describe":
            self._resolve_again(step.node)
        try:
            if (response := self._lane(step.node).exchange(step)) is not None:
                return response
            answer: bytes = self._call(step.node, step.method, "unary_unary")(step.request, timeout=step.timeout)
            if step.method == "Describe":
                self._factory.check_listener(step.node)
            return answer
        except grpc.RpcError as error:
            raise failed(error) from None
        except (ValueError, Closed) as error:  # the channel or the client was closed concurrently
            raise CallFailed(str(error), maybe_applied=False) from None

    def _collect(self, step: StreamingCall) -> tuple[list[bytes], bool]:
        answers: list[bytes] = []
        try:
            if (page := self._lane(step.node).exchange(step)) is not None:
                return [page], False
            stream = self._call(step.node, step.method, "unary_stream")(step.request, timeout=step.timeout)
            size = 0
            for answer in stream:
                answers.append(answer)
                size += len(answer)
                if size >= step.bytes_max:
                    stream.cancel()
                    return answers, False
        except grpc.RpcError as error:
            raise failed(error) from None
        except (ValueError, Closed) as error:
            raise CallFailed(str(error), maybe_applied=False) from None
        return answers, True

    def answers(self, node: Node, name: str, request: bytes) -> Responses:
        with self._interruptible:
            return Responses(self.open(node, name, "unary_stream", request), self._interruptible)

    def pipeline(self, node: Node) -> BidiStream:
        return BidiStream(partial(self.open, node, "ApplyStream", "stream_stream"))

    def answer(self, node: Node, name: str, requests: Iterator[bytes]) -> bytes:
        try:
            with self._interruptible:
                found: bytes = self._call(node, name, "stream_unary")(requests)
            return found
        except grpc.RpcError as error:
            raise failed(error) from None

    def open(self, node: Node, name: str, kind: str, *arguments: Any, **options: Any) -> Any:
        """Open a stream and return the gRPC call. Raises Closed."""
        try:
            return self._call(node, name, kind)(*arguments, **options)
        except ValueError:  # the channel was closed concurrently: with the client, or to be replaced
            self.caller.check()
            return self._call(node, name, kind)(*arguments, **options)

    def _lane(self, node: Node) -> StickyStream:
        lane = self._lanes.get(node)
        if lane is None:
            lane = self._lanes.setdefault(node, StickyStream(partial(self._begin, node), STREAM_IDLE))
        return lane

    def _begin(self, node: Node, may_end: Callable[[], bool]) -> BidiStream:
        """Open the call behind a sticky stream."""
        return BidiStream(partial(self.open, node, "Calls", "stream_stream"), STREAM_IDLE, may_end)

    def _call(self, node: Node, name: str, kind: str) -> Callable[..., Any]:
        call = self._calls.get((node, name))
        if call is None:
            channel = self._channel(node)
            call = self._factory.method(channel, kind, name)
            with self._lock:
                if self._channels.get(node) is channel:  # it may have been dropped meanwhile
                    self._calls[node, name] = call
        return call

    def _channel(self, node: Node) -> Any:
        with self._lock:
            self.caller.check()
            channel = self._channels.get(node)
            if channel is None:
                channel = self._channels[node] = self._factory.channel(grpc, node)
                node.connected = partial(connected, channel)
            return channel

    def channels(self) -> list[Any]:
        """Return all open channels."""
        return [*self._channels.values(), *self._retired]

    def _resolve_again(self, node: Node) -> None:
        """Drop a channel that cannot connect to a host name. The next call creates another."""
        with self._lock:
            if not self._factory.must_resolve(node, self._channels.get(node)):
                return
            channel, lane = self._channels.pop(node), self._lanes.pop(node, None)
            self._calls = {key: call for key, call in self._calls.items() if key[0] is not node}
        with Interruptible(lambda: [channel]):
            if lane is not None:
                lane.close()
            channel.close()

    def _retire(self) -> None:
        """Replace all channels. Calls on the old ones continue."""
        with self._lock:
            self._retired += self._channels.values()
            for node in self._channels:
                node.identified = False
            self._channels.clear()
            self._calls.clear()
            self._lanes.clear()  # they close themselves when idle

    def close(self) -> None:
        """Close all channels, ending pending calls."""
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
