"""The thread pool, and the product in a process whose main thread has ended."""

from __future__ import annotations

import asyncio
import contextvars
import subprocess
import sys
import threading
import weakref
from pathlib import Path

import pytest

import crdtsync
from crdtsync.support.threads import ThreadPool, run_in_thread
from tests.system.integration.waiting import until


def test_calls_run_in_parallel_up_to_the_size() -> None:
    barrier = threading.Barrier(3, timeout=20)

    def meet(_: int) -> str:
        barrier.wait()
        return threading.current_thread().name

    with ThreadPool(3, "pool") as pool:
        assert set(pool.map(meet, range(30))) == {"pool_0", "pool_1", "pool_2"}


def test_an_error_reaches_the_caller_and_the_thread_survives() -> None:
    with ThreadPool(1, "pool") as pool:
        assert isinstance(pool.submit(sys.exit).exception(20), SystemExit)
        assert pool.submit(int, "ff", base=16).result(20) == 255


def test_shutdown_cancels_queued_calls_and_finishes_running_ones() -> None:
    pool, release = ThreadPool(1, "pool"), threading.Event()
    running, queued = pool.submit(release.wait, 20), pool.submit(int)
    until(running.running, 20)
    pool.shutdown(wait=False, cancel_futures=True)
    release.set()
    assert running.result(20) and queued.cancelled()
    with pytest.raises(RuntimeError, match="shut down"):
        pool.submit(int)


def test_an_idle_thread_keeps_no_result_alive() -> None:
    with ThreadPool(1, "pool") as pool:
        result = weakref.ref(pool.submit(threading.Event).result(20))
        until(lambda: result() is None, 20)


def test_run_in_thread_carries_the_context() -> None:
    variable: contextvars.ContextVar[int] = contextvars.ContextVar("variable")

    async def main() -> int:
        variable.set(7)
        return await run_in_thread(variable.get)

    assert asyncio.run(main()) == 7


def test_a_watcher_that_gets_no_thread_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    start = threading.Thread.start

    def start_others(thread: threading.Thread) -> None:
        if thread.name == "crdtsync-watch":
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_others)
    with (
        crdtsync.open(None) as node,
        crdtsync.serve(node, serve="127.0.0.1:0") as server,
        crdtsync.connect(server.address) as client,
        pytest.raises(RuntimeError, match="can't start new thread"),
    ):
        client.watch("w")


def run_after_main(before: str, after: str, directory: Path) -> None:
    """Run `before` on the main thread and `after` once that has ended.  Nothing may be logged or printed."""
    program = f"""
import asyncio, threading, time, crdtsync
{before}
def later():
    threading.main_thread().join()
    exec({after!r}, globals())
    print("done")
threading.Thread(target=later).start()
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=directory, capture_output=True, text=True, timeout=60)
    if (3, 12) <= sys.version_info < (3, 12, 3) and done.stderr.endswith("new thread at interpreter shutdown\n"):
        pytest.xfail("Python 3.12.0 to 3.12.2 start no thread after the main one has ended (python/cpython#113964)")
    assert (done.returncode, done.stdout, done.stderr) == (0, "done\n", "")


SERVE = 'node = crdtsync.open("a"); server = crdtsync.serve(node, admin="127.0.0.1:0")\n'
CALLS = """
with crdtsync.connect(server.address) as client, client.watch("w") as watcher:
    with client.batch(sync=True):
        client.gcounter("w").increment()
    assert watcher.next(20).key == "w"
    assert list(client.keys()) == [item.key for item in client.items()] == ["w"]
    assert client.digest() == node.digest()
import grpc
with grpc.insecure_channel(server.admin_address, [("grpc.enable_http_proxy", 0)]) as channel:
    assert channel.unary_unary("/crdtsync.v1.Admin/Status")(b"", timeout=20)
    assert list(channel.unary_stream("/crdtsync.v1.Admin/Backup")(b"", timeout=20))
"""


@pytest.mark.long
def test_a_server_outlives_the_main_thread(tmp_path: Path) -> None:
    run_after_main(SERVE, CALLS, tmp_path)


@pytest.mark.long
def test_a_server_starts_after_the_main_thread(tmp_path: Path) -> None:
    run_after_main("", SERVE + CALLS, tmp_path)


def test_to_thread_works_after_the_main_thread(tmp_path: Path) -> None:
    after = """
async def main():
    assert await to_thread(int, "ff", base=16) == 255
asyncio.run(main())
"""
    run_after_main("from crdtsync.support.threads import to_thread" + after, after, tmp_path)


@pytest.mark.long
def test_failed_dials_are_diagnosed_after_the_main_thread(tmp_path: Path) -> None:
    before = """
a = crdtsync.open(None, listen="127.0.0.1:0")
b = crdtsync.open(None, listen="127.0.0.1:0", join=a.address)
"""
    after = """
gone = b.address
b.close()
while gone not in a.status()["unreachable"]:
    time.sleep(0.01)

async def ask():
    try:
        async with await crdtsync.aio.connect(gone, timeout=0.3) as client:
            await client.digest()
    except crdtsync.errors.Unreachable as error:
        return error

assert asyncio.run(ask())
"""
    run_after_main(before, after, tmp_path)
