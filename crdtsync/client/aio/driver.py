"""The asyncio driver for nodes with an address: it makes calls on grpc.aio channels.

grpc.aio signals every completion to every loop that has ever used it, and with two loops some completions are lost. So
all calls run on the transport's shared loop, and their results are handed back to the caller's loop.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVar

import grpc.aio

from crdtsync.client.aio.connection import AsyncConnection
from crdtsync.client.core.channels import ChannelFactory
from crdtsync.client.core.effects import Diagnose, Steps, StreamingCall, UnaryCall
from crdtsync.client.core.failures import CallFailed, failed
from crdtsync.client.core.nodes import Node
from crdtsync.client.core.retry import Caller
from crdtsync.errors import Closed
from crdtsync.support.threads import run_in_thread
from crdtsync.transport.loop import shared_loop

T = TypeVar("T")
READY = grpc.ChannelConnectivity.READY
CANCEL_MAX = 1.0  # seconds that a cancelled task waits for its call to end, in case gRPC's loop is busy
aio: Any = grpc.aio  # the published stubs describe a different API


class AsyncDriver(AsyncConnection):
    """The connection of an asyncio client over gRPC. It owns the channels."""

    def __init__(self, caller: Caller) -> None:
        super().__init__(caller)
        self._factory = ChannelFactory(caller.config)
        self._retired: list[Any] = []  # channels whose certificates have been replaced
        self._channels: dict[Node, Any] = {}
        self._calls: dict[tuple[Node, str], Callable[..., Any]] = {}
        self._running: weakref.WeakSet[Any] = weakref.WeakSet()  # closing a channel does not end all of its calls

    async def run(self, steps: Steps[T]) -> T:
        return await on_grpc_loop(self._run(steps))

    async def _diagnose(self, step: Diagnose) -> Any:
        return await run_in_thread(self._factory.diagnose, step.node)

    async def _unary(self, step: UnaryCall) -> bytes:
        if step.method == "Describe" and self._factory.renewed():
            self._retire()
        if step.method == "Describe" and self._factory.must_resolve(step.node, self._channels.get(step.node)):
            self._calls = {key: call for key, call in self._calls.items() if key[0] is not step.node}
            step.node.identified = False
            await self._channels.pop(step.node).close()
        try:
            call = self._begin(step.node, step.method, "unary_unary", step.request, step.timeout)
            answer: bytes = await call
            if step.method == "Describe":
                self._factory.check_listener(step.node)
            return answer
        except asyncio.CancelledError:
            raise self._cancellation() from None
        except aio.AioRpcError as error:
            raise failed(error) from None
        except (aio.UsageError, Closed) as error:  # the channel or the client was closed concurrently
            raise CallFailed(str(error), maybe_applied=False) from None

    async def _collect(self, step: StreamingCall) -> tuple[list[bytes], bool]:
        answers: list[bytes] = []
        try:
            stream = self._begin(step.node, step.method, "unary_stream", step.request, step.timeout)
            size = 0
            async for answer in stream:
                answers.append(answer)
                size += len(answer)
                if size >= step.bytes_max:
                    stream.cancel()
                    return answers, False
        except asyncio.CancelledError:
            raise self._cancellation() from None
        except aio.AioRpcError as error:
            raise failed(error) from None
        except (aio.UsageError, Closed) as error:
            raise CallFailed(str(error), maybe_applied=False) from None
        return answers, True

    def _begin(self, node: Node, name: str, kind: str, request: bytes | None, timeout: float | None = None) -> Any:
        call = self._call(node, name, kind)(request, timeout=timeout)
        self._running.add(call)
        return call

    async def open(self, node: Node, name: str, kind: str, request: bytes | None) -> Stream:
        stream: Stream | None = None

        async def begin() -> Stream:
            nonlocal stream
            stream = Stream(self._begin(node, name, kind, request))
            return stream

        try:
            return await on_grpc_loop(begin())
        except asyncio.CancelledError:
            if stream is not None:  # the call has begun, and the caller will never get it
                stream.cancel()
            raise

    def _cancellation(self) -> BaseException:
        """Return the exception for a cancelled call: CallFailed if `close` ended it, else the task's cancellation."""
        task = asyncio.current_task()
        if self.caller.closed and (task is None or not task.cancelling()):
            return CallFailed("the client has been closed")
        return asyncio.CancelledError()

    def _call(self, node: Node, name: str, kind: str) -> Callable[..., Any]:
        call = self._calls.get((node, name))
        if call is None:
            call = self._calls[node, name] = self._factory.method(self._channel(node), kind, name)
        return call

    def _channel(self, node: Node) -> Any:
        self.caller.check()
        channel = self._channels.get(node)
        if channel is None:
            channel = self._channels[node] = self._factory.channel(aio, node)
            node.connected = lambda: channel.get_state() is READY
        return channel

    def _retire(self) -> None:
        """Replace all channels. Calls on the old ones continue."""
        self._retired += self._channels.values()
        for node in self._channels:
            node.identified = False
        self._channels.clear()
        self._calls.clear()

    async def close(self) -> None:
        """Close all channels and cancel pending calls."""
        self.caller.closed = True
        await on_grpc_loop(self._close())

    async def _close(self) -> None:
        channels = [*self._channels.values(), *self._retired]
        self._channels.clear()
        self._retired.clear()
        self._calls.clear()
        for call in list(self._running):
            call.cancel()
        for channel in channels:
            await channel.close()


class Stream:
    """An open gRPC stream that can be used from the caller's loop."""

    def __init__(self, call: Any) -> None:
        self._stream = call

    async def read(self) -> bytes | None:
        """Return the next response, or None at the end. Raises CallFailed."""
        return await on_grpc_loop(self._read())

    async def _read(self) -> bytes | None:
        try:
            answer = await self._stream.read()
        except aio.AioRpcError as error:
            raise failed(error) from None
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if self._stream.cancelled() and (task is None or not task.cancelling()):  # else propagate
                raise CallFailed("the stream has been ended") from None
            raise
        return None if answer is aio.EOF else answer

    async def write(self, request: bytes) -> bool:
        """Send a request. Return False if the stream has ended; `read` then reports why."""

        async def write() -> bool:
            try:
                await self._stream.write(request)
            except (aio.AioRpcError, asyncio.InvalidStateError):
                return False
            return True

        return await on_grpc_loop(write())

    def cancel(self) -> None:
        """Cancel the stream, discarding messages in flight."""
        shared_loop().call_soon_threadsafe(self._stream.cancel)


async def on_grpc_loop(work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine on gRPC's loop and return its result.

    If the calling task is cancelled, the coroutine is cancelled too, and awaited: what it records on its way out, such
    as a write that may have been applied, must be visible to the next call.
    """
    caller_loop, grpc_loop = asyncio.get_running_loop(), shared_loop()
    ended = asyncio.Event()
    task: asyncio.Task[T]

    def begin() -> None:
        nonlocal task
        task = grpc_loop.create_task(work)
        task.add_done_callback(notify)

    def notify(done: asyncio.Task[T]) -> None:
        _ = done.cancelled() or done.exception()  # else asyncio logs "exception was never retrieved"
        with suppress(RuntimeError):  # the caller's loop has been closed
            caller_loop.call_soon_threadsafe(ended.set)

    grpc_loop.call_soon_threadsafe(begin)
    try:
        await ended.wait()
    except asyncio.CancelledError:
        grpc_loop.call_soon_threadsafe(grpc_loop.call_soon, lambda: task.cancel())  # only after the task has started
        limit = caller_loop.call_later(CANCEL_MAX, ended.set)
        while not ended.is_set():
            with suppress(asyncio.CancelledError):  # cancelled again while already unwinding
                await ended.wait()
        limit.cancel()
        raise
    return task.result()
