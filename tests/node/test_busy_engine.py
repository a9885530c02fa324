"""Calls that find the engine thread busy or stopped always end, and report whether they were started."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync import Node
from crdtsync.clocks.tokens import make_token
from crdtsync.errors import Closed, CrdtsyncError, JoinError, WaitTimeout
from tests.cli.running import call as command
from tests.system.integration.waiting import until

SECONDS = 30.0


@contextmanager
def busy(node: Node, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Keep the engine thread busy, and shorten the timeout of calls to it."""
    loop = node._network._loop
    began, release = threading.Event(), threading.Event()
    call = loop.call
    held = threading.Thread(target=call, args=(lambda now, wall: began.set() or release.wait(SECONDS),))
    held.start()
    try:
        assert began.wait(SECONDS)
        with monkeypatch.context() as patched:
            patched.setattr(loop, "call", lambda run, timeout=None: call(run, 0.01))
            yield
    finally:
        release.set()
        held.join()
    node.status()  # returns after all earlier calls have been processed


@pytest.fixture
def pair(open_node: Callable[..., Node]) -> tuple[Node, Node]:
    first = open_node("a", name="a", listen="127.0.0.1:0")
    return first, open_node("b", name="b", listen="127.0.0.1:0", join=[first.address])


def test_a_call_that_timed_out_in_the_queue_never_runs(
    pair: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    _, second = pair
    with busy(second, monkeypatch):
        for call in (second.leave, functools.partial(second.evict, "a", force=True)):
            with pytest.raises(WaitTimeout, match=r"has not started this call\. Nothing was changed"):
                call()
    assert second.state == "member" and second.members()["a"]["state"] == "member"
    assert second.status()["counters"]["wait_timeout"] == 2


def test_wait_for_times_out_although_the_engine_is_busy(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """`wait_for` checks with the engine whether the events can still arrive. That call needs a short timeout too."""
    timeouts: list[float] = []

    def call(run: Any, timeout: float) -> None:
        timeouts.append(timeout)
        raise WaitTimeout("The replication thread is busy.")

    with monkeypatch.context() as patched:
        patched.setattr(node._network._loop, "call", call)
        with pytest.raises(WaitTimeout, match="99 events are still missing"):
            node.wait_for(make_token(node.name, {"default": {0: 99}}), timeout=0.01)
    assert timeouts and max(timeouts) <= 1.0


def test_a_first_backup_that_times_out_creates_no_cluster_or_file(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with busy(node, monkeypatch), pytest.raises(WaitTimeout, match="Nothing was changed"):
        node.backup(tmp_path / "file")
    assert node.status()["cluster"] is None and not list(tmp_path.iterdir())


def test_a_timeout_reports_that_a_started_call_is_still_running(node: Node) -> None:
    release = threading.Event()
    try:
        with pytest.raises(WaitTimeout, match="The call is still running"):
            node._network._loop.call(lambda now, wall: release.wait(SECONDS), 0.05)
    finally:
        release.set()


def test_a_queued_call_of_an_interrupted_caller_never_runs(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    done: list[float] = []
    with busy(node, monkeypatch):
        monkeypatch.setattr("crdtsync.node.engine_thread.PendingCall.wait", interrupted)
        with pytest.raises(KeyboardInterrupt):
            node._network._loop.call(lambda now, wall: done.append(now))
        monkeypatch.undo()
    assert not done


def interrupted(*_: Any) -> None:
    raise KeyboardInterrupt


def test_the_cli_reports_a_busy_engine(pair: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch) -> None:
    _, second = pair
    with crdtsync.serve(second, serve="", admin="127.0.0.1:0") as server:
        with busy(second, monkeypatch):
            done = command("leave", "--node", server.admin_address)
        assert (done.code, second.state) == (3, "member")
        assert "has not started this call" in done.err and "bug" not in done.err


def test_a_join_that_cannot_be_cancelled_reports_that_it_may_complete(
    pair: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    first, _ = pair
    network = first._network
    with monkeypatch.context() as patched:
        patched.setattr(network, "_ask", lambda run: [])
        with busy(first, monkeypatch), pytest.raises(JoinError, match="so the node may still join"):
            first.join(["127.0.0.1:1"], timeout=0.05)


def test_a_call_while_the_engine_stops_raises_closed(node: Node) -> None:
    loop = node._network._loop

    class LateInbox:
        """An inbox that receives its next call after the engine has drained it for the last time."""

        def __init__(self) -> None:
            self._inbox = loop._inbox

        def __getattr__(self, name: str) -> Any:
            return getattr(self._inbox, name)

        def put(self, event: Any) -> None:
            loop._inbox = self._inbox
            loop.stop()
            self._inbox.put(event)

    loop._inbox = LateInbox()
    with pytest.raises(Closed):
        loop.call(lambda now, wall: None, 5.0)


def start_call(run: Callable[[], Any]) -> tuple[threading.Thread, list[CrdtsyncError]]:
    """Start a call on a thread. Return the thread and a list that receives the call's error."""
    errors: list[CrdtsyncError] = []

    def work() -> None:
        try:
            run()
        except CrdtsyncError as error:
            errors.append(error)

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread, errors


def test_a_pending_leave_raises_closed_when_the_node_closes(pair: tuple[Node, Node]) -> None:
    first, second = pair
    first.close()
    second.pncounter("only here").increment()
    thread, errors = start_call(second.leave)
    until(lambda: second.state == "leaving", SECONDS)
    second.close()
    thread.join(SECONDS)
    assert not thread.is_alive() and isinstance(errors[0], Closed)
    assert "Nothing was changed" not in str(errors[0])


def test_concurrent_evictions_of_one_member_both_return(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    network, submitted = node._network, threading.Semaphore(0)
    monkeypatch.setattr(network, "_ask", lambda run: submitted.release())
    threads = [start_call(functools.partial(node.evict, "b")) for _ in range(2)]
    for _ in threads:
        assert submitted.acquire(timeout=SECONDS)
    network._notify("eviction", {"node": "b", "refused": ""})
    for thread, errors in threads:
        thread.join(SECONDS)
        assert not thread.is_alive() and not errors


@pytest.mark.parametrize("where", ["_network._engine.drained", "local.refuse_writes"])
def test_an_interrupted_close_releases_the_port_and_directory(
    open_node: Callable[..., Node], monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    node = open_node("a", listen="127.0.0.1:0")
    address = node.address
    *path, name = where.split(".")
    monkeypatch.setattr(functools.reduce(getattr, path, node), name, interrupted)
    with pytest.raises(KeyboardInterrupt):
        node.close()
    open_node("a", listen=address).pncounter("c").increment()
