"""What the shop stand-ins share: an HTTP server on loopback, and a webhook sender with faults."""

from __future__ import annotations

import heapq
import itertools
import json
import random
import socket
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Self
from urllib.parse import parse_qsl, urlsplit

import urllib3

DELIVERY_SECONDS = 5  # both shops wait about this long for a response
REORDER_SECONDS = 0.3  # the longest that a reordered webhook is held back
SENDERS = 16

Message = tuple[Mapping[str, str], bytes]  # headers and body


@dataclass(slots=True)
class Request:
    method: str
    path: str
    query: dict[str, str]
    headers: dict[str, str]  # names in lower case
    body: bytes


@dataclass(slots=True)
class Response:
    status: int = 200
    body: Any = None  # bytes, or a value to send as JSON
    headers: dict[str, str] = field(default_factory=dict)


@dataclass(slots=True)
class _Delivery:
    build: Callable[[], Message | None]
    done: Callable[[int], None] | None
    retries: int
    faulty: bool = True  # the faults have not been applied yet


class WebhookSender:
    """Posts webhooks to `url` in the background, and duplicates, reorders or loses some on request."""

    def __init__(self, *, retry_seconds: float = 0.5) -> None:
        self.url: str | None = None
        self.retry_seconds = retry_seconds
        self.pending = 0  # queued or in flight
        self.counts = dict.fromkeys(("delivered", "failed", "duplicated", "reordered", "lost"), 0)
        self._queue: list[tuple[float, int, _Delivery]] = []
        self._numbers = itertools.count()
        self._changed = threading.Condition()
        self._closed = False
        self._threads: list[threading.Thread] = []
        self.faults()

    def faults(self, duplicate: float = 0.0, reorder: float = 0.0, lose: float = 0.0, seed: int = 0) -> None:
        """Set the probability of each fault for the webhooks from now on."""
        with self._changed:
            self._duplicate, self._reorder, self._lose, self._random = duplicate, reorder, lose, random.Random(seed)

    def send(
        self,
        build: Callable[[], Message | None],
        *,
        done: Callable[[int], None] | None = None,
        retries: int = 0,
        delay: float = 0,
    ) -> None:
        """Queue a webhook for `delay` seconds, unless `url` is None.

        `build` runs once, when the webhook's turn comes, and may return None to send nothing.  `done` gets the status
        of each attempt, or 0 if there was no response.  An attempt without a 2xx status is repeated `retries` times.
        """
        with self._changed:
            if self.url is None or self._closed:
                return
            self._put(delay, _Delivery(build, done, retries))
            while len(self._threads) < SENDERS:
                self._threads.append(threading.Thread(target=self._run, name="webhook sender", daemon=True))
                self._threads[-1].start()

    def wait(self) -> None:
        """Return once no webhook is queued or in flight."""
        while self.pending and not self._closed:
            time.sleep(0.001)

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify_all()
        for thread in self._threads:
            thread.join()

    def _put(self, delay: float, delivery: _Delivery) -> None:
        heapq.heappush(self._queue, (time.monotonic() + delay, next(self._numbers), delivery))
        self.pending += 1
        self._changed.notify()

    def _take(self) -> _Delivery | None:
        with self._changed:
            while not self._closed:
                wait = self._queue[0][0] - time.monotonic() if self._queue else None
                if wait is not None and wait <= 0:
                    return heapq.heappop(self._queue)[2]
                self._changed.wait(wait)
        return None

    def _run(self) -> None:
        while delivery := self._take():
            try:
                if message := delivery.build():
                    self._deliver(delivery, message)
            finally:
                with self._changed:
                    self.pending -= 1

    def _deliver(self, delivery: _Delivery, message: Message) -> None:
        again = _Delivery(lambda: message, delivery.done, delivery.retries, faulty=False)
        with self._changed:
            url = self.url
            if url is None or (delivery.faulty and self._diverted(again)):
                return
        status = post(url, *message)
        if delivery.done:
            delivery.done(status)
        with self._changed:
            self.counts["delivered" if 200 <= status < 300 else "failed"] += 1
            if not 200 <= status < 300 and delivery.retries:
                self._put(self.retry_seconds, _Delivery(again.build, again.done, again.retries - 1, faulty=False))

    def _diverted(self, delivery: _Delivery) -> bool:
        """Apply the faults.  True if the webhook is not to be sent now."""
        if self._random.random() < self._lose:
            self.counts["lost"] += 1
            return True
        if self._random.random() < self._duplicate:
            self.counts["duplicated"] += 1
            self._put(self._random.uniform(0, REORDER_SECONDS), delivery)
        if self._random.random() < self._reorder:
            self.counts["reordered"] += 1
            self._put(self._random.uniform(REORDER_SECONDS / 10, REORDER_SECONDS), delivery)
            return True
        return False


def post(url: str, headers: Mapping[str, str], body: bytes) -> int:
    """Post once, without following redirects.  Returns the status, or 0 if there was no response."""
    try:
        with urllib3.PoolManager(timeout=DELIVERY_SECONDS, retries=False) as pool:
            return pool.request("POST", url, body=body, headers=headers, redirect=False).status
    except urllib3.exceptions.HTTPError:
        return 0


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def handle(self) -> None:
        self.server.connections.add(self.connection)
        with suppress(ConnectionError):
            super().handle()
        self.server.connections.discard(self.connection)

    def answer(self) -> None:
        url = urlsplit(self.path)
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        response = self.server.respond(Request(self.command, url.path, query, headers, body))
        self.send_response(response.status)
        fixed = {"Content-Type": "application/json; charset=UTF-8", "Content-Length": str(len(response.body))}
        for name, value in (fixed | response.headers).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(response.body)

    do_GET = do_POST = do_PUT = do_DELETE = answer

    def log_message(self, format: str, *args: Any) -> None:
        pass


class _Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, port: int, respond: Callable[[Request], Response]) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.respond = respond
        self.connections: set[socket.socket] = set()


class StandIn:
    """Base of a stand-in: a context manager that serves `handle` on loopback.  `lock` guards the subclass's state."""

    def __init__(self, *, port: int = 0) -> None:
        self.lock = threading.RLock()
        self.webhooks = WebhookSender()
        self.down = False  # while true, the API answers 503
        self.writes = 0  # through the API
        self._unanswered_writes = 0
        self.url = self._bind(port)

    def _bind(self, port: int) -> str:
        """Returns the URL.  The hub's simulator overrides this, and calls `_respond` itself."""
        self._server = _Server(port, self._respond)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.02,), name="stand-in", daemon=True)
        return f"http://127.0.0.1:{self._server.server_port}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.webhooks.close()
        self._server.shutdown()
        for connection in list(self._server.connections):
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)
        self._server.server_close()

    @property
    def webhook_url(self) -> str | None:
        """Where webhooks go.  None sends none."""
        return self.webhooks.url

    @webhook_url.setter
    def webhook_url(self, url: str | None) -> None:
        self.webhooks.url = url

    @property
    def pending_webhooks(self) -> int:
        """The number of webhooks that are queued or in flight."""
        return self.webhooks.pending

    def faults(self, duplicate: float = 0.0, reorder: float = 0.0, lose: float = 0.0, seed: int = 0) -> None:
        """Set the probability that a webhook is sent twice, is overtaken by later ones, or is lost."""
        self.webhooks.faults(duplicate, reorder, lose, seed)

    def lose_answers(self, count: int) -> None:
        """Apply the next `count` requests that write, and answer each with 503."""
        with self.lock:
            self._unanswered_writes = count

    def handle(self, request: Request) -> Response:
        """Answer a request to the API.  It runs with `lock` held."""
        raise NotImplementedError

    def _respond(self, request: Request) -> Response:
        unavailable = Response(503, b"Service Unavailable", {"Content-Type": "text/plain"})
        if self.down:
            return unavailable
        with self.lock:
            writes = self.writes
            response = self.handle(request)
            if self._unanswered_writes and self.writes > writes:
                self._unanswered_writes -= 1
                return unavailable
            if not isinstance(response.body, bytes):
                response.body = json.dumps(response.body).encode()
        return response
