"""Sticky streams: consecutive calls reuse one gRPC stream, with the same semantics as calls by themselves."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest

import crdtsync
from crdtsync.client.sync import sticky_stream
from crdtsync.client.sync.bidi_stream import BidiStream
from crdtsync.client.sync.sticky_stream import IN_A_ROW, REQUEST_BYTES
from crdtsync.devtools.demo.proxy import FROM_TARGET
from crdtsync.errors import CrdtsyncError, DeadlineExceeded, Denied, FieldTypeError, OutcomeUnknown
from crdtsync.service.data import Data
from tests.client.conftest import Served
from tests.platforms.marks import needs
from tests.system.integration.waiting import until


def calls(server: crdtsync.Server) -> dict[str, int]:
    """Return the number of calls to each method but Describe."""
    methods = server.status()["methods"].items()
    return {name.removeprefix("Data."): tally["calls"] for name, tally in methods if name != "Data.Describe"}


def open_stream(client: crdtsync.Client) -> None:
    for _ in range(IN_A_ROW + 1):
        client.get("nothing")


@pytest.mark.long
def test_consecutive_writes_share_a_stream_that_closes_when_idle(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("crdtsync.client.sync.driver.STREAM_IDLE", 0.2)
    with crdtsync.connect(served.address) as client:
        for number in range(1, 101):
            client.pncounter("k").increment()
            assert served.node.pncounter("k").value == number
        assert calls(served.server) == {"Apply": 100, "Calls": 1}
        until(lambda: served.server.status()["running"] == 0, what="the end of the stream")
        for _ in range(2 * IN_A_ROW):
            client.pncounter("k").increment()
        assert calls(served.server)["Calls"] == 2
        assert client.status()["counters"] == {"connects": 1}


def test_occasional_writes_open_no_stream(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.sync.driver.STREAM_IDLE", 0.001)
    with crdtsync.connect(served.address) as client:
        for _ in range(3 * IN_A_ROW):
            client.flag("f").enable()
            threading.Event().wait(0.005)
        assert calls(served.server) == {"Apply": 3 * IN_A_ROW}


def test_rejected_write_raises_the_usual_error_and_keeps_the_stream(served: Served) -> None:
    with crdtsync.connect(served.address) as client:
        for number in range(IN_A_ROW + 4):
            with pytest.raises(KeyError, match="x"):
                client.orset("s").remove("x")
            client.orset("s").add(number)
        client.map("m").gcounter("f").increment()
        with pytest.raises(FieldTypeError):
            client.map("m").flag("f").enable()
        assert calls(served.server)["Calls"] == 1
        assert served.server.status()["methods"]["Data.Apply"]["errors"] == IN_A_ROW + 5
        assert client.status()["counters"]["key_error"] == IN_A_ROW + 4


@pytest.mark.parametrize("size", [REQUEST_BYTES - 100, REQUEST_BYTES + 1])
def test_a_large_write_fits_the_least_limit_on_messages(stack: ExitStack, size: int) -> None:
    node = stack.enter_context(crdtsync.open(None))
    server = stack.enter_context(crdtsync.serve(node, message_bytes_max=65_536, page_bytes=4096))
    with crdtsync.connect(server.address) as client:
        open_stream(client)
        client.lwwregister("r").set(b"x" * size)
        assert client.get("r") == b"x" * size


def test_reads_listings_and_queries_share_the_stream(stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    node = stack.enter_context(crdtsync.open(None))
    server = stack.enter_context(crdtsync.serve(node, page_bytes=4096))
    keys = [f"user:{number:04}" for number in range(600)]
    node.update_many({key: {"n": 1} for key in keys})
    with crdtsync.connect(server.address) as client:
        open_stream(client)
        monkeypatch.setattr(client._conn, "_call", pytest.fail)
        assert (list(client.keys("user:0001")), calls(server)["Scan"]) == (["user:0001"], 1)
        assert list(client.keys("none")) == []
        assert list(client.keys()) == keys
        assert list(client.items(reverse=True)) == list(node.items(reverse=True))
        assert client.sql("select count(*) as n from user") == [{"n": 600}]
        assert client.get_many(keys[:2]) == [{"n": 1}] * 2


def test_a_node_without_the_stream_gets_calls_by_themselves(stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    handlers = Data.handlers
    monkeypatch.setattr(Data, "handlers", lambda data: {k: v for k, v in handlers(data).items() if k != "Calls"})
    node = stack.enter_context(crdtsync.open(None))
    with crdtsync.serve(node) as server, crdtsync.connect(server.address) as client:
        for _ in range(3 * IN_A_ROW):
            client.gcounter("k").increment()
        assert (node.get("k"), client.status()["counters"]) == (3 * IN_A_ROW, {"connects": 1})
        assert node.status()["counters"]["unknown_methods"] == 1


def test_each_call_on_the_stream_is_authenticated_and_checked(stack: ExitStack) -> None:
    node = stack.enter_context(crdtsync.open(None))
    server = stack.enter_context(crdtsync.serve(node))
    registry = server._gate.guard.registry
    registry.grant("ann", ["reader"])
    token, created = registry.create_token("ann", 3600)
    with crdtsync.connect(server.address, token=token) as ann, crdtsync.connect(server.address) as nobody:
        open_stream(nobody)
        registry.set_enabled(True)
        with pytest.raises(Denied):
            nobody.get("k")
        open_stream(ann)
        with pytest.raises(Denied):
            ann.gcounter("k").increment()
        assert ann.get("k") is None
        registry.revoke_token(created.id)
        with pytest.raises(Denied):
            ann.get("k")


def test_an_overdue_call_fails_and_its_response_reaches_no_other(served: Served) -> None:
    served.node.set_many(["one", "two"], [1, 2])
    with crdtsync.connect(served.address) as client:
        open_stream(client)
        served.proxy.blackhole(FROM_TARGET)
        with client.deadline(0.3), pytest.raises(DeadlineExceeded):
            client.get("one")
        served.proxy.cut()
        served.proxy.heal()
        assert [client.get("two") for _ in range(2 * IN_A_ROW)] == [2] * 2 * IN_A_ROW


def test_a_call_is_made_by_itself_while_the_stream_is_busy(served: Served) -> None:
    with crdtsync.connect(served.address) as client:
        open_stream(client)
        [sticky] = client._conn._lanes.values()
        with sticky._busy:
            assert client.gcounter("k").add(2) == 2


def test_an_old_stream_is_replaced(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    with crdtsync.connect(served.address) as client:
        open_stream(client)
        monkeypatch.setattr(sticky_stream, "AGE_MAX", 0.0)
        assert client.gcounter("k").add(2) == 2
        assert calls(served.server)["Calls"] == 2
        until(lambda: served.server.status()["running"] <= 1, what="the end of the old stream")


def test_a_stopping_server_ends_an_idle_stream(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.sync.driver.STREAM_IDLE", 3600.0)
    with crdtsync.connect(served.address) as client:
        open_stream(client)
        served.server._loop.call_soon_threadsafe(served.server._calls.stop)
        until(lambda: served.server.status()["running"] == 0, what="the end of the stream")
        served.server._calls.stopping = False  # a deadline could pass during an attempt, and hide its outcome
        assert client.gcounter("k").add(1) == 1


INTERRUPTS = """
import signal, sys, crdtsync
signal.signal(signal.SIGALRM, signal.default_int_handler)
with crdtsync.connect(sys.argv[1]) as client:
    for number in range(60):
        for _ in range(12):
            assert client.get("two") == 2
        try:
            signal.setitimer(signal.ITIMER_REAL, 0.001 + number * 0.00003)
            while True:
                assert client.get("one") == 1
        except KeyboardInterrupt:
            pass
print("done")
"""


@pytest.mark.long
@pytest.mark.skipif(not hasattr(signal, "setitimer"), reason="needs a timer's signal")
def test_the_client_survives_ctrl_c_at_any_point_of_a_call(served: Served) -> None:
    served.node.set_many(["one", "two"], [1, 2])
    arguments = [sys.executable, "-c", INTERRUPTS, served.server.address]
    done = subprocess.run(arguments, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr


def test_writes_fall_back_to_unary_calls_if_the_node_rejects_the_stream(stack: ExitStack) -> None:
    node = stack.enter_context(crdtsync.open(None))
    server = stack.enter_context(crdtsync.serve(node, calls_max=2, stop_grace=0.1))
    server._calls.running += 1  # a long call of another client
    with crdtsync.connect(server.address) as client:
        for number in range(1, 3 * IN_A_ROW):
            client.gcounter("k").increment()
            assert node.gcounter("k").value == number
        status = server.status()
        assert status["methods"]["Data.Calls"] == {"calls": 1, "errors": 1, "running": 0}
        assert "retries" not in client.status()["counters"]


@pytest.mark.long
def test_concurrent_threads_lose_no_writes(served: Served) -> None:
    with crdtsync.connect(served.address) as client:

        def write() -> None:
            for _ in range(50):
                client.pncounter("k").increment()

        threads = [threading.Thread(target=write) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert client.pncounter("k").value == served.node.pncounter("k").value == 200
        assert calls(served.server)["Calls"] >= 1


@pytest.mark.long
def test_graceful_stop_fails_over_without_unknown_outcomes(cluster: list[Served]) -> None:
    a, b = cluster
    with crdtsync.connect([a.address, b.address]) as client:
        for _ in range(2 * IN_A_ROW):
            client.gcounter("k").increment()
        a.server.stop(grace=5.0)
        for _ in range(2 * IN_A_ROW):
            client.gcounter("k").increment()
        assert (client.name, client.gcounter("k").value) == ("b", 4 * IN_A_ROW)


@pytest.mark.long
def test_lost_responses_and_disconnects_apply_each_write_once(served: Served) -> None:
    with crdtsync.connect(served.address, attempt_timeout=0.3, backoff_max=0.05) as client:
        for _ in range(2 * IN_A_ROW):
            client.gcounter("k").increment()
        served.proxy.blackhole(FROM_TARGET)
        with client.deadline(0.5), pytest.raises(OutcomeUnknown) as caught:
            client.gcounter("k").increment()
        served.proxy.heal()
        with client.batch(request_id=caught.value.request_id) as batch:
            client.gcounter("k").increment()
        assert (batch.repeated, client.gcounter("k").value) == (True, 2 * IN_A_ROW + 1)
        for _ in range(2 * IN_A_ROW):
            client.gcounter("k").increment()
        served.proxy.cut()
        served.proxy.heal()
        for _ in range(2 * IN_A_ROW):
            client.gcounter("k").increment()
        assert client.gcounter("k").value == served.node.gcounter("k").value == 6 * IN_A_ROW + 1


def test_interrupted_write_is_not_confused_with_the_next_one(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    with crdtsync.connect(served.address) as client:
        for _ in range(2 * IN_A_ROW):
            client.gcounter("k").increment()

        def interrupted(stream: BidiStream, timeout: float) -> bytes:
            raise KeyboardInterrupt

        with monkeypatch.context() as patch:
            patch.setattr(BidiStream, "next", interrupted)
            with pytest.raises(KeyboardInterrupt), client.batch(request_id="mine"):
                client.gcounter("k").increment()
        assert client.status()["unsettled"] == 1
        with pytest.raises(KeyError):
            client.orset("s").remove("x")
        for _ in range(2 * IN_A_ROW):
            client.gcounter("k").increment()
        with client.batch(request_id="mine"):  # works whether or not the first attempt was sent
            client.gcounter("k").increment()
        assert client.status()["unsettled"] == 0
        assert served.node.gcounter("k").value == 4 * IN_A_ROW + 1


def test_closing_the_client_ends_its_streams(served: Served) -> None:
    """They end immediately, and a write that is waiting for its response raises."""
    client = crdtsync.connect(served.address)
    for _ in range(2 * IN_A_ROW):
        client.gcounter("k").increment()
    served.proxy.blackhole(FROM_TARGET)
    failures: list[Exception] = []

    def write() -> None:
        try:
            client.gcounter("k").increment()
        except CrdtsyncError as error:
            failures.append(error)

    thread = threading.Thread(target=write)
    thread.start()
    until(lambda: served.node.gcounter("k").value == 2 * IN_A_ROW + 1, what="the write")
    client.close()
    thread.join()
    [failure] = failures
    assert isinstance(failure, OutcomeUnknown)
    until(
        lambda: not [t for t in threading.enumerate() if t.name == "crdtsync-stream"],
        what="the threads to exit",
    )


@pytest.mark.long
def test_program_exits_cleanly_without_closing_the_client(served: Served) -> None:
    program = (
        f"import crdtsync; c = crdtsync.connect({served.server.address!r}).gcounter('k')\n"
        f"for _ in range({3 * IN_A_ROW}): c.increment()"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=30)
    assert (done.returncode, done.stderr) == (0, "")
    assert served.node.gcounter("k").value == 3 * IN_A_ROW


FORK = """
import os, sys, crdtsync
counter = crdtsync.connect(sys.argv[1]).gcounter("k")
def write():
    for _ in range(20):
        counter.increment()
for _ in range(2):
    write()
    if not (child := os.fork()):
        write()
        sys.exit()
    print(os.waitpid(child, 0)[1], counter.value)
"""


@pytest.mark.long
@needs("fork")
@pytest.mark.parametrize("chosen", [{}, {"GRPC_ENABLE_FORK_SUPPORT": "1"}])
def test_parent_and_child_go_on_writing_after_a_fork_with_an_open_stream(
    served: Served, chosen: dict[str, str]
) -> None:
    """This needs gRPC's fork handlers, which are disabled in the test process."""
    variables = {name: value for name, value in os.environ.items() if name != "GRPC_ENABLE_FORK_SUPPORT"}
    arguments = [sys.executable, "-u", "-c", FORK, served.server.address]
    done = subprocess.run(arguments, env=variables | chosen, capture_output=True, text=True, timeout=60)
    assert done.stdout == "0 40\n0 80\n", done.stderr
