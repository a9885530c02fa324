"""What callers are told whose question finds the engine busy, or ended: whether it was taken up, and never nothing."""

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
    """The engine's thread is at something else all the while, and nobody waits for it for long."""
    loop = node._network._loop
    began, go_on = threading.Event(), threading.Event()
    ask = loop.call
    held = threading.Thread(target=ask, args=(lambda now, wall: began.set() or go_on.wait(SECONDS),))
    held.start()
    try:
        assert began.wait(SECONDS)
        with monkeypatch.context() as patched:
            patched.setattr(loop, "call", lambda run, timeout=None: ask(run, 0.01))
            yield
    finally:
        go_on.set()
        held.join()
    node.status()  # answered after all that had been asked before


@pytest.fixture
def pair(open_node: Callable[..., Node]) -> tuple[Node, Node]:
    first = open_node("a", name="a", listen="127.0.0.1:0")
    return first, open_node("b", name="b", listen="127.0.0.1:0", join=[first.address])


def test_what_was_not_taken_up_is_never_done(pair: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch) -> None:
    _, second = pair
    with busy(second, monkeypatch):
        for ask in (second.leave, functools.partial(second.evict, "a", force=True)):
            with pytest.raises(WaitTimeout, match=r"has not started this call\. Nothing was changed"):
                ask()
    assert second.state == "member" and second.members()["a"]["state"] == "member"
    assert second.status()["counters"]["wait_timeout"] == 2


def test_a_wait_for_a_token_ends_in_time(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """It asks the engine whether what it waits for can still come, and would wait for that answer as well."""
    patiences: list[float] = []

    def call(run: Any, timeout: float) -> None:
        patiences.append(timeout)
        raise WaitTimeout("The replication thread is busy.")

    with monkeypatch.context() as patched:
        patched.setattr(node._network._loop, "call", call)
        with pytest.raises(WaitTimeout, match="99 events are still missing"):
            node.wait_for(make_token(node.name, {"default": {0: 99}}), timeout=0.01)
    assert patiences and max(patiences) <= 1.0


def test_a_first_backup_that_founds_no_cluster(node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with busy(node, monkeypatch), pytest.raises(WaitTimeout, match="Nothing was changed"):
        node.backup(tmp_path / "file")
    assert node.status()["cluster"] is None and not list(tmp_path.iterdir())


def test_what_has_begun_goes_on_and_says_so(node: Node) -> None:
    go_on = threading.Event()
    try:
        with pytest.raises(WaitTimeout, match="The call is still running"):
            node._network._loop.call(lambda now, wall: go_on.wait(SECONDS), 0.05)
    finally:
        go_on.set()


def test_what_an_interrupted_caller_asked_for_is_not_done(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    done: list[float] = []
    with busy(node, monkeypatch):
        monkeypatch.setattr("crdtsync.node.engine_thread.PendingCall.wait", interrupted)
        with pytest.raises(KeyboardInterrupt):
            node._network._loop.call(lambda now, wall: done.append(now))
        monkeypatch.undo()
    assert not done


def interrupted(*_: Any) -> None:
    raise KeyboardInterrupt


def test_the_command_line_says_the_same(pair: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch) -> None:
    _, second = pair
    with crdtsync.serve(second, serve="", admin="127.0.0.1:0") as server:
        with busy(second, monkeypatch):
            done = command("leave", "--node", server.admin_address)
        assert (done.code, second.state) == (3, "member")
        assert "has not started this call" in done.err and "bug" not in done.err


def test_a_join_that_nobody_can_call_off_says_so(pair: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch) -> None:
    first, _ = pair
    network = first._network
    with monkeypatch.context() as patched:
        patched.setattr(network, "_ask", lambda run: [])
        with busy(first, monkeypatch), pytest.raises(JoinError, match="so the node may still join"):
            first.join(["127.0.0.1:1"], timeout=0.05)


def test_who_asks_while_the_engine_ends_is_told(node: Node) -> None:
    loop = node._network._loop

    class Late:
        """An inbox whose next question comes after the last look into it."""

        def __init__(self) -> None:
            self._inbox = loop._inbox

        def __getattr__(self, name: str) -> Any:
            return getattr(self._inbox, name)

        def put(self, event: Any) -> None:
            loop._inbox = self._inbox
            loop.stop()
            self._inbox.put(event)

    loop._inbox = Late()
    with pytest.raises(Closed):
        loop.call(lambda now, wall: None, 5.0)


def ended(run: Callable[[], Any]) -> tuple[threading.Thread, list[CrdtsyncError]]:
    """A thread that makes a call, and the error that it ends with."""
    errors: list[CrdtsyncError] = []

    def work() -> None:
        try:
            run()
        except CrdtsyncError as error:
            errors.append(error)

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread, errors


def test_who_waits_for_a_leave_is_told_when_the_node_is_closed(pair: tuple[Node, Node]) -> None:
    first, second = pair
    first.close()
    second.pncounter("only here").increment()
    thread, errors = ended(second.leave)
    until(lambda: second.state == "leaving", SECONDS)
    second.close()
    thread.join(SECONDS)
    assert not thread.is_alive() and isinstance(errors[0], Closed)
    assert "Nothing was changed" not in str(errors[0])


def test_two_who_evict_the_same_member_are_both_told(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    network, asked = node._network, threading.Semaphore(0)
    monkeypatch.setattr(network, "_ask", lambda run: asked.release())
    threads = [ended(functools.partial(node.evict, "b")) for _ in range(2)]
    for _ in threads:
        assert asked.acquire(timeout=SECONDS)
    network._notify("eviction", {"node": "b", "refused": ""})
    for thread, errors in threads:
        thread.join(SECONDS)
        assert not thread.is_alive() and not errors


@pytest.mark.parametrize("where", ["_network._engine.drained", "local.refuse_writes"])
def test_a_close_that_is_interrupted_lets_go_of_port_and_directory(
    open_node: Callable[..., Node], monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    node = open_node("a", listen="127.0.0.1:0")
    address = node.address
    *path, name = where.split(".")
    monkeypatch.setattr(functools.reduce(getattr, path, node), name, interrupted)
    with pytest.raises(KeyboardInterrupt):
        node.close()
    open_node("a", listen=address).pncounter("c").increment()
