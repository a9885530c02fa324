"""Answers a peer that has dialed a client port, with the address that it should use instead."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import grpc

from crdtsync.transport.addresses import CLIENT_PORT

if TYPE_CHECKING:
    from crdtsync.node.node import Node


class WrongPort:
    """A gRPC handler for the methods of the replication service. Each still fails with UNIMPLEMENTED."""

    def __init__(self, node: Node) -> None:
        address = node.config.advertise or node.address
        remedy = f"Use the node's listen address, {address}." if address else "The node was started without listen."
        self._text = f"{CLIENT_PORT} {remedy}"

    def service(self, handler_call_details: Any) -> Any:
        """Return the handler, or None."""
        if not handler_call_details.method.startswith("/crdtsync.v1.Replication/"):
            return None
        return grpc.stream_stream_rpc_method_handler(self._refuse)

    async def _refuse(self, requests: Any, context: Any) -> None:
        await context.abort(grpc.StatusCode.UNIMPLEMENTED, self._text)
