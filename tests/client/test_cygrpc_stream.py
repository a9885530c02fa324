"""CygrpcStream, which the calling thread drives itself, when Ctrl-C arrives in the middle of a step."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest

import crdtsync
from crdtsync.client.sync.cygrpc_stream import CygrpcStream
from crdtsync.client.sync.sticky_stream import IN_A_ROW
from tests.client.conftest import Served, until


class InterruptedCall:
    """Wraps a gRPC call. Its next `step` completes and then raises KeyboardInterrupt, as CPython would."""

    def __init__(self, call: Any, step: str) -> None:
        self._call, self._step = call, step

    def __getattr__(self, name: str) -> Callable[..., Any]:
        found: Callable[..., Any] = getattr(self._call, name)
        if name != self._step:
            return found
        self._step = ""

        def interrupted(*arguments: Any) -> None:
            found(*arguments)
            raise KeyboardInterrupt

        return interrupted


@pytest.mark.parametrize("step", ["operate", "next_event"])
def test_interrupted_step_leaves_no_thread_blocked(served: Served, step: str) -> None:
    with crdtsync.connect(served.address) as client:
        for _ in range(2 * IN_A_ROW):
            client.gcounter("k").increment()
        [lane] = client._conn._lanes.values()
        stream = lane._stream
        assert isinstance(stream, CygrpcStream)
        stream._call = InterruptedCall(stream._call, step)
        with pytest.raises(KeyboardInterrupt), client.batch(request_id="mine"):
            client.gcounter("k").increment()
        until(lambda: "crdtsync-lane" not in [thread.name for thread in threading.enumerate()], "the thread to exit")
        with client.batch(request_id="mine"):
            client.gcounter("k").increment()
        for _ in range(2 * IN_A_ROW):
            client.gcounter("k").increment()
        assert client.gcounter("k").value == 4 * IN_A_ROW + 1
