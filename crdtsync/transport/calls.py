"""Calls between members over gRPC: a unary method on the peers' port, with the same mutual TLS as links.

A call blocks its own thread on a channel that carries nothing else meanwhile, so a slow handler delays no other call
and no link. Channels are reused, except after a failure: gRPC would wait for its own backoff before it dials again.
"""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections import OrderedDict
from functools import partial
from typing import Any

import grpc
from google.protobuf.message import DecodeError

from crdtsync.config import Config
from crdtsync.errors import (
    BadIdentity,
    CrdtsyncError,
    DeadlineExceeded,
    Denied,
    Revoked,
    Unreachable,
)
from crdtsync.security.hello import is_handshake_failure
from crdtsync.support.channel_states import connected
from crdtsync.support.clock import monotonic
from crdtsync.transport.addresses import dial_target
from crdtsync.transport.base import INVITED, BaseTransport, Call, Reply
from crdtsync.transport.encryption import Encryption
from crdtsync.transport.pb import replication_pb2 as pb
from crdtsync.transport.streams import ascii_text

CALL = "/crdtsync.v1.Replication/Call"
IDLE_MAX = 64  # unused channels that are kept, to all members together
CONNECTIONS_KNOWN = 4096  # incoming connections that are remembered as having made a call
_ERRORS: dict[grpc.StatusCode, type[CrdtsyncError]] = {
    grpc.StatusCode.DEADLINE_EXCEEDED: DeadlineExceeded,
    grpc.StatusCode.PERMISSION_DENIED: Denied,
}


class _Channel:
    """A channel to one member, and the TLS files that it was opened with."""

    def __init__(self, channel: Any, destination: tuple[str, str], material: object) -> None:
        self.destination, self.material = destination, material
        self.send, self.close = channel.unary_unary(CALL), channel.close
        self.is_connected = partial(connected, channel)


class Caller:
    """Makes calls. Thread-safe."""

    def __init__(self, config: Config, tls: Encryption) -> None:
        self._config, self._tls = config, tls
        self._lock = threading.Lock()
        self._idle: list[_Channel] = []  # the most recently used is last
        self._busy: set[_Channel] = set()
        self._closed = False

    def call(self, address: str, call: Call, timeout: float) -> Reply:
        """See `base.CallTransport`."""
        request = pb.CallRequest(
            cluster=call.cluster,
            caller=call.caller,
            epoch=call.epoch,
            callee=call.callee,
            name=call.name,
            body=call.body,
        ).SerializeToString()
        deadline, hosts = monotonic() + timeout, self._tls.hellos(address)
        while True:
            try:
                response = pb.CallResponse.FromString(self._send(address, call.callee, hosts.pop(0), request, deadline))
            except grpc.RpcError as error:
                reason = f"{error.code().name}: {error.details()}"
                if not (hosts and is_handshake_failure(reason)):  # which sends nothing, so another hello is safe
                    raise _ERRORS.get(error.code(), Unreachable)(reason) from None
            except DecodeError:
                raise Unreachable("its response cannot be decoded") from None
            else:
                return Reply(response.body, response.error, response.message)

    def _send(self, address: str, member: str, host: str, request: bytes, deadline: float) -> bytes:
        channel, is_reusable = self._take(address, member, host), False
        try:
            if not channel.is_connected() and (reason := self._tls.distrust(address)):  # the call would dial
                raise Unreachable(reason)
            response: bytes = channel.send(request, timeout=max(deadline - monotonic(), 0.0))
            is_reusable = True
            return response
        except ValueError:  # `close` has closed the channel
            raise Unreachable("this node is closing") from None
        finally:
            self._give_back(channel, is_reusable)

    def _take(self, address: str, member: str, host: str) -> _Channel:
        material = None if self._tls.files is None else self._tls.files.material
        with self._lock:
            if self._closed:
                raise Unreachable("this node is closing")
            fitting = [one for one in self._idle if one.destination == (address, member) and one.material is material]
            if fitting:
                channel = fitting[-1]
                self._idle.remove(channel)
            else:
                channel = _Channel(self._open(address, member, host), (address, member), material)
            self._busy.add(channel)
            return channel

    def _open(self, address: str, member: str, host: str) -> Any:
        target, options = dial_target(address, self._config)
        # The server closes idle connections. Without a policy, gRPC repeats only requests that the server never saw.
        chosen = dict(options) | {"grpc.enable_retries": 1}
        return self._tls.channel(target, list(chosen.items()), member, host, grpc)

    def _give_back(self, channel: _Channel, is_reusable: bool) -> None:
        with self._lock:
            self._busy.discard(channel)
            if is_reusable and not self._closed:
                self._idle.append(channel)
                surplus = [self._idle.pop(0)] if len(self._idle) > IDLE_MAX else []
            else:
                surplus = [channel, *(one for one in self._idle if one.destination == channel.destination)]
                self._idle = [one for one in self._idle if one not in surplus]
        for each in surplus:
            each.close()

    def close(self) -> None:
        """Close all channels, which fails the calls in progress."""
        with self._lock:
            self._closed = True
            channels, self._idle = [*self._idle, *self._busy], []
        for channel in channels:
            channel.close()


class Callee:
    """Passes incoming calls to the transport's `answerer`. It runs on the transport's event loop."""

    def __init__(self, transport: BaseTransport, tls: Encryption) -> None:
        self._transport, self._tls = weakref.ref(transport), tls
        self._connections: OrderedDict[str, None] = OrderedDict()
        self._waiting: set[asyncio.Future[Reply]] = set()

    async def handle(self, data: bytes, context: Any) -> bytes:
        """Handle `Call`."""
        first = self._is_new(context.peer())
        invitation = self._tls.invitation(context, first=first)
        try:
            certificate, edge_role = (INVITED, None) if invitation else self._tls.caller(context, first=first)
            request = pb.CallRequest.FromString(data)
        except (BadIdentity, Revoked) as error:
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, ascii_text(error.message))
            raise
        except DecodeError:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, "the request cannot be decoded")
            raise
        if edge_role is not None:
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, "an edge node cannot call a member")
        if invitation:  # the answer describes every table, and has to cross a slow line within the caller's deadline
            context.set_compression(grpc.Compression.Gzip)
        call = Call(
            request.cluster, invitation or request.caller, request.epoch, request.callee, request.name, request.body
        )
        reply = await self._reply(call, certificate)
        return pb.CallResponse(body=reply.body, error=reply.error, message=reply.message).SerializeToString()

    async def _reply(self, call: Call, certificate: str) -> Reply:
        transport = self._transport()
        if transport is None or transport.answerer is None:
            return Reply(error=Unreachable.__name__, message="it is starting or stopping")
        waiting = asyncio.wrap_future(transport.answerer(call, certificate))
        self._waiting.add(waiting)
        try:
            return await waiting
        finally:
            self._waiting.discard(waiting)

    def _is_new(self, connection: str) -> bool:
        is_new = connection not in self._connections
        self._connections[connection] = None
        self._connections.move_to_end(connection)
        if len(self._connections) > CONNECTIONS_KNOWN:
            self._connections.popitem(last=False)
        return is_new

    def stop(self) -> None:
        """End the calls in progress, without waiting for their handlers."""
        for waiting in self._waiting:
            if not waiting.done():
                waiting.set_result(Reply(error=Unreachable.__name__, message="it is stopping"))
