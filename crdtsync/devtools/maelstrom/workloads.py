"""What requests of Maelstrom's workloads mean in data types: each is one operation on one object.

Maelstrom takes an answer with a field too many for malformed, and `read` has another one in each workload: so the node
is told which it is in.  Fields and types are those of https://github.com/jepsen-io/maelstrom/blob/main/doc/workloads.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from crdtsync.devtools.maelstrom.wire import MALFORMED, RequestError
from crdtsync.node import Node

Body = dict[str, Any]
Handler = Callable[[Node, Body], Body]
NAME = "maelstrom"  # of the one object
_text = msgspec.json.Encoder(order="deterministic").encode


def _add(node: Node, element: Any) -> Body:
    """Any JSON value is an element of a G-Set, as its text."""
    node.gset(NAME).add(_text(element).decode())
    return {}


def _elements(node: Node) -> list[Any]:
    return [msgspec.json.decode(text) for text in node.gset(NAME)]


def _delta(body: Body) -> int:
    delta = body["delta"]
    if type(delta) is not int:
        raise RequestError(MALFORMED, "A delta is an integer.")
    return delta


def _increment(node: Node, body: Body) -> Body:
    node.gcounter(NAME).increment(_delta(body))
    return {}


def _step(node: Node, body: Body) -> Body:
    node.pncounter(NAME).increment(_delta(body))
    return {}


def _generate(node: Node, body: Body) -> Body:
    """An id that nobody else gets: the dot of an event of our own."""
    node.gcounter(NAME).increment()
    actor = node.local.store.actor()
    return {"id": f"{actor:016x}-{node.clock()[actor]}"}


WORKLOADS: dict[str, dict[str, Handler]] = {
    "broadcast": {
        "topology": lambda node, body: {},  # who should gossip with whom: nodes here find each other
        "broadcast": lambda node, body: _add(node, body["message"]),
        "read": lambda node, body: {"messages": _elements(node)},
    },
    "echo": {"echo": lambda node, body: {"echo": body["echo"]}},
    "g-counter": {"add": _increment, "read": lambda node, body: {"value": node.gcounter(NAME).value}},
    "g-set": {
        "add": lambda node, body: _add(node, body["element"]),
        "read": lambda node, body: {"value": _elements(node)},
    },
    "pn-counter": {"add": _step, "read": lambda node, body: {"value": node.pncounter(NAME).value}},
    "unique-ids": {"generate": _generate},
}


def answer(node: Node, workload: str, body: Body) -> Body | None:
    """The reply to a request; None when the workload has none of its type.

    Raises RequestError, and what the data types raise.
    """
    kind = body["type"]
    handler = WORKLOADS[workload].get(kind) if type(kind) is str else None
    if handler is None:
        return None
    try:
        return {**handler(node, body), "type": f"{kind}_ok"}
    except KeyError as error:
        raise RequestError(MALFORMED, f"A {kind} needs {error.args[0]!r}.") from None
