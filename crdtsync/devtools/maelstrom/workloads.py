"""Maps the requests of Maelstrom's workloads to CRDT operations. Each request is one operation on one object.

The node must be given its workload, because the reply to `read` differs between workloads and Maelstrom rejects extra
fields. Fields and types follow https://github.com/jepsen-io/maelstrom/blob/main/doc/workloads.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from crdtsync.devtools.maelstrom.wire import MALFORMED, RequestError
from crdtsync.node import Node

Body = dict[str, Any]
Handler = Callable[[Node, Body], Body]
NAME = "maelstrom"  # the key of the only object
_text = msgspec.json.Encoder(order="deterministic").encode


def _add(node: Node, element: Any) -> Body:
    """Add a JSON value to the G-Set, encoded as text."""
    node.gset(NAME).add(_text(element).decode())
    return {}


def _elements(node: Node) -> list[Any]:
    return [msgspec.json.decode(text) for text in node.gset(NAME)]


def _delta(body: Body) -> int:
    delta = body["delta"]
    if type(delta) is not int:
        raise RequestError(MALFORMED, "The delta must be an integer.")
    return delta


def _increment(node: Node, body: Body) -> Body:
    node.gcounter(NAME).increment(_delta(body))
    return {}


def _step(node: Node, body: Body) -> Body:
    node.pncounter(NAME).increment(_delta(body))
    return {}


def _generate(node: Node, body: Body) -> Body:
    """Return a globally unique id: the dot of a new local event."""
    node.gcounter(NAME).increment()
    actor = node.local.store.identity.actor()
    return {"id": f"{actor:016x}-{node.clock()[actor]}"}


WORKLOADS: dict[str, dict[str, Handler]] = {
    "broadcast": {
        "topology": lambda node, body: {},  # ignored, because nodes discover each other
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
    """Return the reply to a request, or None if the workload has no request of that type.

    Raises RequestError and the errors of the data types.
    """
    kind = body["type"]
    handler = WORKLOADS[workload].get(kind) if type(kind) is str else None
    if handler is None:
        return None
    try:
        return {**handler(node, body), "type": f"{kind}_ok"}
    except KeyError as error:
        raise RequestError(MALFORMED, f"The {kind} request lacks the field {error.args[0]!r}.") from None
