"""Node processes that exchange JSON lines over a network with latency, partitions and loss.

As in Maelstrom, messages between a client and its node are never delayed or lost. A partition drops a message at the
time it would be delivered.
"""

from __future__ import annotations

import heapq
import itertools
import json
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parents[3]
COMMAND = [sys.executable, "-m", "crdtsync", "maelstrom"]
RESPONSES: dict[str, dict[str, dict[str, type]]] = {  # workload -> request -> response field -> type
    "broadcast": {"topology": {}, "broadcast": {}, "read": {"messages": list}},
    "echo": {"echo": {"echo": object}},
    "g-counter": {"add": {}, "read": {"value": int}},
    "g-set": {"add": {}, "read": {"value": list}},
    "pn-counter": {"add": {}, "read": {"value": int}},
    "unique-ids": {"generate": {"id": object}},
}


def malformed(workload: str, request: dict[str, Any], response: dict[str, Any]) -> str:
    """Return why Maelstrom would reject a response, or "". It must have the right type and exactly its fields."""
    if response["type"] == "error":
        return (
            "" if type(response["code"]) is int and type(response["text"]) is str else f"a malformed error: {response}"
        )
    fields = RESPONSES[workload][request["type"]]
    given = {name: value for name, value in response.items() if name not in ("type", "msg_id", "in_reply_to")}
    right = given.keys() == fields.keys() and all(isinstance(given[name], kind) for name, kind in fields.items())
    return "" if right and response["type"] == f"{request['type']}_ok" else f"{response} for {request} in {workload}"


class Network:
    """Delivers messages between nodes after a random delay, or drops them."""

    def __init__(self, rng: random.Random, latency: float, loss: float = 0.0) -> None:
        self._rng, self.latency, self.loss = rng, latency, loss  # mean delay in s (exponential); fraction lost
        self._due: list[tuple[float, int, Node, dict[str, Any]]] = []
        self._numbers = itertools.count()
        self._changed = threading.Condition()
        self._stopped = False
        self.sides: dict[str, int] = {}  # node -> side of the partition; messages between sides are dropped
        self.counts: Counter[str] = Counter()
        self.thread = threading.Thread(target=self._run)
        self.thread.start()

    def post(self, node: Node, message: dict[str, Any]) -> None:
        """Schedule a message for delivery to a node."""
        with self._changed:
            self.counts["between nodes"] += 1
            if self._rng.random() < self.loss:
                self.counts["lost"] += 1
                return
            at = time.monotonic() + self._rng.expovariate(1 / self.latency) if self.latency else time.monotonic()
            heapq.heappush(self._due, (at, next(self._numbers), node, message))
            self._changed.notify()

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._stopped or self._due)
                if self._stopped:
                    return
                left = self._due[0][0] - time.monotonic()
                if left > 0:
                    self._changed.wait(left)
                    continue
                node, message = heapq.heappop(self._due)[2:]
                if self.sides.get(message["src"]) != self.sides.get(node.name):
                    self.counts["cut off"] += 1
                    continue
            node.deliver(message)

    def stop(self) -> None:
        with self._changed:
            self._stopped = True
            self._changed.notify()
        self.thread.join()


class Node:
    """One node process."""

    def __init__(self, name: str, bench: Bench) -> None:
        self.name, self._bench = name, bench
        self._lock = threading.Lock()
        with (bench.logs / name).open("wb") as log:
            self.process = subprocess.Popen(
                [*COMMAND, bench.workload], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log
            )
        self.reader = threading.Thread(target=self._read)
        self.reader.start()

    def deliver(self, message: dict[str, Any]) -> None:
        """Write a message to the node's standard input."""
        assert self.process.stdin is not None
        with self._lock:
            try:
                self.process.stdin.write(json.dumps(message).encode() + b"\n")
                self.process.stdin.flush()
            except (BrokenPipeError, ValueError):  # the process has exited
                self._bench.network.counts["to the dead"] += 1

    def _read(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout as lines:
            for line in lines:
                self._bench.route(json.loads(line))

    def stop(self) -> int:
        """Close the node's standard input, wait for it to exit and return its exit code."""
        assert self.process.stdin is not None
        with self._lock:
            self.process.stdin.close()
        code = self.process.wait(30)
        self.reader.join()
        return code


class Bench:
    """A cluster and its clients."""

    def __init__(
        self, workload: str, count: int, logs: Path, rng: random.Random, latency: float = 0.0, loss: float = 0.0
    ) -> None:
        self.workload, self.logs = workload, logs
        self.network = Network(rng, latency, loss)
        self.malformed: list[str] = []
        self._responses: dict[tuple[str, int], dict[str, Any]] = {}
        self._responded = threading.Condition()
        self._numbers = itertools.count(1)
        names = [f"n{number}" for number in range(1, count + 1)]
        self.nodes = {name: Node(name, self) for name in names}
        for name in names:  # initialize all at once, because joining nodes wait for the others
            self.send_request(f"c0-{name}", name, {"type": "init", "node_id": name, "node_ids": names})
        for number, name in enumerate(names, 1):
            assert self.wait(f"c0-{name}", number, 30)["type"] == "init_ok"

    def route(self, message: dict[str, Any]) -> None:
        """Route a message from a node to another node, or to the client that is waiting for it."""
        if (node := self.nodes.get(message["dest"])) is not None:
            self.network.post(node, message)
            return
        with self._responded:
            self._responses[message["dest"], message["body"]["in_reply_to"]] = message["body"]
            self._responded.notify_all()

    def send_request(self, client: str, node: str, body: dict[str, Any]) -> int:
        """Send a request and return its message id, to pass to `wait`."""
        number = next(self._numbers)
        self.nodes[node].deliver({"src": client, "dest": node, "body": {**body, "msg_id": number}})
        return number

    def wait(self, client: str, number: int, timeout: float) -> dict[str, Any]:
        """Return the response to a request. Raise TimeoutError if none arrives within `timeout` seconds."""
        with self._responded:
            if not self._responded.wait_for(lambda: (client, number) in self._responses, timeout):
                raise TimeoutError(f"{client} got no response to {number} within {timeout} s")
            return self._responses.pop((client, number))

    def call(self, client: str, node: str, body: dict[str, Any], timeout: float = 5.0) -> dict[str, Any]:
        """Send a request and return its response. Record it in `malformed` if Maelstrom would reject it."""
        response = self.wait(client, self.send_request(client, node, body), timeout)
        if wrong := malformed(self.workload, body, response):
            self.malformed.append(wrong)
        return response

    def stop(self) -> None:
        """Stop all nodes and check that each exits with code 0."""
        codes = {name: node.stop() for name, node in self.nodes.items()}
        self.network.stop()
        assert set(codes.values()) == {0}, codes
