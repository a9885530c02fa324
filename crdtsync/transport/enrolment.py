"""The one call that the holder of an invitation can make, on the peers' port of the node that has invited it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import grpc
from google.protobuf.message import DecodeError

from crdtsync.config import Config
from crdtsync.errors import CallFailed, InvitationRefused, Unreachable
from crdtsync.security.credentials import name_options
from crdtsync.security.hello import host_name, is_handshake_failure
from crdtsync.security.identity import server_name
from crdtsync.transport.addresses import dial_target
from crdtsync.transport.base import ENROL
from crdtsync.transport.calls import CALL
from crdtsync.transport.pb import replication_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.security.invitations import Token

REPEAT = "Then repeat this command."


def call_office(token: Token, request: bytes, config: Config, timeout: float) -> bytes:
    """Return the office's answer.  Nothing is sent to a server that lacks the certificate which the token pins.

    Raises InvitationRefused, Unreachable and CallFailed.
    """
    target, options = dial_target(token.address, config)
    credentials = grpc.ssl_channel_credentials(*token.credentials())
    message = pb.CallRequest(name=ENROL, body=request).SerializeToString()
    for host in dict.fromkeys([host_name(token.address), ""]):
        named = [*options, *name_options(server_name(token.node), host)]
        with grpc.secure_channel(target, credentials, named, grpc.Compression.Gzip) as channel:
            try:
                return _body(token, pb.CallResponse.FromString(channel.unary_unary(CALL)(message, timeout=timeout)))
            except grpc.RpcError as error:
                reason = f"{error.code().name}: {error.details()}"
            except DecodeError:
                reason = "Its answer cannot be decoded"
        if not is_handshake_failure(reason):
            break
    raise _failure(token, reason)


def _body(token: Token, response: pb.CallResponse) -> bytes:
    if response.error == CallFailed.__name__:
        raise CallFailed(f"The office has failed: {response.message}", hint=f"See the office's log. {REPEAT}")
    if response.error:
        hint = f"Check that `crdtsync start` runs it with --hub, and that it is ready. {REPEAT}"
        raise Unreachable(f"The node at {token.address} takes no site at the moment.", hint=hint, changed="")
    return response.body


def _failure(token: Token, reason: str) -> Exception:
    is_other_server = any(
        words in reason.lower() for words in ("handshake failed", "hostname verification", "peer name")
    )
    if is_other_server or reason.startswith(("UNIMPLEMENTED", "UNAUTHENTICATED")):
        return InvitationRefused(
            f"The server at {token.address} is not the office that has made this invitation.",
            hint=f"That address must lead to the `listen` port of {token.node}, through no proxy that ends TLS, and "
            f"this machine's clock must be right. `crdtsync hub invite --address` gives another address. ({reason})",
        )
    hint = f"Check that its node runs, that this machine may reach it, and that both clocks are right. {REPEAT}"
    return Unreachable(f"The office does not answer at {token.address} ({reason}).", hint=hint, changed="")
