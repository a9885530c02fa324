"""Opens a node in a worker thread, for `crdtsync.aio.open`."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Generator, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any

from crdtsync.config import make_config
from crdtsync.node.node import Node
from crdtsync.support.threads import to_thread


class PendingNode:
    """A node that is being opened. Await it, or use it in `async with`, which closes the node on exit."""

    def __init__(self, path: str | os.PathLike[str] | None, settings: dict[str, Any]) -> None:
        self._path, self._settings = path, settings
        self._node: Node | None = None
        self._waiting: Future[Node] = Future()  # set if the node begins to wait for `bootstrap_expect` nodes

    def _work(self) -> Node:
        settings = dict(self._settings)
        transport = settings.pop("transport", None)
        return Node(self._path, make_config(settings), transport, while_waiting=self._note_waiting)

    @contextmanager
    def _note_waiting(self, node: Node) -> Iterator[None]:
        self._waiting.set_result(node)
        yield

    async def _open(self) -> Node:
        self._waiting = Future()
        opening = to_thread(self._work)  # not a task, which loop shutdown would cancel
        try:
            self._node = await asyncio.shield(opening)
        except asyncio.CancelledError:
            opening.add_done_callback(_close_unwanted)  # the thread cannot be stopped, and would leak the node
            self._waiting.add_done_callback(_close_unwanted)  # that wait has no limit; closing the node ends it
            raise
        return self._node

    def __await__(self) -> Generator[Any, None, Node]:
        return self._open().__await__()

    async def __aenter__(self) -> Node:
        return await self._open()

    async def __aexit__(self, *_: object) -> None:
        if self._node is not None:
            await self._node.aio.close()


def _close_unwanted(opening: asyncio.Future[Node] | Future[Node]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        threading.Thread(target=opening.result().close, name="crdtsync-close").start()
