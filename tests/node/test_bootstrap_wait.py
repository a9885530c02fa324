"""The unlimited wait of `bootstrap_expect` ends when an asyncio caller gives up."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path

import pytest

import crdtsync
import crdtsync.aio
from crdtsync.errors import StoreInUse
from tests.system.integration.waiting import until


def test_cancelling_a_waiting_open_releases_the_directory(tmp_path: Path) -> None:
    async def give_up(seed: str) -> None:
        async with asyncio.timeout(0.3):
            await crdtsync.aio.open(tmp_path, listen="127.0.0.1:0", join=seed, bootstrap_expect=3)

    def released() -> bool:
        try:
            crdtsync.open(tmp_path).close()
        except StoreInUse:
            return False
        return True

    with socket.socket() as nobody, pytest.raises(TimeoutError):
        nobody.bind(("127.0.0.1", 0))
        asyncio.run(give_up(f"127.0.0.1:{nobody.getsockname()[1]}"))  # waits for the thread that opens the node
    until(released, 60.0)
