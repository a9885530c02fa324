"""Plans: generators that yield requests to a bucket, so that one piece of code serves blocking and asyncio callers.

A plan is sent the result of each request. If a request's condition fails, the plan gets its KeyError instead.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from crdtsync.client.core import rpcs
from crdtsync.client.sync.connection import Connection
from crdtsync.handles.base import Operation
from crdtsync.rows.keys import Place

if TYPE_CHECKING:
    from crdtsync.client.aio.connection import AsyncConnection

T = TypeVar("T")


class Write(NamedTuple):
    """Applies operations atomically, and gives the result of the last."""

    operations: list[Operation]

    def send(self, connection: Connection, bucket: str) -> Any:
        return connection.write(bucket, self.operations)

    async def send_async(self, connection: AsyncConnection, bucket: str) -> Any:
        return (await connection.run(rpcs.write(connection.caller, bucket, self.operations, None, False))).result


class Read(NamedTuple):
    """Gives {type name: value} for each of some untyped places."""

    places: list[Place]

    def send(self, connection: Connection, bucket: str) -> Any:
        return connection.values(bucket, self.places)

    async def send_async(self, connection: AsyncConnection, bucket: str) -> Any:
        return await connection.run(rpcs.values(connection.caller, bucket, self.places))


class Exists(NamedTuple):
    """Gives whether an object exists."""

    place: Place

    def send(self, connection: Connection, bucket: str) -> Any:
        return connection.run(rpcs.exists(connection.caller, bucket, self.place))

    async def send_async(self, connection: AsyncConnection, bucket: str) -> Any:
        return await connection.run(rpcs.exists(connection.caller, bucket, self.place))


Plan = Generator[Write | Read | Exists, Any, T]


def run(plan: Plan[T], connection: Connection, bucket: str) -> T:
    """Send a plan's requests, and return its result."""
    try:
        request = next(plan)
        while True:
            try:
                result = request.send(connection, bucket)
            except KeyError as error:
                request = plan.throw(error)
            else:
                request = plan.send(result)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]


async def run_async(plan: Plan[T], connection: AsyncConnection, bucket: str) -> T:
    """Do what `run` does, without blocking the event loop."""
    try:
        request = next(plan)
        while True:
            try:
                result = await request.send_async(connection, bucket)
            except KeyError as error:
                request = plan.throw(error)
            else:
                request = plan.send(result)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
