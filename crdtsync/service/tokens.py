"""Waits until the node has everything that a token covers."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from crdtsync.errors import Unavailable

if TYPE_CHECKING:
    from crdtsync.config import ServeConfig
    from crdtsync.node.node import Node
    from crdtsync.service.interceptor import Interceptor
    from crdtsync.service.workers import Workers


class Tokens:
    """The token waits of one server."""

    def __init__(self, node: Node, config: ServeConfig, calls: Interceptor, workers: Workers) -> None:
        self._node, self._config, self._calls, self._workers = node, config, calls, workers

    async def wait_for(self, token: str, context: Any, timeout: float = 0.0) -> None:
        """Wait until this node has everything that `token` covers, for at most `timeout` seconds.

        The call's deadline and `wait_max` also apply; 0 sets no further limit. Raises InvalidToken, WaitTimeout,
        TokenLost, Closed, or Unavailable if the server stops.
        """
        left = context.time_remaining()
        longest = self._config.wait_max if left is None else min(left, self._config.wait_max)
        wanted = await self._workers.run_by_size(len(token), self._node.sessions.read, token)
        if not self._node.sessions.held(wanted):
            await self._wait(self._node.aio.wait_until(wanted, min(timeout, longest) if timeout else longest))

    async def _wait(self, arrival: Coroutine[Any, Any, None]) -> None:
        waiting, stop = asyncio.ensure_future(arrival), asyncio.Event()
        stopping = asyncio.ensure_future(stop.wait())
        self._calls.on_stop.add(stop.set)
        try:
            await asyncio.wait((waiting, stopping), return_when=asyncio.FIRST_COMPLETED)
            if not waiting.done():
                raise Unavailable("The server is stopping.")
            waiting.result()
        finally:
            self._calls.on_stop.discard(stop.set)
            waiting.cancel()
            stopping.cancel()
