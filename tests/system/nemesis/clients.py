"""Clients, one per node, that record every request and its outcome: succeeded, failed or unknown.

The workloads are:

- writes whose dots are recorded, to detect reuse;
- unique additions to a G-Set and an OR-Set, and removals of observed elements;
- increments of PN-Counters, one of them in a nested map;
- one single-writer register per client;
- sessions that write on one node and read on another with a token;
- a few contended elements and fields that all clients write and remove concurrently. These requests record the node's
  version vector before and after, so that the checkers know what they observed.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import random
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import crdtsync
from crdtsync.clocks.tokens import open_token
from crdtsync.errors import CrdtsyncError

Clock = dict[int, int]
ELEMENTS = 10  # size of the contended set
FIELDS = ("a", "b")  # fields of the contended map
OK, FAIL, INFO = "ok", "fail", "info"  # applied, definitely not applied, unknown
TIMEOUT = 5.0  # seconds per request


class Op(NamedTuple):
    """One request."""

    number: int  # in order of invocation
    client: int
    kind: str
    value: Any
    outcome: str
    why: str = ""
    node: str = ""  # address of the node that was called
    at: float = 0.0  # Unix time at which the outcome was known


class Seen(NamedTuple):
    """The recorded value of a request on a contended element or field."""

    subject: str  # element or fields
    value: int  # the value written, or 0 for a removal
    dot: tuple[int, int] | None = None  # (actor, seq) of its last event, if there was one and it is known
    before: Clock = {}  # events that the node definitely had before
    after: Clock | None = None  # events that the node had afterwards, or None if unknown


class History:
    """All requests of a run, kept in memory and written as JSON lines."""

    def __init__(self, path: Path) -> None:
        self.ops: list[Op] = []
        self._numbers = itertools.count(1)
        self._lock = threading.Lock()
        self._file = path.open("w")

    def begin(self) -> int:
        return next(self._numbers)

    def record(self, op: Op) -> None:
        op = op._replace(at=time.time())
        with self._lock:
            self.ops.append(op)
            self._file.write(json.dumps(op._asdict(), default=repr) + "\n")

    def close(self) -> None:
        self._file.close()


def outcome_of(error: CrdtsyncError) -> str:
    """Return FAIL if the error guarantees that the request was not applied, and INFO otherwise."""
    return FAIL if error.changed == CrdtsyncError.changed else INFO


def clock_of(token: str) -> Clock:
    """Return a token's version vector for the default bucket."""
    return open_token(token)[1].get("default", {})


def covers(clock: Clock, other: Clock) -> bool:
    return all(clock.get(actor, 0) >= event for actor, event in other.items())


def dot_of(token: str) -> tuple[int | str, int, int]:
    """Return the single event in a batch's token as (cluster or standalone store, actor, seq)."""
    origin, clocks = open_token(token)
    [(actor, event)] = clocks["default"].items()
    return origin, actor, event


class Worker(threading.Thread):
    """A client that sends requests to its node until it is stopped."""

    def __init__(self, number: int, socket: str, others: dict[int, str], history: History, seed: int) -> None:
        super().__init__(name=f"client-{number}")
        self.number, self.socket, self.others, self.history = number, socket, others, history
        self.rng = random.Random(f"{seed}:{number}")
        self.stopping = threading.Event()
        self._made = itertools.count(1)
        self._added: list[int] = []  # elements of the OR-Set that this client has added and not removed
        self._clients: dict[str, crdtsync.client.Client] = {}
        self.bug: BaseException | None = None

    def run(self) -> None:
        try:
            while not self.stopping.wait(self.rng.expovariate(25)):
                self.rng.choice(WORK)(self)
        except BaseException as error:
            self.bug = error
            raise
        finally:
            for client in self._clients.values():
                client.close()

    def client(self, socket: str) -> Any:
        """Return the cached client for `socket`, connecting first if there is none."""
        if socket not in self._clients:
            self._clients[socket] = crdtsync.connect(socket, timeout=TIMEOUT)
        return self._clients[socket]

    def fresh(self) -> int:
        """Return a number that is unique across all clients."""
        return next(self._made) * 1000 + self.number

    def request(self, kind: str, value: Any, call: Callable[[Any], Any], socket: str = "") -> tuple[str, Any]:
        """Make one request and record its outcome."""
        number = self.history.begin()
        try:
            answer, outcome, why = call(self.client(socket or self.socket)), OK, ""
        except CrdtsyncError as error:
            answer, why = None, f"{type(error).__name__}: {error.message}"
            outcome = outcome_of(error)
        self.history.record(Op(number, self.number, kind, value, outcome, why, socket or self.socket))
        return outcome, answer

    def mark(self) -> None:
        """Make a write and record its dot, which is known only afterwards, as the value in the history."""
        number = self.history.begin()
        try:
            client = self.client(self.socket)
            with client.batch() as batch:
                client.gcounter("marks").increment()
            dot, outcome, why = dot_of(batch.token), OK, ""
        except CrdtsyncError as error:
            dot, outcome, why = None, outcome_of(error), f"{type(error).__name__}: {error.message}"
        self.history.record(Op(number, self.number, "mark", dot, outcome, why, self.socket))

    def change(self, kind: str, subject: str, value: int, call: Callable[[Any], None]) -> None:
        """Write or remove a contended item, and record the node's version vector before and after."""
        number, seen, why = self.history.begin(), Seen(subject, value), ""
        try:
            client = self.client(self.socket)
            before = clock_of(client.token())
            with client.batch() as batch:
                call(client)
            outcome = OK
        except CrdtsyncError as error:
            outcome, why = outcome_of(error), f"{type(error).__name__}: {error.message}"
        else:
            made = clock_of(batch.token) if batch.token else {}
            seen = seen._replace(dot=next(iter(made.items()), None))
            with contextlib.suppress(CrdtsyncError):
                after = clock_of(client.token())
                # If the disk was replaced in between, what the request observed is unknown.
                seen = seen._replace(after=after, before=before if covers(after, before) else {})
        self.history.record(Op(number, self.number, kind, seen, outcome, why, self.socket))

    def add(self) -> None:
        element = self.fresh()
        self.request("grow", element, lambda client: client.gset("grow").add(element))

    def add_or_discard(self) -> None:
        if self._added and self.rng.random() < 0.4:
            element = self._added.pop(self.rng.randrange(len(self._added)))
            self.request("discard", element, lambda client: client.orset("set").discard(element))
            return
        element = self.fresh()
        if self.request("add", element, lambda client: client.orset("set").add(element))[0] == OK:
            self._added.append(element)

    def count(self) -> None:
        step = self.rng.randint(-5, 9)
        self.request("step", step, lambda client: client.pncounter("count").increment(step))

    def write(self) -> None:
        value = self.fresh()
        self.request("own", value, lambda client: client.lwwregister(f"own:{self.number}").set(value))

    def count_inside(self) -> None:
        step = self.rng.randint(-5, 9)
        self.request("inside", step, lambda client: client.map("outer").map("inner").pncounter("n").increment(step))

    def share(self) -> None:
        """Add or remove an element that other clients add and remove concurrently."""
        element = f"e{self.rng.randrange(ELEMENTS)}"
        if self.rng.random() < 0.5:
            self.change("share", element, 1, lambda client: client.orset("shared").add(element))
        else:
            self.change("share", element, 0, lambda client: client.orset("shared").discard(element))

    def write_map(self) -> None:
        """Write both fields at once, or remove one."""
        value, field = self.fresh(), self.rng.choice(FIELDS)

        def write(client: Any) -> None:
            for name in FIELDS:
                client.map("map").lwwregister(name).set(value)

        if self.rng.random() < 0.7:
            self.change("map", "".join(FIELDS), value, write)
        else:
            self.change("map", field, 0, lambda client: client.map("map").remove(field))

    def session(self) -> None:
        """Carry a token from node to node, and check that each has everything written or read so far."""
        token, known = "", set()
        for socket in self.rng.sample([self.socket, *self.others.values()], 3):
            if token and self.request("session", len(known), self._read_after(token, known), socket)[0] != OK:
                return  # waiting for the token failed
            element = self.fresh()
            if self.request("grow", element, lambda client, one=element: client.gset("grow").add(one), socket)[0] != OK:
                return
            known.add(element)
            outcome, token = self.request("token", element, lambda client: client.token(), socket)
            if outcome != OK:  # a separate request, which can fail although the write succeeded
                return

    @staticmethod
    def _read_after(token: str, known: set[int]) -> Callable[[Any], None]:
        """Return a request that waits for `token`, checks that `known` is present, and extends `known`."""

        def read(client: Any) -> None:
            client.wait_for(token, timeout=2.0)
            found = set(client.gset("grow"))
            assert known <= found, f"{sorted(known - found)[:5]} missing after waiting for the token"
            known.update(found)

        return read


WORK = [
    Worker.mark, Worker.add, Worker.add_or_discard, Worker.count, Worker.count_inside, Worker.share, Worker.write,
    Worker.write_map, Worker.session,
]  # fmt: skip
