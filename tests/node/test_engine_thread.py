"""The engine thread and its inbox, with a stub transport and engine."""

from __future__ import annotations

import threading
import time
from collections import Counter
from typing import Any
from unittest.mock import Mock

from crdtsync.node.engine_thread import LINK_HIGH, EngineLoop
from crdtsync.replication.messages import Bye

LINK, DEADLINE = 1, 10.0  # s


class SlowToPause:
    """A transport whose `pause` takes effect only after the engine has drained its inbox."""

    def __init__(self) -> None:
        self.during_pause: Any = None
        self.resumed = threading.Event()
        self.paused = False

    def pause(self, link: int) -> None:
        self.during_pause()
        assert self.resumed.wait(DEADLINE)
        self.paused = True

    def resume(self, link: int) -> None:
        self.paused = False
        self.resumed.set()


def test_a_link_is_not_left_paused_when_the_engine_catches_up_first() -> None:
    transport: Any = SlowToPause()
    loop = EngineLoop(transport, Counter())
    engine = Mock(next_wakeup=lambda: time.monotonic() + DEADLINE, take_effects=list)
    transport.during_pause = lambda: loop.start(engine, Mock())
    for _ in range(LINK_HIGH + 1):
        loop.message(LINK, Bye(reason=""))
    loop.stop()
    assert not transport.paused
    assert loop.queues()["links_paused"] == 0
