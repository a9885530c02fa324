"""^C in calls of a node: no write is lost that returns afterwards, and nobody is locked out."""

from __future__ import annotations

import subprocess
import sys
import threading
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import crdtsync
from crdtsync import Change, Node, handles
from crdtsync.errors import Closed, SignalMisuse
from crdtsync.storage.memtable import Memtable
from crdtsync.storage.wal.journal import SyncPoint
from tests.node.test_cluster import until
from tests.storage.interrupting import interrupted

PACKAGE = str(Path(crdtsync.__file__).parent)
PATIENCE = 60.0  # s
ROUNDS = 1500


def test_an_interrupt_leaves_no_batch_open(node: Node) -> None:
    """Later writes of this thread would go into it, return, and be lost."""

    def batch() -> None:
        with node.batch():
            node.flag("x").enable()

    for point in count(1):
        met = interrupted(point, batch, within=str(Path(handles.__file__).parent))
        counter = node.pncounter(f"after {point}")
        counter.increment()
        assert counter.value == 1, point
        if not met:
            assert point > 10
            return


@pytest.mark.parametrize("few", [1, 1000])
def test_a_change_that_was_interrupted_while_it_was_read_is_told_later(
    node: Node, few: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By the same watcher, and to who goes on from its token; what has more than a few rows is read in slices."""
    monkeypatch.setattr("crdtsync.node.changes.SLICE", few)
    watcher, elements, got = node.watch(), node.orset("s"), list[Change | None]()
    for point in count(1):
        elements.update(range(3))
        got.clear()
        met = interrupted(point, lambda: got.append(watcher.next(0)), returns=False, within=PACKAGE)
        if not met:
            assert point > 10 and got
            return
        with node.watch(after=watcher.token) as later:
            for change in (later.next(0), watcher.next(0)):
                assert change is not None and change.value == {0, 1, 2}, point
        while watcher.next(0) is not None:  # it may come twice
            pass


STORM = f"""
import contextlib, os, random, signal, sys, threading
import crdtsync

class Struck(BaseException):
    pass

due = False

def strike(number, frame):
    global due
    if due:
        due = False
        raise Struck

def batch():
    with node.batch():
        node.pncounter("a").increment()
        node.pncounter("b").increment()

def be_struck():  # a function: Python 3.13 does not count the last step of a loop to the with statement around it
    while due:
        rng.choice(calls)()

signal.signal(signal.SIGALRM, strike)
rng, node = random.Random(1), crdtsync.open(sys.argv[1])
watcher = node.watch()
calls = [
    batch, batch, node.pncounter("c").increment, node.status, lambda: list(node.items()), lambda: watcher.next(0.001),
    lambda: node.wait_for(node.token(), 1.0), lambda: node.read_many(["a"]),
]
for _ in range({ROUNDS}):
    # CPython's own, harmless: ^C in Condition.wait may come out as "cannot release un-acquired lock".
    with contextlib.suppress(Struck, RuntimeError):
        due = True
        signal.setitimer(signal.ITIMER_REAL, rng.random() * 0.002 + 1e-5)
        be_struck()
    due = False
other = threading.Thread(target=lambda: (batch(), node.sync(), node.status()), daemon=True)
other.start()
other.join({PATIENCE})
if other.is_alive():
    print("locked out", flush=True)
    os._exit(1)
assert node.pncounter("a").value == node.pncounter("b").value
watcher.close()
node.close()
print("answered")
"""


@pytest.mark.skipif(sys.version_info[:2] == (3, 14), reason="its `with` may keep a lock: python/cpython#148874")
def test_a_storm_of_interrupts_locks_nobody_out(tmp_path: Path) -> None:
    """In a process of its own, which would hang as well."""
    arguments = [sys.executable, "-W", "ignore", "-c", STORM, str(tmp_path / "a")]
    done = subprocess.run(arguments, capture_output=True, text=True, timeout=2 * PATIENCE, check=False)
    assert (done.stdout, done.returncode) == ("answered\n", 0), done.stderr


FIRST_BULK_CALL = """
import signal, sys, threading
import crdtsync

def strike(event, arguments):
    if event == "import" and arguments[0] == "numpy.exceptions" and not struck:  # asked for by numpy's compiled part
        struck.append(True)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

struck = []
signal.signal(signal.SIGINT, signal.default_int_handler)
with crdtsync.open(sys.argv[1]) as node:
    sys.addaudithook(strike)
    try:
        node.increment_many(["a"], [1])
    except KeyboardInterrupt:
        print("interrupted")
    node.increment_many(["a"], [2])
    print(node.read_many(["a"]))
"""


def test_an_interrupt_in_the_first_bulk_call_leaves_numpy_whole(tmp_path: Path) -> None:
    """That call loads it, and numpy refuses a second try: "cannot load module more than once per process"."""
    command = [sys.executable, "-c", FIRST_BULK_CALL, tmp_path / "a"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
    assert (done.stdout, done.stderr, done.returncode) == ("interrupted\n[2]\n", "", 0)


def test_no_finalizer_runs_on_the_thread_that_loads_numpy() -> None:
    """It would wait there for a lock of the caller, who waits for that thread."""
    program = """
import gc, threading, crdtsync
class Cycle:
    def __init__(self):
        self.me = self
    def __del__(self):
        with lock:
            print("finalized")
with crdtsync.open(None) as node, (lock := threading.RLock()):
    gc.collect()
    Cycle()
    node.increment_many(["a"])
    assert gc.isenabled()
    gc.collect()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=PATIENCE)
    assert (done.stdout, done.stderr, done.returncode) == ("finalized\n", "", 0)


def test_the_handler_of_a_signal_may_close_the_node(open_node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """In the middle of a write, and while it is being closed."""
    node = open_node("a")
    node.pncounter("c").increment()
    with node._store.lock:
        node.close()
    until(lambda: node.closed, "closed after the write")
    until(lambda: not any(thread.name == "crdtsync-close" for thread in threading.enumerate()), "the end of that")
    again = open_node("a")
    assert again.pncounter("c").value == 1
    stop = again._network.stop
    monkeypatch.setattr(again._network, "stop", lambda: (again.close(), stop()))
    again.close()
    assert again.closed


@pytest.mark.parametrize("thread", ["engine", "flusher", "checkpointer"])
def test_a_finalizer_may_close_the_node_on_a_thread_of_the_node(
    open_node: Any, thread: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Which waited for itself: the directory stayed in use for as long as the process ran."""
    node = open_node("a")
    if thread == "engine":
        node._network._loop.call(lambda now, wall: node.close())
    else:
        owner, method = (node._store.wal, "prepare") if thread == "flusher" else (node._store, "checkpoint")
        monkeypatch.setattr(owner, method, node.close)
        node.pncounter("c").increment()
    until(lambda: node.closed, "closed")
    until(lambda: not any(thread.name == "crdtsync-close" for thread in threading.enumerate()), "the end of that")
    assert open_node("a").pncounter("c").value == (thread != "engine")


@pytest.mark.parametrize("call", ["sync", "backup"])
def test_the_handler_of_a_signal_may_close_the_node_in_what_closing_waits_for(
    open_node: Any, tmp_path: Path, call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a sync, or a backup, which it waited for in the middle of it: for ever."""
    node, sync = open_node("a", flush_interval=10.0), SyncPoint.sync
    node.pncounter("c").increment()
    if call == "sync":
        monkeypatch.setattr(SyncPoint, "sync", lambda cut: (node.close(), sync(cut)))
        node._store.flush()  # as `sync` does while another one is under way
    else:
        with suppress(Closed):
            node.backup(tmp_path / "all.backup", progress=lambda done, total: node.close())
    until(lambda: node.closed, "closed after the call")
    until(lambda: not any(thread.name == "crdtsync-close" for thread in threading.enumerate()), "the end of that")
    assert open_node("a").pncounter("c").value == 1


def test_an_object_that_lives_as_long_as_the_program_may_close_the_node(tmp_path: Path) -> None:
    """Python finalizes it when it has stopped all other threads, some of them in what closing waits for."""
    program = """
import sys, crdtsync
class App:
    def __init__(self):
        self.node = crdtsync.open(sys.argv[1], listen="127.0.0.1:0")
    def __del__(self):
        self.node.close()
        print("closed")
app = App()
app.node.pncounter("c").increment()
"""
    command = [sys.executable, "-c", program, tmp_path / "a"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
    assert (done.stdout, done.stderr, done.returncode) == ("closed\n", "", 0)
    with crdtsync.open(tmp_path / "a") as node:
        assert node.pncounter("c").value == 1


def test_a_finalizer_in_a_checkpoint_waits_for_nobody(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """It wrote there, while who asked for the digest had the store and waited for the checkpoint."""
    refused, take_folded = list[bool](), Memtable.take_folded

    def finalize(layer: Memtable, folded: int) -> None:
        with pytest.raises(SignalMisuse):
            node.pncounter("late").increment()
        refused.append(True)
        take_folded(layer, folded)

    node.pncounter("c").increment()
    monkeypatch.setattr(Memtable, "take_folded", finalize)
    node._store.checkpoint()
    assert refused


def test_the_handler_of_a_signal_does_not_wait_for_the_engine_in_the_middle_of_a_call(node: Node) -> None:
    """Which waited for the lock of that call, and all writers as well: for ten seconds."""
    for ask in (node.status, node.leave, lambda: node.evict("b")):
        with node._store.lock, pytest.raises(SignalMisuse):
            ask()
    assert node.status()["state"] == node.state == "member"


def test_nothing_serves_a_node_that_is_being_closed(open_node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody would stop it."""
    node, refused = open_node(), []
    stop = node._network.stop

    def serve() -> None:
        with pytest.raises(Closed) as error:
            crdtsync.serve(node)
        refused.append(error)
        stop()

    monkeypatch.setattr(node._network, "stop", serve)
    node.close()
    assert refused
