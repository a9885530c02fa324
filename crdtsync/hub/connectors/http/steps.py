"""Sends the calls of sagas.  A write has an `Attempt` as `ref`, and the idempotency key as `id`.

A service's answer is `ok`, with a `reason` if it is a refusal.  Whatever does not say if the call was carried out is
`retry`.

The calls of a batch are sent at the same time.  One that is slow is `retry` too, so that the flow can go on with the
others.  Its request stays open, and the flow's next attempt takes the answer to that.
"""

from __future__ import annotations

import contextvars
import dataclasses
from collections.abc import Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from queue import Empty, SimpleQueue

from crdtsync.hub.connector import Connector, Result, Unavailable, Write
from crdtsync.hub.connectors import standard_webhooks
from crdtsync.hub.connectors.http.api import Api, NotSent
from crdtsync.hub.connectors.http.calls import CALL, Call, check_placeholders
from crdtsync.hub.connectors.http.sender import ADVICE, outcome
from crdtsync.hub.connectors.httpclient import TIMEOUT_ADVICE
from crdtsync.hub.kit import jsontext
from crdtsync.hub.kit import trace_context as context
from crdtsync.hub.spec import Flow
from crdtsync.support.threads import ThreadPool

PLACEHOLDERS = ("key", "call")  # the record's key, and the idempotency key of the step
# These may concern a single call, so they must not stop the others.  Nor are they refusals: a proxy may have sent them.
UNDECIDED = (403, 404, 405, 408, 410, 504)
TURNED_AWAY = (401, 403, 404, 405, 407, 415, 425, 429)  # no service has carried out a call that it answers so
SYSTEM_FAILURES = {status: advice for status, advice in ADVICE.items() if status not in UNDECIDED}
OPEN_MAX = 32  # requests
UNTAKEN_MAX = 1000  # answers.  The call of one that is dropped is sent again
PATIENCE = 1.0  # s for which an attempt waits for its answers


def parse_step_call(key: str, text: str) -> Call:
    """The `call` or the `compensation` of a step.  Raises ValueError."""
    found = CALL.fullmatch(text.strip())
    if not found or found[1] == "GET" or not found[2] or found[3]:
        raise ValueError(f'`{key}` must be POST, PUT, PATCH or DELETE with a path, as in "POST charges"')
    check_placeholders(key, found[2], optional=PLACEHOLDERS)
    return Call(found[1], found[2])


@dataclasses.dataclass
class Attempt:
    """Says where a call goes.  The caller sets `was_turned_away` if it has certainly had no effect."""

    method: str
    target: str
    was_turned_away: bool = False


class _Silence(Unavailable):
    """A request has had no answer.  The cause may lie in that one call."""


@dataclasses.dataclass
class _Request:
    id: str  # of its write
    answer: Future[Result]
    waits: int = 0  # attempts that have waited for it


class StepCaller:
    """It belongs to one flow of one instance of the connector."""

    def __init__(self, connector: Connector, flow: Flow) -> None:
        self._connector, self._settings, self._flow = connector, connector.settings, flow
        self._pool = ThreadPool(OPEN_MAX, "crdtsync-saga-call")
        self._idle: SimpleQueue[Api] = SimpleQueue()  # one thread at a time can use an Api
        self._requests: dict[str, _Request] = {}  # by the record's key, until an attempt has taken the answer

    def send(self, writes: Sequence[Write]) -> list[Result]:
        """Raises Unavailable if the service as a whole fails, as when it answers none of several calls."""
        requests = [self._request_for(write) for write in writes]
        per_minute = self._settings.requests_per_minute
        seconds = PATIENCE + (60 * len(writes) / per_minute if per_minute else 0)
        wait([each.answer for each in requests if each.waits < self._flow.attempts], seconds)
        results = list(map(self._take, writes, requests))
        failures = [each for each in results if isinstance(each, Unavailable)]
        if len(failures) == len(writes) and (len(writes) > 1 or not isinstance(failures[0], _Silence)):
            raise failures[0]
        return [
            Result("retry", str(each), retry_after=each.retry_after) if isinstance(each, Unavailable) else each
            for each in results
        ]

    def close(self) -> None:
        """It does not wait for the open requests, whose calls are repeated."""
        self._pool.shutdown(wait=False, cancel_futures=True)
        while not self._idle.empty():
            self._take_api().close()

    def _request_for(self, write: Write) -> _Request:
        """A record has one request at a time, so that a compensation does not overtake its step."""
        request = self._requests.get(write.key)
        if request is None or (request.id != write.id and request.answer.done()):
            self._make_room()
            answer = self._pool.submit(contextvars.copy_context().run, self._call, write)
            request = self._requests[write.key] = _Request(write.id, answer)
        return request

    def _make_room(self) -> None:
        awaited = [each.answer for each in self._requests.values() if not each.answer.done()]
        if len(awaited) >= OPEN_MAX:
            wait(awaited, return_when=FIRST_COMPLETED)
        if len(self._requests) >= OPEN_MAX + UNTAKEN_MAX:
            del self._requests[next(key for key, each in self._requests.items() if each.answer.done())]

    def _take(self, write: Write, request: _Request) -> Result | Unavailable:
        if request.id != write.id or not request.answer.done():
            request.waits += 1
            return Result("retry", f"{self._connector.system.name} is still working on a call for this record")
        self._requests.pop(write.key, None)
        try:
            return request.answer.result()
        except Unavailable as error:
            return error

    def _take_api(self) -> Api:
        try:
            return self._idle.get_nowait()
        except Empty:
            return Api(self._connector)

    def _call(self, write: Write) -> Result:
        """It runs in a thread of the pool.  Raises Unavailable."""
        attempt, settings = write.ref, self._settings
        url, body = settings.url_of(attempt.target), jsontext.dumps(write.data)
        headers = {"content-type": "application/json", "idempotency-key": write.id, **context.headers_of(write)}
        if settings.signing_secret:
            headers |= standard_webhooks.sign(settings.signing_secret, write.id, body)
        api = self._take_api()
        try:
            response = api.request(attempt.method, url, headers=headers, body=body, batch=False)
        except NotSent:
            attempt.was_turned_away = True
            raise
        except Unavailable as error:
            raise _Silence(str(error).removesuffix(TIMEOUT_ADVICE)) from None
        finally:
            self._idle.put(api)
        attempt.was_turned_away = response.status in TURNED_AWAY
        if self._flow.pii:  # the body may quote personal data
            response = dataclasses.replace(response, body=b"")
        result = outcome(url, response, SYSTEM_FAILURES)
        if result.status == "rejected":
            result.status = "retry" if response.status in UNDECIDED else "ok"
        return result
