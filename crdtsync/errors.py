"""All errors that crdtsync raises, in four families by who has to act.

    CrdtsyncError
    |- Misuse            the call is invalid: fix the call
    |- EnvironmentFault  a problem with the disk, memory, time or the cluster: fix it and retry
    |- PeerFault         another node violated the protocol: nothing was changed on this node
    '- InternalError     a bug in crdtsync: please report it

Each class has a ``hint`` (what to do next), ``changed`` (what had taken effect when it was raised) and an ``exit_code``
for the command line. ``counter`` is the name under which ``Node.status()["counters"]`` counts errors of the class.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Self


class CrdtsyncError(Exception):
    """Base class of all errors raised by crdtsync."""

    hint: str = ""
    changed: str = "Nothing was changed."
    exit_code: int = 1
    counted = False  # set once a store or node has counted and logged it, so that outer layers do not again

    def __init__(self, message: str, *, hint: str | None = None, changed: str | None = None) -> None:
        super().__init__(message)
        self.message = message
        if hint is not None:
            self.hint = hint
        if changed is not None:
            self.changed = changed

    def __str__(self) -> str:
        return " ".join(part for part in (self.message, self.changed, self.hint) if part)

    @property
    def counter(self) -> str:
        """The name under which errors of this class are counted: ``FieldTypeError`` -> ``field_type_error``."""
        return counter_name(type(self))


def counter_name(error: type[CrdtsyncError]) -> str:
    """Return the name of an error class in ``snake_case``, its key in ``status()["counters"]``."""
    return re.sub(r"(?<!^)(?=[A-Z])", "_", error.__name__).lower()


# ---- the four families -------------------------------------------------------------------------------------------


class Misuse(CrdtsyncError):
    """The call is invalid."""

    exit_code = 2


class EnvironmentFault(CrdtsyncError):
    """A problem with the disk, memory, time or the cluster prevents the call."""


class PeerFault(CrdtsyncError):
    """Another node violated the protocol."""

    hint = "The peer runs a different version, has faulty memory, or is not a crdtsync node."


class InternalError(CrdtsyncError):
    """An internal invariant does not hold."""

    hint = "This is a bug in crdtsync: please report it with the log."


# ---- misuse --------------------------------------------------------------------------------------------------------


class InvalidKey(Misuse, ValueError):
    """A key, field name, bucket name, node name or request id is empty, too long, not UTF-8, or contains NUL."""

    exit_code = 5


class InvalidValue(Misuse, TypeError):
    """A value cannot be stored: its type is unsupported, or it is NaN, nested too deeply or cyclic.

    A hub also raises it for a write that breaks the rules of one of its records.
    """

    hint = (
        "Supported values are None, bool, numbers, str, bytes, UUID, dates, times, timedelta, Enums, and lists, "
        "tuples, sets, dicts with str keys and dataclasses of those."
    )
    exit_code = 5


class ValueTooLarge(Misuse, ValueError):
    """A value, set element or row exceeds its size limit."""

    exit_code = 5


class FieldTypeError(Misuse, TypeError):
    """A write to a map field uses a different type than the one the field holds."""

    hint = "Remove the field first, or use another field name."


class CounterOverflow(Misuse, OverflowError):
    """An increment, or the counter cell (one writer's subtotal) that it is added to, would exceed 2^63 - 1."""

    hint = "Spread the sum over several counters. A reset frees room only once it is replicated and garbage-collected."


class NegativeStep(Misuse, ValueError):
    """A negative amount was given to a counter that only grows."""

    hint = "Use a pncounter to count down."


class BatchTooLarge(Misuse):
    """A batch is larger than ``batch_bytes_max``."""

    hint = "Split the batch, or raise batch_bytes_max (it must stay below part_bytes_max on every node)."

    @classmethod
    def fitting(cls, message: str, rows: float) -> BatchTooLarge:
        """Create the error with a suggested batch size, given that about `rows` rows would have fitted."""
        return cls(message, hint=f"Write about {max(1, int(rows * 0.75)):,} at a time. {cls.hint}")


class BatchMisuse(Misuse):
    """A batch spans two buckets, is used after it ended, or has a request id that was used for other operations."""


class ConsumerMisuse(Misuse):
    """A consumer is reopened with a different prefix, has an invalid option, or commits another consumer's batch."""


class QueryError(Misuse, ValueError):
    """A query is not valid SQL, names something that does not exist, or is given the wrong parameters."""

    hint = "See docs/guide/queries.md."

    @property
    def place(self) -> tuple[int, int] | None:
        """The line and column of the query that the error points at, counted from 1."""
        match = re.match(r"Line (\d+), column (\d+), ", self.message)
        return None if match is None else (int(match[1]), int(match[2]))


class QueryTooLarge(Misuse):
    """A query or its result needs more memory than ``query_bytes_max``, or does not fit into a response."""

    hint = "Select fewer rows or columns, or raise query_bytes_max."


class SignalMisuse(Misuse):
    """A signal handler or `__del__` method has interrupted a call on the node, and then tries to write or to wait."""

    hint = "Queue the work (for example in a queue.SimpleQueue) and do it afterwards or in another thread."


class Closed(Misuse):
    """The node or store has been closed."""

    hint = "Open it again with crdtsync.open()."


class Forked(Misuse):
    """A forked child uses a node that its parent opened."""

    hint = "Open the store with shared=True, or only after the fork."


class InvalidToken(Misuse, ValueError):
    """A token is malformed or comes from another cluster."""

    exit_code = 5


class ConfigError(Misuse, ValueError):
    """A setting is unknown, of the wrong type, out of range, or contradicts another."""


class InsecureAddress(ConfigError):
    """A non-loopback address is used without TLS."""

    hint = (
        "Set tls_ca, tls_cert and tls_key, listen on 127.0.0.1 or [::1], or allow plaintext with insecure=True or "
        "--insecure."
    )


class FileThere(Misuse, FileExistsError):
    """The file to be written already exists."""

    hint = "Choose another path, or overwrite the file with --force."


class CertificateError(ConfigError):
    """A TLS file is unreadable, invalid or expired, or does not match the other TLS files."""

    hint = "Check it with `crdtsync tls inspect FILE ...`; docs/guide/security.md explains how to create certificates."


class BadRequest(Misuse, ValueError):
    """A network request cannot be decoded, lacks a required field, or has conflicting fields."""

    hint = "Check that the caller was built from this version's proto/data.proto and proto/admin.proto."
    exit_code = 5


class NotOffered(Misuse):
    """The server does not offer the requested service or method."""


class MembershipMisuse(Misuse):
    """A join, leave, eviction or rescue operation is not possible in the current state."""


class LastHolder(Misuse):
    """A node is asked to drop a bucket, or to leave, while no other member holds that bucket."""

    hint = "Add the bucket to another member first, or use force to delete its data permanently."


class BackupMismatch(Misuse):
    """The files are not a full backup followed by its incremental backups, or do not match the store's contents."""


# ---- environment ---------------------------------------------------------------------------------------------------


class ExtraMissing(EnvironmentFault, ImportError):
    """An optional package that this feature needs is not installed."""


class StoreInUse(EnvironmentFault):
    """The directory is already open, in another process or in this one."""

    hint = "Stop the other process first. Programs can use one directory together if each opens it with shared=True."


class StoreUnavailable(EnvironmentFault):
    """The operating system refuses something that the store needs, such as a file lock. The files are not corrupt."""

    hint = "Fix that cause and open the store again; `crdtsync doctor DIR` checks the directory."


class FileInUse(EnvironmentFault):
    """Another import or export is using the same file."""

    hint = "Wait until it has finished."


class ForeignDirectory(EnvironmentFault):
    """The directory contains something other than a crdtsync store."""

    exit_code = 5


class UnsupportedFormat(EnvironmentFault):
    """The directory was written by a newer crdtsync."""

    hint = "Install the crdtsync version that wrote it, or a newer one."
    exit_code = 5


class StoreDamaged(EnvironmentFault):
    """Files of the store are corrupt."""

    hint = (
        "Inspect it with `crdtsync check DIR`. Recover from a peer or a backup, or open with accept_damage=True to "
        "continue with the intact data."
    )
    exit_code = 5


class RowDamaged(EnvironmentFault):
    """A row on disk fails its checksum. The node sets it aside until another node has sent a good copy."""

    hint = "The node requests the row from its peers; try again when status() shows no damaged rows."
    exit_code = 5


class DiskFull(EnvironmentFault):
    """The disk has no space for the write."""

    hint = "Free some disk space. Existing data stays readable, and writes succeed again once there is space."


class JournalFailed(EnvironmentFault):
    """The write-ahead log could not be synced to disk. Writes fail until the store is reopened."""

    hint = "Check the disk, then close and open the node again."
    changed = "Earlier writes are in the write-ahead log, but may not be on disk."


class NotDurable(JournalFailed):
    """A server applied a write but could not sync it to disk, so a crash may undo it."""

    hint = "Check the disk and restart the node; then repeat the write on that node with the same request id."
    changed = "The write is in the write-ahead log, but may not be on disk."


class TableFailed(EnvironmentFault):
    """A checkpoint could not be written to the row table. The write-ahead log still holds the data."""

    hint = "Check the disk; the checkpoint will be retried."
    changed = "Nothing is lost: the write-ahead log holds the data that is missing from the row table."


class Overloaded(EnvironmentFault):
    """A write stalled for ``write_stall_max`` because the write-ahead log or the row table could not keep up."""

    hint = "Write more slowly, or raise dirty_bytes_max."


class ListenFailed(EnvironmentFault):
    """The listen address is in use or does not belong to this machine."""

    hint = "Stop the process that listens there, or choose another address; port 0 picks a free port."
    exit_code = 3


class JoinError(EnvironmentFault):
    """No member admitted this node within ``join_timeout``, or its first copy of the data stalled for that long."""

    hint = "Check that one of the addresses in join= is a running member that this node can reach."
    exit_code = 3


class InvitationRefused(EnvironmentFault):
    """A site cannot join a hub, for example because its invitation has been used, has expired or was altered.

    It is also raised if the server at the invitation's address is not the office (the central site).
    """

    hint = "Get a new one at the office, with `crdtsync hub invite`."
    changed = ""
    exit_code = 4


class ClusterMismatch(EnvironmentFault):
    """Two nodes belong to different clusters or differ in a cluster-wide setting."""

    hint = "A node cannot change clusters: start from an empty directory to join another one."


class WaitTimeout(EnvironmentFault, TimeoutError):
    """A wait timed out."""

    exit_code = 3


class QueryTimeout(EnvironmentFault, TimeoutError):
    """A query was stopped at its time limit."""

    hint = "Add an index (`explain select ...` shows which are used), or raise timeout or query_timeout."
    exit_code = 3


class IndexFailed(EnvironmentFault):
    """The files in which a node keeps its tables for queries cannot be written or read. The store is not affected."""

    hint = "Check the free space and the permissions of the node's directory. The next query builds the index again."


class Unreachable(EnvironmentFault):
    """A client finds no node that responds and serves data, or a member gets no response from another member."""

    hint = "Check that a node with serve= is running at that address and is reachable from here."
    exit_code = 3


class DeadlineExceeded(EnvironmentFault, TimeoutError):
    """A call to a node timed out. The call was either a read, or a write that certainly was not applied."""

    hint = "Try again, or raise timeout."
    exit_code = 3


class OutcomeUnknown(EnvironmentFault):
    """A write was sent to a node but no response arrived, so it may or may not have been applied.

    Only that node knows the outcome; `address` and `node` identify it. To retry, send the same operations to that node,
    in a batch with the error's `bucket` and `request_id`. They are then applied exactly once, whatever happened to the
    first attempt.
    """

    changed = "The write was applied once or not at all."
    exit_code = 3

    def __init__(self, message: str, *, node: str, address: str, bucket: str, request_id: str) -> None:
        super().__init__(
            message, hint=f"Repeat it at {address} with request_id={request_id!r}; that node applies it only once."
        )
        self.node, self.address, self.bucket, self.request_id = node, address, bucket, request_id


class CallFailed(EnvironmentFault):
    """One member called another, and the code that handles the call there raised an exception."""

    hint = "The log of the member that was called has the details."
    changed = "The handler may have done part of its work."


class Denied(EnvironmentFault):
    """A node rejected this client or denied its request."""

    hint = "Check the certificates and the permissions that the node gives this client."
    exit_code = 4


class Unauthenticated(Denied):
    """Access control is on, and a request has no valid token or certificate. gRPC clients receive it as `Denied`."""


class AccessWithdrawn(Denied):
    """An end user is blocked, has no role, or asks for a listing, feed or query with data that they may not read."""

    hint = "Discard the local copy of this data. An administrator can change the rules with `crdtsync access`."


class RefusedRole(Denied):
    """A certificate was used for something that its kind does not allow.

    A client's certificate cannot be used for the Admin service, and an edge node's certificate can be used only for
    replication.
    """

    hint = "Use a certificate from `crdtsync tls client NAME --operator`, or the node's Unix socket on its own machine."


class Revoked(Denied):
    """The certificate belongs to a node that was removed from the cluster."""

    hint = "To join again, the node needs a new certificate. A site gets one with `crdtsync hub invite`."


class Insufficient(EnvironmentFault):
    """A bounded counter holds less than the requested amount."""

    hint = "Increment the counter, or take less."
    key = ""  # the counter's key
    path: tuple[str, ...] = ()  # the counter's path inside the key's map
    amount = 0  # the requested amount
    available = 0  # the counter's value

    def about(self, key: str, path: tuple[str, ...], amount: int, available: int) -> Insufficient:
        """Set the attributes that describe the counter, and return self."""
        self.key, self.path, self.amount, self.available = key, path, amount, available
        return self


class RightsElsewhere(Insufficient):
    """A bounded counter is large enough for the request, but this node's share of it (its rights) is too small.

    The other nodes have not handed over enough of their shares yet.
    """

    hint = "The node has asked for more rights. Try again, or wait longer with timeout=; `rights` shows who has them."


class Conflict(EnvironmentFault):
    """Another writer came between a read and the write that depends on it, in a `transaction` or an `edit`."""

    hint = "Read again, and repeat the change."


class KeyLocked(Conflict):
    """An `edit` or a `replace` has waited too long for other edits of the same key."""

    hint = "Try again. Keep the blocks of `edit` short."
    pause = 0.0  # seconds after which a caller should ask again, to keep its place in the queue

    def retry_after(self, pause: float) -> KeyLocked:
        """Set `pause`, and return self. To be told to wait is ordinary, so it is neither counted nor logged."""
        self.pause, self.counted = pause, True
        return self


class NotPlain(Conflict):
    """The condition `map.require_plain` has found a counter, a set or another type in the map."""

    hint = "Look up the types of the fields, and write each with its own operations."
    counted = True  # it is the answer to a question that `replace` asks, so it is neither counted nor logged


class ReservationEnded(EnvironmentFault):
    """A reservation of a bounded counter is unknown, has expired, or was already committed or released."""

    hint = "Reserve again, with a longer ttl if it expired."


class ReservationElsewhere(EnvironmentFault):
    """A reservation is committed or released on a node other than the one that made it."""

    hint = "Repeat the call on that node. If it stays unreachable, the reservation expires."


class UnsupportedByMember(EnvironmentFault):
    """A write uses a type that a member of the cluster cannot read."""

    hint = "Upgrade that member, or remove it from the cluster."


class TokenLost(EnvironmentFault):
    """A token includes writes that no longer exist, because their node lost them before they were replicated."""

    hint = "Read the current state and continue from a new token."


class TokenTooOld(EnvironmentFault):
    """The changes since a token can no longer be listed.

    Either later deletions have been garbage-collected, or the token includes writes that were lost.
    """

    hint = "Take a new token, read the current state with items(), then watch from that token."


class SlowConsumer(EnvironmentFault):
    """A watcher fell behind by more than ``watch_pending_max`` changes."""

    token = ""  # for a remote watch: the last token that was sent

    hint = "Resume with watch(after=<the last token you handled>)."


class ServerBusy(EnvironmentFault):
    """A server has reached its limit of concurrent calls or watches."""

    hint = "Try again in a moment; calls_max and watchers_max are settings of the server."


class TooManyRequests(ServerBusy):
    """A user has reached ``user_rate_max`` or ``user_streams_max``."""

    hint = "Try again after the seconds in the header Retry-After."
    retry_after = 1  # seconds


class Unavailable(EnvironmentFault):
    """A server is stopping, or cannot be reached."""

    hint = "Try again, or use another node."
    exit_code = 3


class ProviderUnavailable(Unavailable):
    """An end user's token cannot be checked, because the identity provider's keys cannot be fetched."""

    hint = "Try again later with the same token. An operator can check login_keys with `crdtsync doctor`."


class OtherInstance(EnvironmentFault):
    """A call was meant for a different node, or for this node before it restarted."""

    hint = "Identify the node (Describe), wait until it has your writes (WaitFor), then call again."
    exit_code = 3


class BackupDamaged(EnvironmentFault):
    """A backup file is truncated, corrupt or malformed."""

    hint = "Use another copy of the file, or an earlier backup; `crdtsync backup verify` shows which are intact."
    exit_code = 5


class CannotDecrypt(EnvironmentFault):
    """A file that was encrypted with the tool `age` is truncated or altered, or no matching secret key was given."""

    hint = "Pass the file that has its secret key with --identity, or in Python as `identity`."
    exit_code = 5


class BackupExpired(EnvironmentFault):
    """A backup was aborted: it took longer than ``backup_time_max``, or the row table had to grow while it ran."""

    hint = "Write to a faster disk or reader, or raise backup_time_max."


class QuorumMissing(EnvironmentFault):
    """An eviction did not get the votes of more than half of the members. The member being evicted has no vote."""

    hint = "Wait until more members are reachable, or use force=True if you know that they are permanently gone."


class StartingOver(EnvironmentFault):
    """The node is joining, catching up after a start, or replacing its data with another member's (a full resync)."""

    hint = "Wait until status()['state'] is 'member' again."


class BucketNotHeld(EnvironmentFault):
    """This node does not hold the bucket. `holders` names the members that do, as far as this node knows."""

    hint = "Use a node that holds it, or add it to this node with set_buckets() or `crdtsync buckets`."
    bucket = ""
    holders: tuple[str, ...] = ()

    def about(self, bucket: str, holders: Iterable[str] = ()) -> Self:
        """Set the attributes that describe the bucket, and return self."""
        self.bucket, self.holders = bucket, tuple(holders)
        return self


class BucketLoading(BucketNotHeld):
    """The bucket has been assigned to this node, but the node has not finished copying it."""

    hint = "Try again when the copy is complete; sync_now() waits for it."


class BucketReadOnly(Denied):
    """An edge node writes to a bucket, but the role in its certificate only allows it to read that bucket."""

    hint = "Add the bucket to the role's `write` patterns in edge_roles on the servers."


class Offline(EnvironmentFault):
    """A call such as `sync_now` waits to exchange changes, but no other node is reachable or accepts this one."""

    hint = "Check the network and the addresses in join, then try again."
    changed = "Local changes are kept, and are sent when a server can be reached."
    exit_code = 3


class ActorsExhausted(EnvironmentFault):
    """A bucket's version vector is full. Each run of a node that writes to the bucket adds one entry."""

    hint = (
        "Nodes that have written to it since they started can still write. Raise actors_per_part_max on every member, "
        "or use another bucket; see docs/guide/troubleshooting.md."
    )


class ClockExhausted(EnvironmentFault, OverflowError):
    """A write cannot get a timestamp, because the register's timestamp or the local clock has reached the maximum."""

    hint = "A node with a wrong clock wrote it: fix that clock, and use another key or field."


# ---- peer faults ---------------------------------------------------------------------------------------------------


class BadFrame(PeerFault):
    """A message cannot be decoded."""


class OversizedFrame(BadFrame):
    """A frame is larger than ``message_bytes_max``."""

    hint = "Give all members the same message_bytes_max and cluster.part_bytes_max."


class BadTransfer(PeerFault):
    """The rows or version vectors that a peer has sent are inconsistent, or contradict what this node holds."""


class BadRecord(PeerFault):
    """A membership record or announcement is malformed."""


class BadIdentity(PeerFault):
    """A certificate does not name exactly one node, client or operator, or expired after its session began."""

    hint = "Create it with `crdtsync tls node NAME` or `crdtsync tls client NAME`."


class Refused(PeerFault):
    """The other side refused the handshake."""

    hint = ""


# ---- internal errors -----------------------------------------------------------------------------------------------


class InvariantViolated(InternalError):
    """A consistency check between two layers of crdtsync failed."""


# Transient errors: the node is stopping, starting, overloaded or not the one addressed. The call may succeed on another
# node, or later on the same one.
TRANSIENT_ERRORS = (
    Closed,
    Unavailable,
    ServerBusy,
    StartingOver,
    MembershipMisuse,
    NotOffered,
    Overloaded,
    OtherInstance,
    BucketLoading,
)
