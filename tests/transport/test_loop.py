"""Calls from other threads reach the shared loop."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from functools import partial

import pytest

from crdtsync.transport.loop import shared_mailbox
from tests.transport.support import DEADLINE, Net


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net("grpc")
    yield made
    made.close()


def test_a_loop_that_always_has_a_call_ready_still_polls() -> None:
    mailbox, delivered = shared_mailbox(), threading.Event()
    busy = threading.Event()

    def again() -> None:
        busy.set()
        if not delivered.is_set():
            mailbox.call_soon(again)

    mailbox.call_soon(again)
    try:
        assert busy.wait(DEADLINE)
        mailbox.call_soon(delivered.set)  # through the pipe, which only a poll notices
        assert delivered.wait(DEADLINE)
    finally:
        delivered.set()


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
