"""The base of the asyncio handles: they run the verbs of `crdtsync.handles` on a backend that records the requests.

So every check of arguments is written once; only the call to the node is awaited.
"""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, cast

from crdtsync.client.aio.backend import AsyncBackend
from crdtsync.client.core import rpcs
from crdtsync.errors import CrdtsyncError
from crdtsync.handles import Backend, Handle
from crdtsync.handles.base import R
from crdtsync.handles.batches import Operation
from crdtsync.rows.keys import Place
from crdtsync.rows.txn import Verb

P = ParamSpec("P")


class Noting:
    """As much of a backend as a verb that writes needs: keeps what it would write."""

    writer = None

    def __init__(self, bucket: AsyncBackend) -> None:
        self.depth_max, self.key_bytes_max = bucket.depth_max, bucket.key_bytes_max
        self.value_bytes_max = bucket.value_bytes_max
        self._bucket = bucket
        self.operations: list[Operation] = []
        self.request: Callable[[], Awaitable[Any]] | None = None  # the one call or read whose result the verb returns

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        return self._bucket.refused(error)

    def write(self, verb: Verb, place: Place, argument: Any) -> None:
        self.operations.append((verb, place, argument))

    def write_all(self, operations: list[Operation]) -> None:
        self.operations += operations

    def call(self, verb: Verb, place: Place, argument: Any) -> None:
        self.request = functools.partial(self._bucket.call, verb, place, argument)

    def value(self, place: Place) -> None:
        self.request = functools.partial(self._bucket.ask, rpcs.value, place)


def awaited(verb: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[Any, P], Coroutine[Any, Any, R]]:
    """The async form of a verb that only writes, or returns the result of one call."""

    async def call(self: AsyncHandle, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return await self._run(verb, *args, **kwargs)

    functools.update_wrapper(call, verb)
    return call


def documented_as(verb: Callable[..., Any]) -> Callable[[R], R]:
    """Give the async form of a verb that verb's docstring."""

    def decorate(twin: R) -> R:
        twin.__doc__ = verb.__doc__
        return twin

    return decorate


class AsyncHandle:
    """One object of one type under a key, or in a map's field."""

    __slots__ = ("_bucket", "_place")
    KIND: type[Handle]

    def __init__(self, bucket: AsyncBackend, place: Place) -> None:
        self._bucket, self._place = bucket, place

    def _on(self, noted: Noting) -> Any:
        """The handle whose twin this is."""
        return self.KIND(cast(Backend, noted), self._place)

    async def _run(self, verb: Callable[Concatenate[Any, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a verb of the blocking handle, then send what it has asked of its backend."""
        noted = Noting(self._bucket)
        result = verb(self._on(noted), *args, **kwargs)
        if noted.request is not None:
            result = await noted.request()
        elif len(noted.operations) == 1:
            await self._bucket.write(noted.operations[0])
        elif noted.operations:
            await self._bucket.write_all(noted.operations)
        return result

    @property
    def key(self) -> str:
        """The key that the object lives under."""
        return self._place.name

    @property
    def path(self) -> tuple[str, ...]:
        """The field names that lead to it inside the key's map; () when it is not in a map."""
        return self._place.fields

    async def exists(self) -> bool:
        """Whether anything of it is stored: tells a register that holds None from one that holds nothing."""
        return await self._bucket.ask(rpcs.exists, self._place)

    async def _value(self) -> Any:
        return await self._bucket.ask(rpcs.value, self._place)

    async def _view(self, name: str) -> Any:
        return await self._bucket.ask(rpcs.view, self._place, name)

    def __repr__(self) -> str:
        return f"<async {repr(self._on(Noting(self._bucket)))[1:]}"
