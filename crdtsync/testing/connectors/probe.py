"""Sits between a running hub and a connector class: checks and records each call, and injects failures."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial, partialmethod
from itertools import chain
from typing import Any

import pytest

from crdtsync.hub import (
    Backlog,
    Connector,
    ConnectorBug,
    Event,
    Flow,
    Gap,
    Page,
    Range,
    Receipt,
    Request,
    Result,
    TransactionRefused,
    Unavailable,
    WholeRow,
    Write,
)
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.connector_faults import (
    check_epoch,
    check_events,
    check_page,
    check_range,
    check_receipt,
    check_results,
    describe,
)
from crdtsync.hub.kit.row_locks import RowLocks
from crdtsync.hub.kit.single_requests import SingleRequest

MAY_DECLINE = ("data_epoch", "identity", "look_up", "read_range", "scan")  # for a flow, by raising NotImplementedError
BYSTANDERS = ("hub verify/", "hub identity/")  # threads whose calls must not pass for those that a case waits for


class Interrupted(Unavailable):
    """A failure that the test injects.  The hub closes the connector and makes a new one, as it does after a crash."""


class Probe:
    """The hub's threads append to the lists, and the test reads them and sets the hooks."""

    def __init__(self) -> None:
        self.bugs: list[str] = []  # malformed return values, and exceptions other than Unavailable
        self.outages: list[str] = []  # the message of each Unavailable that the connector raised
        self.writes: list[Write] = []  # that the connector has answered, other than with "retry"
        self.write_calls = 0  # of `write` and `look_up` that have ended, also with an exception
        self.pages = Counter[str]()  # that the hub has taken, by method
        self.passes = Counter[str]()  # of `poll` and `scan` that came to their end
        self.own_events = 0  # events with `Event.own` in the pages
        self.gaps: list[Gap] = []  # in the pages
        self.backlog: Backlog | None = None  # the last one in a page
        self.epochs: list[str] = []  # each answer of `data_epoch`
        self.reading = True  # otherwise `stream`, `poll` and `scan` are interrupted
        self.loses_page: Callable[[str, Page], bool] = lambda method, page: False  # before the hub stores it
        self.stops_after: Callable[[str, Page], bool] = lambda method, page: False  # after the hub has stored it
        self.loses_answer: Callable[[Sequence[Write]], bool] = lambda writes: False  # after the system has applied them
        self.answers_pass = threading.Event()  # while it is clear, `write` applies its batch but does not return
        self.answers_pass.set()
        self.pages_pass = threading.Event()  # while it is clear, the hub gets no page, and nothing fails
        self.pages_pass.set()
        self.write_is_held = False
        self._writes_allowed: int | None = None
        self._in_transaction: set[int] = set()  # threads
        self._gate = threading.Condition()

    def install(self, kind: type[Connector], patch: pytest.MonkeyPatch) -> None:
        """Wrap the methods that the class has, so that `Connector.can` answers as before."""
        wrappers: dict[str, Callable[..., Any]] = {
            "data_epoch": self._epoch,
            "fetch": self._fetch,
            "identity": self._watched,
            "leave_mark": self._watched,
            "lock_rows": self._lock_rows,
            "look_up": self._look_up,
            "put_back": self._watched,
            "read_range": self._read_range,
            "receive": self._receive,
            "transaction": self._transaction,
            "write": self._write,
            "write_at_once": self._write_at_once,
        }
        for name in ("stream", "poll", "scan", *wrappers):
            original = getattr(kind, name)
            if original is not getattr(Connector, name):
                wrapper = wrappers.get(name, self._pages)
                patch.setattr(kind, name, partialmethod(_call, wrapper, name, original))

    def allow_writes(self, batches: int | None) -> None:
        """Let this many more calls of `write` reach the connector, and hold the next.  None lifts the limit."""
        with self._gate:
            self._writes_allowed, self.write_is_held = batches, False
            self._gate.notify_all()

    @contextmanager
    def _watching(self, method: str) -> Iterator[None]:
        try:
            yield
        except (Interrupted, TransactionRefused):
            raise
        except Unavailable as error:
            if not threading.current_thread().name.startswith(BYSTANDERS):
                self.outages.append(str(error))
            raise
        except ConnectorBug as error:
            self.bugs.append(str(error))
            raise
        except Exception as error:
            if isinstance(error, NotImplementedError) and method in MAY_DECLINE:
                raise
            self.bugs.append(f"`{method}` failed with something other than Unavailable. {describe(error)}")
            raise
        finally:
            self.write_calls += method in ("write", "write_at_once", "look_up")

    def _pages(self, method: str, call: Callable[..., Iterator[Page]], *arguments: Any) -> Iterator[Page]:
        with self._watching(method):
            if not self.reading:
                raise Interrupted("The test keeps the hub from reading.")
            pages = call(*arguments)
            try:
                for page in pages:
                    check_page(page, method)
                    self.pages_pass.wait()
                    if not self.reading or self.loses_page(method, page):
                        raise Interrupted("The test drops a page before the hub has stored it.")
                    self.own_events += sum(bool(event.own) for event in page.events)
                    self.gaps += page.gaps
                    self.backlog = page.backlog or self.backlog
                    yield page
                    self.pages[method] += 1
                    if self.stops_after(method, page):
                        raise Interrupted("The test makes the hub resume from its stored position.")
            finally:
                getattr(pages, "close", lambda: None)()
            self.passes[method] += 1

    def _watched(self, method: str, call: Callable[..., Any], *arguments: Any) -> Any:
        with self._watching(method):
            return call(*arguments)

    def _look_up(
        self, method: str, call: Callable[..., list[WholeRow | None]], flow: Flow, writes: Sequence[Write]
    ) -> list[WholeRow | None]:
        with self._watching(method):
            rows = call(flow, writes)
            try:
                codec.pack([row.content for row in rows if row is not None])
            except (TypeError, ValueError) as error:
                raise ConnectorBug(f"`WholeRow.content` cannot be stored: {error}") from None
            return rows

    def _fetch(self, method: str, call: Callable[..., list[Event]], flow: Flow, refs: Sequence[Any]) -> list[Event]:
        with self._watching(method):
            events = call(flow, refs)
            check_events(events, method)
            return events

    def _read_range(
        self, method: str, call: Callable[..., Range], flow: Flow, after: Any, until: Any, known: str
    ) -> Range:
        with self._watching(method):
            found = call(flow, after, until, known)
            check_range(found, after, until, known)
            return found

    def _epoch(self, method: str, call: Callable[..., str], flow: Flow) -> str:
        with self._watching(method):
            epoch = call(flow)
            check_epoch(epoch)
            self.epochs.append(epoch)
            return epoch

    def _receive(self, method: str, call: Callable[..., Receipt], request: Request) -> Receipt:
        with self._watching(method):
            receipt = call(request)
            check_receipt(receipt)
            return receipt

    @contextmanager
    def _transaction(self, method: str, call: Callable[[], AbstractContextManager[None]]) -> Iterator[None]:
        with ExitStack() as stack:
            with self._watching(method):
                stack.enter_context(call())
            self._in_transaction.add(thread := threading.get_ident())
            stack.callback(self._in_transaction.discard, thread)
            yield
        self.answers_pass.wait()

    def _write(
        self, method: str, call: Callable[..., list[Result]], flow: Flow, writes: Sequence[Write]
    ) -> list[Result]:
        self._await_turn(1)
        with self._watching(method):
            self._answer(writes, results := call(flow, writes))
            return results

    def _write_at_once(
        self, method: str, call: Callable[..., list[list[Result]] | None], request: SingleRequest
    ) -> list[list[Result]] | None:
        self._await_turn(1)
        with self._watching(method):
            if (answers := call(request)) is not None:
                self._answer([write for each in request.calls for write in each.writes], list(chain(*answers)))
                return answers
        with self._gate:  # the same writes follow in `write`
            if self._writes_allowed is not None:
                self._writes_allowed += 1
        return None

    def _lock_rows(self, method: str, call: Callable[..., None], wanted: Sequence[RowLocks]) -> None:
        """A write is held before it takes its locks, so that the test can edit its rows meanwhile."""
        self._await_turn(0)
        call(wanted)

    def _await_turn(self, batches: int) -> None:
        with self._gate:
            while self._writes_allowed == 0:
                self.write_is_held = True
                self._gate.wait()
            if self._writes_allowed is not None:
                self._writes_allowed -= batches

    def _answer(self, writes: Sequence[Write], results: list[Result]) -> None:
        check_results(results, writes)
        if threading.get_ident() not in self._in_transaction:  # otherwise the system has yet to apply them
            self.answers_pass.wait()
        if self.loses_answer(writes):
            raise Interrupted("The test drops the answer to a write, so the hub repeats it.")
        self.writes += [write for write, result in zip(writes, results, strict=True) if result.status != "retry"]


def _call(
    connector: Connector,
    wrapper: Callable[..., Any],
    method: str,
    original: Callable[..., Any],
    *arguments: Any,
    **keywords: Any,
) -> Any:
    return wrapper(method, partial(original.__get__(connector), **keywords), *arguments)
