"""Classifies failed calls: errors raised by the node, and gRPC failures of the connection.

For a write, what matters is whether the node may have applied it. It certainly has not in three cases: the node
rejected it with an error that did not come from waiting for the disk; gRPC rejected it by a rule; or no connection was
established, so nothing was sent. In every other case the outcome is unknown.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import Any

from google.protobuf.message import DecodeError

from crdtsync import errors
from crdtsync.client.core.decode import plain
from crdtsync.errors import (
    TRANSIENT_ERRORS,
    Closed,
    CrdtsyncError,
    Denied,
    NotDurable,
    NotOffered,
    Refused,
    ServerBusy,
    Unreachable,
    ValueTooLarge,
)
from crdtsync.transport.pb import data_pb2 as pb

TRAILER = "crdtsync-error-bin"
# gRPC's status details when it could not connect, which means that the call never left this process.
NO_CONNECTION = "failed to connect to all addresses"
TOO_LARGE = ("message larger than max", "larger than max (")
# How a node refuses a method, a verb or a view that this client has, which means that its release is earlier.
TOO_OLD = re.compile(r"(\w+\[\d+\]: )?(The node's version does not|There is no verb|The object has no view 'version')")


class CallFailed(Exception):
    """One attempt of a call failed.

    `error` is the exception to raise if there is no retry, `final` means that retrying is pointless, and
    `maybe_applied` means that the node may have applied the call.
    """

    def __init__(
        self, text: str, error: Exception | None = None, *, final: bool = False, maybe_applied: bool = True
    ) -> None:
        super().__init__(text)
        self.text, self.error, self.final, self.maybe_applied = text, error, final, maybe_applied
        self.timed_out = False  # the attempt timed out
        self.cut_off = False  # the other side was reached but cancelled the call without an error
        self.holders: Sequence[pb.Endpoint] = ()  # with BucketNotHeld: the members to try instead


def failed(error: Any) -> CallFailed:
    """Classify a gRPC error, which has code(), details() and trailing_metadata()."""
    trailer = next((value for key, value in error.trailing_metadata() or () if key == TRAILER), None)
    text = f"{error.code().name}: {error.details()}"
    if trailer is not None:
        return refusal_in(trailer, text)
    failure = _of_grpc(error.code().name, error.details() or "", text)
    failure.timed_out = error.code().name == "DEADLINE_EXCEEDED"
    failure.cut_off = error.code().name == "CANCELLED"
    return failure


def refusal_in(encoded: bytes, text: str = "") -> CallFailed:
    """Classify an encoded Error message."""
    try:
        message = pb.Error.FromString(encoded)
    except DecodeError:
        return CallFailed(text or "the node has sent an error that cannot be read")
    return refused(message, text)


def refused(message: pb.Error, text: str = "") -> CallFailed:
    """Classify an error reported by the node."""
    if TOO_OLD.match(message.message):
        too_old = NotOffered("The node's release is too old for this call.", hint="Upgrade the node, and restart it.")
        return CallFailed(text or str(too_old), too_old, final=True, maybe_applied=False)
    error = rebuild_error(message)
    # A node that is closed while waiting for the disk raises Closed after it has applied the write.
    maybe_applied = isinstance(error, Closed | NotDurable)
    failure = CallFailed(
        text or str(error),
        error,
        final=not isinstance(error, (*TRANSIENT_ERRORS, NotDurable)),
        maybe_applied=maybe_applied,
    )
    failure.holders = message.holders
    return failure


def _of_grpc(code: str, details: str, text: str) -> CallFailed:
    if code == "UNAUTHENTICATED" and details.startswith("call host does not match"):  # see `name_options`
        return CallFailed(text, maybe_applied=False)
    if code in ("PERMISSION_DENIED", "UNAUTHENTICATED"):
        return CallFailed(text, Denied(f"The node refuses this client: {details}"), final=True, maybe_applied=False)
    if code == "UNIMPLEMENTED":
        hint = (
            "Check that this is the node's data address (serve=), not its replication address (listen=), "
            "and that the node's version has this call."
        )
        error = Unreachable("The server at this address does not serve data.", hint=hint)
        return CallFailed(text, error, final=True, maybe_applied=False)
    if code == "RESOURCE_EXHAUSTED" and details.startswith("Concurrent RPC limit exceeded"):
        return CallFailed(text, ServerBusy("The node has reached its limit of concurrent calls."), maybe_applied=False)
    if code == "RESOURCE_EXHAUSTED" and any(words in details for words in TOO_LARGE):
        hint = "Read or write it in parts, or raise message_bytes_max on the client and the node."
        return CallFailed(text, ValueTooLarge(f"A message is too large: {details}", hint=hint), final=True)
    if code in ("INVALID_ARGUMENT", "NOT_FOUND", "FAILED_PRECONDITION", "OUT_OF_RANGE"):
        return CallFailed(text, Refused(f"The node rejected the call with {text}"), final=True)
    return CallFailed(text, maybe_applied=not details.startswith(NO_CONNECTION))


def rebuild_error(message: pb.Error) -> Exception:
    """Rebuild the exception that the node raised. A class unknown to this version becomes CrdtsyncError."""
    if message.name == "KeyError":
        return KeyError(plain(message.argument)) if message.HasField("argument") else KeyError(message.message)
    kind = getattr(errors, message.name, None)
    if not (isinstance(kind, type) and issubclass(kind, CrdtsyncError)) or kind is errors.OutcomeUnknown:
        return CrdtsyncError(f"{message.name}: {message.message}", hint=message.hint, changed=message.changed)
    error = kind(message.message, hint=message.hint, changed=message.changed)
    if isinstance(error, errors.Insufficient) and len(message.argument.tuple.values) == 4:
        error.about(*plain(message.argument))
    if isinstance(error, errors.KeyLocked):
        error.retry_after(message.argument.real)
    if isinstance(error, errors.BucketNotHeld):
        error.about(message.bucket, (holder.node for holder in message.holders))
    return error


class Counters:
    """The counters of one client, including one for each error class."""

    def __init__(self) -> None:
        self._counted: Counter[str] = Counter()

    def count(self, name: str, by: int = 1) -> None:
        """Increment a counter."""
        self._counted[name] += by

    def refused(self, error: CrdtsyncError) -> CrdtsyncError:
        """Count an error, at most once, and return it for the caller to raise."""
        if not getattr(error, "counted", False):
            error.counted = True
            self._counted[error.counter] += 1
        return error

    def of(self, error: Exception) -> Exception:
        """Like `refused`, but also accept a KeyError."""
        if isinstance(error, CrdtsyncError):
            return self.refused(error)
        self._counted["key_error"] += 1
        return error

    def plain(self) -> dict[str, int]:
        """Return all counters, sorted by name."""
        return dict(sorted(self._counted.items()))
