"""Write streams under transient failures: batches are retried in order, and none is dropped."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Any

import pytest

import crdtsync
from crdtsync.client.aio.write_stream import AsyncWriteStream
from crdtsync.client.sync.bidi_stream import BidiStream
from crdtsync.client.sync.write_stream import WriteStream
from crdtsync.devtools.demo.proxy import FROM_TARGET
from crdtsync.errors import Closed, CrdtsyncError, OutcomeUnknown, Overloaded, ServerBusy, StartingOver
from tests.client.conftest import Served
from tests.system.integration.waiting import until

BATCHES = 200
QUICK_RETRIES = {"backoff_min": 0.001, "backoff_max": 0.002}


class WriteRejector:
    """Intercepts a node's writes. `refusal()` returns the error to reject the next one with, or None to allow it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, node: crdtsync.Node) -> None:
        self.refusal: Callable[[], CrdtsyncError | None] = lambda: None
        self.after = False  # apply the write before raising the error
        self.values: list[Any] = []  # the values written, in order
        self.refused = 0
        self._apply = node.local.apply_batch
        monkeypatch.setattr(node.local, "apply_batch", self._decide)

    def _decide(self, bucket: str, operations: Any, *rest: Any, **more: Any) -> Any:
        error = self.refusal()
        answer = None if error is not None and not self.after else self._apply(bucket, operations, *rest, **more)
        if answer is not None and not answer.repeated:
            self.values += [argument for _, _, argument in operations]
        if error is not None:
            self.refused += 1
            raise error
        return answer


@pytest.fixture
def batches_of_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("crdtsync.client.core.batching.BATCH_OPERATIONS", 1)
    monkeypatch.setattr("crdtsync.client.core.batching.WINDOW", 8)


def sometimes(share: float) -> Callable[[], CrdtsyncError | None]:
    rng = random.Random(7)
    return lambda: rng.choice([Overloaded, StartingOver, ServerBusy])("Not now.") if rng.random() < share else None


def write_all(address: str) -> dict[str, int]:
    with crdtsync.connect(address, **QUICK_RETRIES) as client:
        with client.stream() as stream:
            for number in range(BATCHES):
                stream.lwwregister("r").set(number)
        assert (stream.answered, stream.refused_batches) == (BATCHES, [])
        return dict(client.status()["counters"])


def write_all_async(address: str) -> dict[str, int]:
    async def main() -> dict[str, int]:
        async with crdtsync.aio.connect(address, **QUICK_RETRIES) as client:
            async with client.stream() as stream:
                for number in range(BATCHES):
                    await stream.lwwregister("r").set(number)
            assert (stream.answered, stream.refused_batches) == (BATCHES, [])
            return dict(client.status()["counters"])

    return asyncio.run(main())


@pytest.mark.long
@pytest.mark.parametrize("write", [write_all, write_all_async])
@pytest.mark.usefixtures("batches_of_one")
def test_transiently_rejected_batches_are_retried_in_order(
    served: Served, monkeypatch: pytest.MonkeyPatch, write: Callable[[str], dict[str, int]]
) -> None:
    rejector = WriteRejector(monkeypatch, served.node)
    rejector.refusal = sometimes(0.2)
    counters = write(served.address)
    assert len(rejector.values) == BATCHES
    assert served.node.lwwregister("r").value == BATCHES - 1
    assert rejector.values == sorted(rejector.values), "batches are applied in order"
    assert rejector.refused > 5
    assert counters["stream_reconnects"] > 0


@pytest.mark.usefixtures("batches_of_one")
def test_persistent_rejection_is_raised_and_the_batches_are_kept(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    rejector = WriteRejector(monkeypatch, served.node)
    with crdtsync.connect(served.address, attempts=20, **QUICK_RETRIES) as client:
        stream = client.stream()
        rejector.refusal = lambda: Overloaded("Not now.")
        for number in range(5):
            stream.lwwregister("r").set(number)
        with pytest.raises(Overloaded):
            stream.flush()
        assert (len(stream.unanswered), stream.answered, rejector.values) == (5, 0, [])
        assert client.status()["counters"]["overloaded"] >= 1
        assert client.status()["unsettled"] == 0
        rejector.refusal = lambda: None
        stream.close()
        assert (stream.unanswered, stream.answered, stream.refused_batches) == ([], 5, [])
        assert served.node.lwwregister("r").value == 4


@pytest.mark.long
@pytest.mark.usefixtures("batches_of_one")
def test_batches_that_were_not_applied_fail_over(cluster: list[Served], monkeypatch: pytest.MonkeyPatch) -> None:
    a, b = cluster
    rejector = WriteRejector(monkeypatch, a.node)
    with crdtsync.connect([a.address, b.address], **QUICK_RETRIES) as client:
        with client.stream() as stream:
            for number in range(40):
                stream.gcounter("k").increment()
                if number == 20:
                    stream.flush()
                    rejector.refusal = lambda: StartingOver("Not now.")
        assert (stream.answered, stream.refused_batches, client.name) == (40, [], "b")
        assert client.gcounter("k").value == 40
        until(lambda: a.node.digest() == b.node.digest(), what="both nodes to agree")
        assert len(rejector.values) == 21


@pytest.mark.usefixtures("batches_of_one")
def test_batch_that_may_have_been_applied_does_not_fail_over(
    cluster: list[Served], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that closes while a batch waits for its sync returns Closed, although it has applied the batch."""
    a, b = cluster
    rejector = WriteRejector(monkeypatch, a.node)
    with crdtsync.connect([a.address, b.address], **QUICK_RETRIES) as client:
        stream = client.stream()
        left = [Closed("While it waited.")]
        rejector.refusal, rejector.after = lambda: left.pop() if left else None, True
        for _ in range(10):
            stream.gcounter("k").increment()
        stream.close()
        assert (stream.answered, stream.refused_batches, rejector.refused, client.name) == (10, [], 1, "a")
        until(lambda: a.node.digest() == b.node.digest(), what="both nodes to agree")
        assert (a.node.gcounter("k").value, len(rejector.values)) == (10, 10)


class Interrupted(BaseException):
    """Stands in for Ctrl-C or task cancellation."""


def lose_connection(served: Served) -> None:
    """Cut the connection after the node has applied the batch, before the response arrives."""
    until(lambda: served.node.gcounter("k").value == 2, what="the batch")
    served.proxy.cut()


@pytest.mark.usefixtures("batches_of_one")
def test_interrupt_during_a_disconnect_leaves_the_batches_unsettled(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the next flush could send them to another node."""
    end = WriteStream._end

    def interrupted(stream: WriteStream) -> None:
        end(stream)
        raise Interrupted

    with crdtsync.connect(served.address, **QUICK_RETRIES) as client:
        stream = client.stream()
        stream.gcounter("k").increment()
        stream.flush()
        served.proxy.blackhole(FROM_TARGET)
        stream.gcounter("k").increment()
        lose_connection(served)
        with monkeypatch.context() as patch, pytest.raises(Interrupted):
            patch.setattr(WriteStream, "_end", interrupted)
            stream.flush()
        assert client.status()["unsettled"] == 1
        served.proxy.heal()
        stream.close()
        assert served.node.gcounter("k").value == 2


@pytest.mark.usefixtures("batches_of_one")
def test_interrupt_during_a_disconnect_leaves_the_batches_unsettled_on_asyncio(
    served: Served, monkeypatch: pytest.MonkeyPatch
) -> None:
    end = AsyncWriteStream._end

    async def interrupted(stream: AsyncWriteStream) -> None:
        await end(stream)
        raise Interrupted

    async def main() -> None:
        async with crdtsync.aio.connect(served.address, **QUICK_RETRIES) as client:
            stream = client.stream()
            await stream.gcounter("k").increment()
            await stream.flush()
            served.proxy.blackhole(FROM_TARGET)
            await stream.gcounter("k").increment()
            await asyncio.to_thread(lose_connection, served)
            with monkeypatch.context() as patch, pytest.raises(Interrupted):
                patch.setattr(AsyncWriteStream, "_end", interrupted)
                await stream.flush()
            assert client.status()["unsettled"] == 1
            served.proxy.heal()
            await stream.close()
            assert served.node.gcounter("k").value == 2

    asyncio.run(main())


@pytest.mark.usefixtures("batches_of_one")
def test_stream_past_its_deadline_raises_outcome_unknown(served: Served) -> None:
    """The batch may have been applied, so the error must not claim that nothing changed."""
    with crdtsync.connect(served.address, **QUICK_RETRIES) as client:
        stream = client.stream()
        stream.gcounter("k").increment()
        stream.flush()
        served.proxy.blackhole(FROM_TARGET)
        with client.deadline(0.3), pytest.raises(OutcomeUnknown):
            stream.gcounter("k").increment()
            stream.flush()
        served.proxy.heal()
        stream.close()
        assert served.node.gcounter("k").value == 2


def test_batch_interrupted_before_sending_is_sent_later(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the responses to later batches would be matched to it."""

    def interrupted(stream: BidiStream, request: bytes) -> None:
        raise Interrupted

    with crdtsync.connect(served.address) as client:
        stream = client.stream()
        counter = stream.gcounter("k")
        counter.increment()
        stream.flush()
        counter.increment()
        with monkeypatch.context() as patch, pytest.raises(Interrupted):
            patch.setattr(BidiStream, "send", interrupted)
            stream.cut()
        for _ in range(3):
            counter.increment()
            stream.cut()
        stream.flush()
        assert (served.node.gcounter("k").value, stream.answered) == (5, 5)
