"""Calls: single calls on one stream, which saves the cost of a gRPC call for each.

Each is authenticated, admitted and counted as if it had come by itself, and its method's handler answers it. The next
request is read only once the response has been sent, so a caller that does not read holds no more than one call does.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

from crdtsync.errors import BadRequest, Unavailable
from crdtsync.kernels import field_pack
from crdtsync.service.gate import forget_caller
from crdtsync.service.interceptor import Interceptor, MethodStats, Unary, read, read_next, send
from crdtsync.transport.pb import data_pb2 as pb

RESPONSE = 0x0A  # the field tag of SingleReply.response


class CallStream:
    """One stream of the method Calls."""

    def __init__(self, methods: Mapping[str, tuple[MethodStats, Unary]], calls: Interceptor, context: Any) -> None:
        self._methods, self._calls, self._context = methods, calls, context
        self._is_idle = True
        self._limit = asyncio.timeout(None)  # ends the wait for a request when the server stops

    async def run(self) -> None:
        """Serve until the caller ends the stream. If the server stops, the call in progress is still answered."""
        self._calls.on_stop.add(self._stop)
        try:
            async with self._limit:
                while not self._calls.stopping:
                    if (data := await read_next(self._context)) is None:
                        return
                    self._is_idle = False
                    await send(self._context, await self._answer(data))
                    self._is_idle = True
        except TimeoutError:
            pass
        finally:
            self._calls.on_stop.discard(self._stop)
        raise Unavailable("The server is stopping.")

    def _stop(self) -> None:
        if self._is_idle and not self._limit.expired():
            self._limit.reschedule(0)

    async def _answer(self, data: bytes) -> bytes:
        """Return the SingleReply to a SingleCall. Raises BadRequest if that is not one."""
        call, calls = read(pb.SingleCall, data), self._calls
        if (method := self._methods.get(call.method)) is None:
            hint = f"It carries {', '.join(self._methods)}."
            raise BadRequest(f"This stream has no method {call.method[:64]!r}.", hint=hint)
        stats, handler = method
        forget_caller()  # the token may have expired since the last call
        calls.running -= 1  # the call takes the stream's place among the running ones
        try:
            return field_pack(RESPONSE, await calls.answer(stats, handler, call.request, self._context))
        except Exception as error:
            stats.errors += 1
            return pb.SingleReply(error=calls.record_error(error)).SerializeToString()
        finally:
            calls.running += 1
