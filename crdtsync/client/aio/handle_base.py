"""The base of the asyncio handles.

They run the methods of `crdtsync.handles` against a recording backend, so arguments are validated in one place. Only
the call to the node is awaited.
"""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, cast

from crdtsync.client.aio.backend import AsyncBackend
from crdtsync.client.core import rpcs
from crdtsync.errors import CrdtsyncError
from crdtsync.handles import Backend, Handle
from crdtsync.handles.base import Operation, R
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

P = ParamSpec("P")


class RecordingBackend:
    """A minimal backend that records a handle's requests instead of sending them."""

    writer = None

    def __init__(self, bucket: AsyncBackend) -> None:
        self.depth_max, self.key_bytes_max = bucket.depth_max, bucket.key_bytes_max
        self.value_bytes_max = bucket.value_bytes_max
        self._bucket = bucket
        self.operations: list[Operation] = []
        self.request: Callable[[], Awaitable[Any]] | None = None  # the call or read whose result the method returns

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        return self._bucket.refused(error)

    def write(self, verb: Verb, place: Place, argument: Any) -> None:
        self.operations.append((verb, place, argument))

    def write_all(self, operations: list[Operation]) -> None:
        self.operations += operations

    def call(self, verb: Verb, place: Place, argument: Any) -> None:
        self.request = functools.partial(self._bucket.call, verb, place, argument)

    def value(self, place: Place) -> None:
        self.request = functools.partial(self._bucket.rpc, rpcs.value, place)


def awaited(verb: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]:
    """Return the async variant of a handle method that only writes, or returns the result of one call."""

    async def call(self: AsyncHandle, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return await self._run(verb, *args, **kwargs)

    functools.update_wrapper(call, verb)
    return call


def documented_as(verb: Callable[..., Any]) -> Callable[[R], R]:
    """Copy a blocking method's docstring to its async variant."""

    def decorate(method: R) -> R:
        method.__doc__ = verb.__doc__
        return method

    return decorate


class AsyncHandle:
    """One object of one type under a key, or in a map's field."""

    __slots__ = ("_bucket", "_place")
    KIND: type[Handle]

    def __init__(self, bucket: AsyncBackend, place: Place) -> None:
        self._bucket, self._place = bucket, place

    def _blocking(self, recorder: RecordingBackend) -> Any:
        """Return the equivalent blocking handle, bound to `recorder`."""
        return self.KIND(cast(Backend, recorder), self._place)

    async def _run(self, verb: Callable[Concatenate[Any, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a method of the blocking handle, then send the requests that it made."""
        recorder = RecordingBackend(self._bucket)
        result = verb(self._blocking(recorder), *args, **kwargs)
        if recorder.request is not None:
            result = await recorder.request()
        elif len(recorder.operations) == 1:
            await self._bucket.write(recorder.operations[0])
        elif recorder.operations:
            await self._bucket.write_all(recorder.operations)
        return result

    @property
    def key(self) -> str:
        """The key that the object is stored under."""
        return self._place.name

    @property
    def path(self) -> tuple[str, ...]:
        """The field names that lead to the object inside the key's map; () at the top level."""
        return self._place.fields

    async def exists(self) -> bool:
        """Return whether the object is stored. This distinguishes a register that holds None from an empty one."""
        return await self._bucket.rpc(rpcs.exists, self._place)

    async def _value(self) -> Any:
        return await self._bucket.rpc(rpcs.value, self._place)

    async def _view(self, name: str) -> Any:
        return await self._bucket.rpc(rpcs.view, self._place, name)

    def __repr__(self) -> str:
        return f"<async {repr(self._blocking(RecordingBackend(self._bucket)))[1:]}"
