"""Client request generators, and the schedule of a run.

Each node has one client. Clients send requests while the network is repeatedly partitioned. The network then heals, and
once the nodes agree, every node is read one last time.
"""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections.abc import Callable
from typing import Any

from .bench import Bench
from .checkers import FAIL, INFO, OK, Op

INDEFINITE = (0, 13)  # error codes that leave the request's outcome unknown
QUIET_MAX = 30.0  # s that nodes may take to agree after the network has healed
QUIET_MIN = 3.0  # s for which they must agree.  A counter that lacks both a +4 and a -4 agrees too, but not for long

RequestFactory = Callable[[random.Random], dict[str, Any]]
_elements = itertools.count()


def grow_set(rng: random.Random) -> dict[str, Any]:
    return {"type": "add", "element": next(_elements)} if rng.random() < 0.5 else {"type": "read"}


def broadcast(rng: random.Random) -> dict[str, Any]:
    return {"type": "broadcast", "message": next(_elements)} if rng.random() < 0.5 else {"type": "read"}


def grow_counter(rng: random.Random) -> dict[str, Any]:
    return {"type": "add", "delta": rng.randint(0, 4)} if rng.random() < 0.5 else {"type": "read"}


def pn_counter(rng: random.Random) -> dict[str, Any]:
    return {"type": "add", "delta": rng.randint(-5, 4)} if rng.random() < 0.5 else {"type": "read"}


def unique_ids(rng: random.Random) -> dict[str, Any]:
    return {"type": "generate"}


class Client(threading.Thread):
    """A client thread that sends requests to one node until it is stopped."""

    def __init__(self, bench: Bench, node: str, make_request: RequestFactory, rate: float, seed: int) -> None:
        super().__init__()
        self.bench, self.node, self.make_request, self.rate = bench, node, make_request, rate
        self.rng = random.Random(f"{node}:{seed}")
        self.history: list[Op] = []
        self.stopping = threading.Event()

    def run(self) -> None:
        while not self.stopping.wait(self.rng.expovariate(self.rate)):
            self.history.append(request(self.bench, f"c-{self.node}", self.node, self.make_request(self.rng)))


def request(bench: Bench, client: str, node: str, body: dict[str, Any], final: bool = False) -> Op:
    """Send one request and return it as an operation of the history."""
    kind = {"broadcast": "add"}.get(body["type"], body["type"])
    value = body.get("element", body.get("delta", body.get("message")))
    try:
        response = bench.call(client, node, body)
    except TimeoutError:
        return Op(node, kind, value, FAIL if kind == "read" else INFO, final)
    if response["type"] == "error":
        return Op(node, kind, value, INFO if response["code"] in INDEFINITE else FAIL, final)
    if kind == "read":
        value = response.get("messages", response.get("value"))
    elif kind == "generate":
        value = response["id"]
    return Op(node, kind, value, OK, final)


def run(
    bench: Bench, make_request: RequestFactory, seconds: float, rate: float, cuts: int, rng: random.Random
) -> list[Op]:
    """Run a workload for `seconds` with `cuts` partitions, and return the history."""
    clients = [Client(bench, node, make_request, rate, rng.randrange(2**32)) for node in bench.nodes]
    for client in clients:
        client.start()
    for number in range(2 * cuts + 1):  # alternate healed and partitioned, starting and ending healed
        one = rng.sample(sorted(bench.nodes), rng.randrange(1, len(bench.nodes))) if number % 2 else ()
        bench.network.sides = dict.fromkeys(one, 1)
        time.sleep(seconds / (2 * cuts + 1))  # the duration of each phase, not a wait for a condition
    for client in clients:
        client.stopping.set()
    for client in clients:
        client.join()
    history = [op for client in clients for op in client.history]
    if any(op.kind == "read" for op in history):
        _await_quiet(bench)
        history += [request(bench, "c-final", node, {"type": "read"}, final=True) for node in bench.nodes]
    return history


def _await_quiet(bench: Bench) -> None:
    """Wait until all nodes keep returning the same value, or for at most QUIET_MAX seconds."""
    began = differed_at = time.monotonic()
    while time.monotonic() < min(differed_at + QUIET_MIN, began + QUIET_MAX):
        values = [request(bench, "c-quiet", node, {"type": "read"}).value for node in bench.nodes]
        if any(value != values[0] for value in values):
            differed_at = time.monotonic()
        time.sleep(0.05)
