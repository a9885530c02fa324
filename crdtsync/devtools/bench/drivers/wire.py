"""Wire overhead per changed row beyond its key and value, and how often a row is sent in a mesh."""

from __future__ import annotations

import time
from contextlib import ExitStack
from typing import Any

import msgspec

import crdtsync
from crdtsync.devtools.bench.adapters import open_adapter
from crdtsync.devtools.bench.peer_process import LISTEN, fill, hosted, key_of
from crdtsync.devtools.bench.results import Check, Sample, Unit
from crdtsync.devtools.bench.sample import Task
from crdtsync.errors import EnvironmentFault

UNITS = {
    "bytes_per_row": Unit("B", what="bytes sent per changed row and receiver"),
    "overhead": Unit("B", what="the same, beyond key and value"),
    "redundancy": Unit("", what="rows sent per row that must be delivered"),
}
VALUE = "a value of twenty ch."
TIMEOUT = 120.0  # seconds for all nodes to catch up


class Params(msgspec.Struct, forbid_unknown_fields=True):
    """`rows` new registers are written on one of `nodes` connected nodes."""

    rows: int
    nodes: int


def measure(task: Task, params: Params) -> Sample:
    """Take one sample: of a mesh of nodes for crdtsync, or of a document update for a peer."""
    if task.system == "crdtsync":
        return mesh(task, params)
    system = open_adapter(task.system, task.place)
    system.put_all([key_of(number) for number in range(params.rows)], VALUE)
    update = system.update()
    other = open_adapter(task.system, task.place)
    other.merge(update)
    check = Check("the receiver holds what the sender holds", system.fingerprint() == other.fingerprint())
    return Sample(per_row(len(update), params.rows), [check])


def mesh(task: Task, params: Params) -> Sample:
    """Write on a node in this process and count all bytes that it sends, including heartbeats."""
    with ExitStack() as stack:
        node = stack.enter_context(crdtsync.open(task.place / "0", listen=LISTEN))
        others = [hosted(task.place / str(at), join=[node.address]) for at in range(1, params.nodes)]
        for other in others:
            stack.callback(other.stop)
        await_mesh(node, others)
        before = traffic(node, others)
        fill(node, 0, params.rows, VALUE)
        token = node.token()
        for other in others:
            other.call("wait_for", token, TIMEOUT)
        sent, travelled = (after - base for after, base in zip(traffic(node, others), before, strict=True))
        digests = {node.digest(), *(other.call("digest") for other in others)}
    wanted = params.rows * len(others)
    figures = per_row(sent / len(others), params.rows) | {"redundancy": travelled / wanted}
    return Sample(figures, [Check("digests of all replicas are equal", len(digests) == 1)])


def await_mesh(node: Any, others: list[Any]) -> None:
    """Wait until all nodes have joined and received a first write."""
    for other in others:
        other.call("address")
    fill(node, 10**9 - 1, 10**9, VALUE)
    token = node.token()
    for other in others:
        other.call("wait_for", token, TIMEOUT)


def traffic(node: Any, others: list[Any]) -> tuple[int, int]:
    """Return (bytes sent by the writer, rows sent by all nodes)."""
    counters = [drained_counters(node), *(other.call("counters") for other in others)]
    return counters[0].get("bytes_sent", 0), sum(each.get("rows_sent", 0) for each in counters)


def drained_counters(node: Any) -> dict[str, int]:
    """Return the counters once the send queues are empty. A frame can arrive before its sender has counted it."""
    deadline = time.monotonic() + TIMEOUT
    while any(link["queued_bytes"] for link in node.status()["links"]):
        if time.monotonic() > deadline:
            raise EnvironmentFault(f"The writer's send queues did not drain in {TIMEOUT:.0f} seconds.", changed="")
        time.sleep(0.005)
    return dict(node.status()["counters"])


def per_row(sent: float, rows: int) -> dict[str, float]:
    """Return the per-row figures for `sent` bytes to one receiver."""
    content = sum(len(key_of(number)) for number in range(rows)) + rows * len(VALUE)
    return {"bytes_per_row": sent / rows, "overhead": (sent - content) / rows}


def verify(task: Task, params: Params) -> list[Check]:
    """Not called: the system was closed."""
    return []
