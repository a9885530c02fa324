"""Acknowledgements of pushes share frames, and calls from other threads reach the loop."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from functools import partial

import pytest

from crdtsync.replication.messages import Credit, Message
from crdtsync.transport import link as links
from crdtsync.transport.loop import shared_mailbox
from tests.transport.support import DEADLINE, Net, small


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net("grpc")
    yield made
    made.close()


def credit(number: int) -> Credit:
    return Credit(transfer=number, push=True, number=0, window=4)


@pytest.mark.parametrize(
    ("credit_parts", "delay", "messages"),
    [
        (4, 1000.0, [credit(1), credit(2), credit(3)]),
        (4, 1000.0, [credit(1), small(2)]),
        (2, 1000.0, [credit(1)]),
        (4, links.CREDIT_DELAY, [credit(1)]),
    ],
    ids=["little credit is left", "another message", "a small window", "the timer"],
)
def test_acknowledgements_leave_in_one_frame(
    net: Net, monkeypatch: pytest.MonkeyPatch, credit_parts: int, delay: float, messages: list[Message]
) -> None:
    monkeypatch.setattr(links, "CREDIT_DELAY", delay)
    a, _, link, b, theirs, back = net.pair(credit_parts=credit_parts)
    sent: list[bool] = []
    for rounds in (1, 2):
        for message in messages:
            count = len(sent)
            shared_mailbox().call_soon(lambda message=message: sent.append(a.send(link, message)))  # type: ignore[misc]
            net.until(lambda count=count: len(sent) > count)  # type: ignore[misc]
        net.until(lambda rounds=rounds: theirs.got.get(back) == rounds * messages)  # type: ignore[misc]
        # A writer that has not finished yet would take the next acknowledgement along at once.
        net.until(lambda rounds=rounds: a.counters["frames_sent"] >= rounds)  # type: ignore[misc]
    assert all(sent)
    assert b.counters["frames_received"] == 2


@pytest.mark.long
def test_the_mailbox_runs_every_call_in_order_despite_an_error_and_a_full_pipe(net: Net) -> None:
    mailbox, ran, count = shared_mailbox(), list[int](), 70_000
    filled = threading.Event()

    def block() -> None:
        assert filled.wait(DEADLINE)
        raise KeyError

    mailbox.call_soon(block)
    for number in range(count):
        mailbox.call_soon(partial(ran.append, number))
    filled.set()
    net.until(lambda: len(ran) == count)
    assert ran == list(range(count))
