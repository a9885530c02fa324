"""Admin calls continue after their caller disconnects: they count as running, and a server stop waits for them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync.errors import MembershipMisuse
from crdtsync.storage.compaction import Compacted
from crdtsync.transport.pb import admin_pb2 as pb
from tests.service.caller import Caller
from tests.system.integration.waiting import until

SECONDS = 30.0
CHANGES = {
    "Join": ("join", pb.JoinClusterRequest(addresses=["127.0.0.1:1"]), "member"),
    "Leave": ("leave", pb.LeaveRequest(), None),
    "Evict": ("evict", pb.EvictRequest(node="b"), None),
    "ReplayRescue": ("rescue.replay", pb.ReplayRescueRequest(name="r"), {"applied": 1, "skipped": 0}),
    "DropRescue": ("rescue.drop", pb.DropRescueRequest(name="r"), None),
    "Compact": ("compact", pb.CompactRequest(), Compacted(2, 1, 0.1)),
}
every_change = pytest.mark.parametrize("name", CHANGES)


class DetachedCall:
    """An Admin call that is blocked inside the node, and that its caller has cancelled."""

    def __init__(self, node: crdtsync.Node, directory: Path, name: str) -> None:
        self.path, self.request, self._answer = CHANGES[name]
        self.begun, self.proceed, self.done = threading.Event(), threading.Event(), threading.Event()
        self.error: Exception | None = None
        target, method = (node.rescue, self.path[7:]) if "." in self.path else (node, self.path)
        setattr(target, method, self._hold)
        self.server = crdtsync.serve(node, serve="", admin=f"unix:{directory}/admin")
        with Caller(self.server.admin_address) as caller:
            call = caller.start(name, self.request, None)
            assert self.begun.wait(SECONDS)
            call.cancel()
        until(lambda: bool(self.server._calls._detached), SECONDS)

    def _hold(self, *_: Any, **__: Any) -> Any:
        self.begun.set()
        assert self.proceed.wait(SECONDS)
        self.done.set()
        if self.error is not None:
            raise self.error
        return self._answer


@pytest.fixture
def detach(node: crdtsync.Node, tmp_path: Path) -> Iterator[Callable[[str], DetachedCall]]:
    made: list[DetachedCall] = []

    def make(name: str) -> DetachedCall:
        made.append(DetachedCall(node, tmp_path, name))
        return made[0]

    yield make
    for each in made:
        each.proceed.set()
        each.server.stop()


@every_change
def test_detached_call_counts_as_running_until_it_ends(detach: Callable[[str], DetachedCall], name: str) -> None:
    detached = detach(name)
    assert detached.server.status()["methods"][f"Admin.{name}"]["running"] == detached.server.status()["running"] == 1
    detached.proceed.set()
    until(lambda: detached.server.status()["running"] == 0, SECONDS)
    assert detached.done.is_set()


@every_change
def test_stop_waits_for_a_detached_call(detach: Callable[[str], DetachedCall], name: str) -> None:
    detached = detach(name)
    stopping = threading.Thread(target=detached.server.stop, args=(SECONDS,))
    stopping.start()
    until(lambda: detached.server._calls.stopping, SECONDS)
    stopping.join(0.1)
    assert stopping.is_alive()
    detached.proceed.set()
    stopping.join(SECONDS)
    assert not stopping.is_alive() and detached.done.is_set()


def test_stop_waits_no_longer_than_the_grace_period(
    detach: Callable[[str], DetachedCall], caplog: pytest.LogCaptureFixture
) -> None:
    detached = detach("Leave")
    detached.server.stop(0.1)
    assert not detached.done.is_set() and "1 calls are still running after their callers disconnected" in caplog.text


def test_error_of_a_detached_call_is_counted(detach: Callable[[str], DetachedCall], node: crdtsync.Node) -> None:
    detached = detach("Leave")
    detached.error = MembershipMisuse("It is alone.")
    detached.proceed.set()
    until(lambda: detached.server.status()["running"] == 0, SECONDS)
    assert detached.server.status()["methods"]["Admin.Leave"]["errors"] == 1
    assert node.status()["counters"]["membership_misuse"] == 1
