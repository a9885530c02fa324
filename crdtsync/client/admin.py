"""A client of a node's Admin service, on top of a `Client`'s connection."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec
from google.protobuf.message import Message

from crdtsync.client.core.decode import read
from crdtsync.client.core.failures import CallFailed
from crdtsync.client.core.retry import Call
from crdtsync.client.sync.connection import connection_of
from crdtsync.config import milliseconds
from crdtsync.encryption import Keys, open_plaintext
from crdtsync.errors import BadFrame, DeadlineExceeded, Unreachable
from crdtsync.transport.pb import admin_pb2 as pb

if TYPE_CHECKING:
    from crdtsync.client.sync.client import Client

SERVICE = "/crdtsync.v1.Admin/"
CHUNK = 256 * 1024  # bytes of a backup file per message
# Seconds allowed on top of a call's own wait, since the node's replication thread may be busy before and after it.
BUSY_TIMEOUT = 25.0
VOTE_TIMEOUT = 5.0  # seconds that members have to vote
MAY_CONTINUE = "It may have received the request and may still be working on it."
# These continue if the caller disconnects.
MUTATING = (
    "Join", "Leave", "Evict", "ChangeBuckets", "SetWorkers", "ReplayRescue", "DropRescue", "Stop", "ChangeAccess",
    "Compact",
)  # fmt: skip
M = TypeVar("M", bound=Message)
T = TypeVar("T")


class AdminClient:
    """The Admin service of one node. Every call can raise the node's error, Unreachable or Denied."""

    def __init__(self, client: Client) -> None:
        self._conn = connection_of(client)
        self.unanswered = False  # a request that changes the node may still be running there

    def _call(self, method: str, request: Message, kind: type[M], timeout: float | None = None) -> M:
        """Make one call. `timeout` (seconds) is for calls that wait on the node."""
        call = Call(SERVICE + method, request.SerializeToString(), patient=True)
        caller = self._conn.caller
        self.unanswered = method in MUTATING
        try:
            answered = self._conn.run(caller.make(call, timeout))
        except (Unreachable, DeadlineExceeded) as error:
            failure = error.__cause__
            if self.unanswered and isinstance(failure, CallFailed) and failure.maybe_applied:
                error.changed = MAY_CONTINUE
            raise self._explain(error) from None
        self.unanswered = False
        return read(kind, answered.answers[0])

    def status(self) -> dict[str, Any]:
        """Return the node's `Node.status()`."""
        return _read_json(self._call("Status", pb.StatusRequest(), pb.StatusResponse).json, dict[str, Any])

    def members(self) -> list[dict[str, Any]]:
        """Return the member records that the node knows, sorted by name."""
        members = self._call("Members", pb.MembersRequest(), pb.MembersResponse).members
        return [
            {"node": each.node, "state": each.state, "epoch": each.epoch, "address": each.address} for each in members
        ]

    def join(self, addresses: list[str], timeout: float) -> str:
        """Make the node dial these addresses and join through them. Return its resulting state."""
        request = pb.JoinClusterRequest(addresses=addresses, timeout_ms=milliseconds(timeout))
        return self._call("Join", request, pb.JoinClusterResponse, timeout + BUSY_TIMEOUT).state

    def leave(self, timeout: float, force: bool = False) -> None:
        """Make the node leave its cluster gracefully."""
        request = pb.LeaveRequest(timeout_ms=milliseconds(timeout), force=force)
        self._call("Leave", request, pb.LeaveResponse, timeout + BUSY_TIMEOUT)

    def evict(self, node: str, force: bool) -> None:
        """Permanently remove a member from the cluster."""
        self._call("Evict", pb.EvictRequest(node=node, force=force), pb.EvictResponse, VOTE_TIMEOUT + BUSY_TIMEOUT)

    def revoke(self, node: str) -> bool:
        """Evict a node without a vote, and return whether its certificates have been revoked too."""
        request = pb.EvictRequest(node=node, force=True, revoke=True)
        return self._call("Evict", request, pb.EvictResponse, VOTE_TIMEOUT + BUSY_TIMEOUT).revoked

    def change_buckets(self, add: Sequence[str], drop: Sequence[str], force: bool) -> list[str]:
        """Start a change of the buckets that the node holds, and return its new patterns."""
        request = pb.ChangeBucketsRequest(add=add, drop=drop, force=force)
        return list(self._call("ChangeBuckets", request, pb.ChangeBucketsResponse, BUSY_TIMEOUT).patterns)

    def set_workers(self, count: int) -> None:
        """Start a change of the number of the node's workers."""
        self._call("SetWorkers", pb.SetWorkersRequest(count=count), pb.SetWorkersResponse, BUSY_TIMEOUT)

    def rescue(self, contents: bool) -> list[dict[str, Any]]:
        """List the rescue files, with their objects if `contents` is set."""
        answer = self._call("ListRescue", pb.ListRescueRequest(contents=contents), pb.ListRescueResponse)
        return _read_json(answer.json, list[dict[str, Any]])

    def replay(self, name: str, timeout: float) -> dict[str, int]:
        """Apply the writes of a rescue file. Return how many were applied and skipped."""
        answer = self._call("ReplayRescue", pb.ReplayRescueRequest(name=name), pb.ReplayRescueResponse, timeout)
        return {"applied": answer.applied, "skipped": answer.skipped}

    def drop(self, name: str) -> None:
        """Delete a rescue file."""
        self._call("DropRescue", pb.DropRescueRequest(name=name), pb.DropRescueResponse)

    def backup(self, since: str, parent: str, without_workers: bool = False) -> Iterator[bytes]:
        """Stream an online backup. For an incremental one, `since` and `parent` are the token and id of its base."""
        request = pb.BackupRequest(since=since, parent=parent, without_workers=without_workers).SerializeToString()
        with self._stream_errors():
            for data in self._conn.answers(self._conn.caller.nodes.current, SERVICE + "Backup", request):
                yield read(pb.BackupChunk, data).data

    def merge(self, paths: Sequence[Path], on_progress: Callable[[int], None], keys: Keys = ()) -> dict[str, int]:
        """Merge backup files into the node, decrypted with `keys`. `on_progress` receives the bytes sent so far."""
        self.unanswered = True
        with self._stream_errors():
            chunks = _chunks(paths, on_progress, keys)
            answer = self._conn.answer(self._conn.caller.nodes.current, SERVICE + "Restore", chunks)
        self.unanswered = False
        return _read_json(read(pb.RestoreResponse, answer).json, dict[str, int])

    def compact(self, timeout: float) -> dict[str, Any]:
        """Make the node shrink its row table. Return `before_bytes`, `after_bytes` and `seconds`."""
        answer = self._call("Compact", pb.CompactRequest(), pb.CompactResponse, timeout)
        return {"before_bytes": answer.before_bytes, "after_bytes": answer.after_bytes, "seconds": answer.seconds}

    def access(self) -> dict[str, Any]:
        """Return `enabled`, `users`, `roles`, `tokens` and `blocked`."""
        return _read_json(self._call("GetAccess", pb.GetAccessRequest(), pb.GetAccessResponse).json, dict[str, Any])

    def change_access(self, **change: Any) -> pb.ChangeAccessResponse:
        """Make one change, given as a field of ChangeAccessRequest."""
        return self._call("ChangeAccess", pb.ChangeAccessRequest(**change), pb.ChangeAccessResponse)

    def audit_tail(self, **filters: Any) -> list[dict[str, Any]]:
        """Return the last entries of the audit log, oldest first. `filters` are the fields of TailAuditRequest."""
        answer = self._call("TailAudit", pb.TailAuditRequest(**filters), pb.TailAuditResponse, self._audit_timeout)
        return _read_json(answer.json, list[dict[str, Any]])

    def audit_verify(self, anchors: Sequence[dict[str, Any]] = ()) -> list[dict[str, Any]]:
        """Return a report on each audit chain. An anchor has the node, chain, seq and hash of an earlier report."""
        request = pb.VerifyAuditRequest(anchors=anchors)
        answer = self._call("VerifyAudit", request, pb.VerifyAuditResponse, self._audit_timeout)
        return _read_json(answer.json, list[dict[str, Any]])

    @property
    def _audit_timeout(self) -> float:
        return self._conn.caller.config.timeout + BUSY_TIMEOUT  # the node may read the whole log

    @contextmanager
    def _stream_errors(self) -> Iterator[None]:
        """Translate the failure of a streaming call. It is not retried: that is up to the caller."""
        try:
            yield
        except CallFailed as failure:
            changed = MAY_CONTINUE if self.unanswered and failure.maybe_applied else None
            error = failure.error or Unreachable(f"{self._conn.caller.nodes.current}: {failure.text}.", changed=changed)
            raise self._conn.caller.counters.of(self._explain(error)) from None

    def _explain(self, error: Exception) -> Exception:
        """Explain the error if the address has the Data service but no Admin service."""
        if not isinstance(error, Unreachable) or "does not serve" not in error.message:
            return error
        return Unreachable(
            f"{self._conn.caller.nodes.current} serves programs, not operators.",
            hint="Name the node's directory, or the address that it was given with --admin.",
        )

    def stop(self) -> None:
        """Make the node's process flush and exit."""
        self._call("Stop", pb.StopRequest(), pb.StopResponse)


def _read_json(text: str, kind: type[T]) -> T:
    """Parse a JSON response. Raises BadFrame."""
    try:
        return msgspec.convert(json.loads(text), kind)
    except (ValueError, RecursionError) as error:
        raise BadFrame(f"The node returned unexpected JSON: {error}.") from None


def _chunks(paths: Sequence[Path], on_progress: Callable[[int], None], keys: Keys) -> Iterator[bytes]:
    """Yield the files as Restore requests, each file ending with a `last` chunk."""
    sent = 0
    for path in paths:
        with open_plaintext(path, keys) as file:
            while data := file.read(CHUNK):
                yield pb.RestoreChunk(data=data).SerializeToString()
                sent += len(data)
                on_progress(sent)
        yield pb.RestoreChunk(last=True).SerializeToString()
