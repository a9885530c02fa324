"""The route by which light clients upload their writes. docs/design/light-clients.md explains the protocol."""

from __future__ import annotations

from functools import partial
from itertools import pairwise
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from crdtsync.access import WRITE
from crdtsync.datatypes.registry import BY_NAME, DELETE
from crdtsync.datatypes.uploads import sender_of
from crdtsync.errors import CrdtsyncError, FieldTypeError
from crdtsync.handles.base import Operation
from crdtsync.handles.batches import DEFAULT_BUCKET
from crdtsync.handles.records import FAST
from crdtsync.node import Bucket
from crdtsync.node.light import REFUSING, Intake, Outcome, Write
from crdtsync.rows.keys import MAP, REQUEST_MAX, check_name
from crdtsync.web.api.operations import UPDATE, KeyAction, operations_of
from crdtsync.web.api.places import code_of, place_of
from crdtsync.web.context import Call
from crdtsync.web.failures import Error, bad_request
from crdtsync.web.routing import Routes

WRITES_MAX, OPERATIONS_MAX = 1000, 100
UPLOADABLE = (
    UPDATE,
    "lwwregister.set",
    DELETE.name,
    "pncounter.add",
    "orset.add",
    "orset.discard",
    "gset.add",
    "ledger.post",
    "ledger.count",
)
Number = Annotated[int, Meta(ge=0, le=2**53)]

routes = Routes("data")


class UploadedAction(KeyAction, kw_only=True):
    """`existed`: the client's copy had the key when the write was made."""

    existed: bool = False


class UploadedWrite(Struct, forbid_unknown_fields=True):
    """`operations` are those of a batch, and are atomic. `time_ms` is when they were made, by the server's clock.

    `edits` are the fields that they set and that the client's copy had, each as a key followed by field names.
    """

    seq: Annotated[int, Meta(ge=1, le=2**53)]
    time_ms: Number
    operations: Any  # validated with each write, so that a malformed one does not block the others
    edits: list[tuple[str, ...]] = []


class Upload(Struct, forbid_unknown_fields=True):
    """Nothing is done unless the node has the write `previous`. The client has the outcomes up to `answered`."""

    device: str
    writes: Annotated[list[UploadedWrite], Meta(max_length=WRITES_MAX)]
    bucket: str = DEFAULT_BUCKET
    previous: Number = 0
    answered: Number = 0


class WriteOutcome(Struct, omit_defaults=True):
    """`superseded`: a newer edit or deletion left it without effect. `refused` is final, and has an `error`."""

    seq: int
    status: Annotated[str, Meta(extra_json_schema={"enum": ["applied", "superseded", "refused"]})]
    error: Error | None = None


class Uploaded(Struct):
    """`applied` is the device's last write to the bucket that this node has handled. `now_ms` is the node's time."""

    applied: int
    now_ms: int
    outcomes: list[WriteOutcome]


def sender_for(call: Call, device: str) -> bytes:
    """Return the sender that stands for the caller's device. Raises InvalidKey."""
    return sender_of(call.who, check_name(device, "The device id", REQUEST_MAX).decode())


def now_ms(call: Call) -> int:
    """Return the time by which clients set their offset."""
    return call.node.local.store.hybrid.now_us() // 1000


@routes.post("/sync/upload", WRITE, per_key=True)
def upload_writes(call: Call, body: Upload) -> Uploaded:
    """Apply the numbered writes of a light client, each exactly once on whichever nodes receive it.

    The response is sent once they are on disk. A write that is refused does not stop the others. After an error
    response, send all of them again.
    """
    numbers = [body.previous, *(write.seq for write in body.writes)]
    if any(earlier >= later for earlier, later in pairwise(numbers)):
        raise bad_request("The `seq` of the writes must ascend, and exceed `previous`.")
    bucket = call.node.bucket(body.bucket)
    intake = Intake(call.node.local, bucket.name, sender_for(call, body.device))
    scope = call.guard.scope(call.principal, bucket.name, WRITE)
    may_write = bool(scope.prefixes) or scope.hub
    writes = [_prepare(call, bucket, write, may_write) for write in body.writes]
    outcomes = intake.take(writes, body.previous, body.answered, may_write)
    for write, outcome in zip(writes, outcomes, strict=False):
        if outcome.status == "applied" and write.operations:
            call.guard.wrote(call.principal, bucket.name, write.operations[0][1].name)
    applied = intake.applied()
    call.node.local.wait_durable()
    return Uploaded(applied, now_ms(call), [_outcome(each) for each in outcomes])


def _outcome(outcome: Outcome) -> WriteOutcome:
    refusal = outcome.refusal
    error = None if refusal is None else Error(refusal.name, refusal.message, refusal.hint, "Nothing was changed.")
    return WriteOutcome(outcome.number, outcome.status, error)


def _prepare(call: Call, bucket: Bucket, write: UploadedWrite, may_write: bool) -> Write:
    """Return a write with its operations, or with the error that refuses it."""
    try:
        actions = _actions(write)
        for action in actions:
            call.guard.check(call.principal, WRITE, bucket.name, action.key)
        if not may_write:  # the caller has gained the permission only just now
            raise call.guard.denied(call.principal, WRITE, bucket.name, actions[0].key)
        operations = [operation for action in actions for operation in _operations(bucket, action)]
    except CrdtsyncError as error:
        if type(error) not in REFUSING:
            raise
        return Write(write.seq, write.time_ms, error=error)
    existing = frozenset([*((action.key,) for action in actions if action.existed), *write.edits])
    return Write(write.seq, write.time_ms, operations, existing, partial(_check_types, bucket, actions))


def _actions(write: UploadedWrite) -> list[UploadedAction]:
    try:
        actions = msgspec.convert(write.operations, list[UploadedAction])
    except (msgspec.ValidationError, UnicodeError) as error:
        raise bad_request(f"The operations are invalid: {error}.") from None
    if not 1 <= len(actions) <= OPERATIONS_MAX:
        raise bad_request(f"A write has {len(actions):,} operations; it may have 1 to {OPERATIONS_MAX}.")
    for action in actions:
        check_name(action.key)
        if action.op not in UPLOADABLE:
            raise bad_request(f"{action.op[:64]!r} cannot be uploaded.", f"Operations are {', '.join(UPLOADABLE)}.")
        if action.ttl is not None:
            raise bad_request("An uploaded operation takes no `ttl`.", "Set the expiry with POST /api/v1/keys/KEY.")
    return actions


def _operations(bucket: Bucket, action: UploadedAction) -> list[Operation]:
    return FAST.expanded(operations_of(bucket, action.key, action))


def _check_types(bucket: Bucket, actions: list[UploadedAction]) -> None:
    """Refuse to give a key a second type, which would hide the first from the client. Raises FieldTypeError."""
    changed: set[str] = set()  # keys whose stored type the write may have changed
    for action in actions:
        if action.op != DELETE.name and action.key not in changed:
            _check_type(bucket, action.key, MAP if action.field != () else code_of(action.op.partition(".")[0]))
        changed.add(action.key)


def _check_type(bucket: Bucket, key: str, code: bytes) -> None:
    if bucket.exists(place_of(bucket, key, (), code)) or not bucket.exists(place_of(bucket, key, (), b"")):
        return
    held = next(name for name, info in BY_NAME.items() if bucket.exists(place_of(bucket, key, (), info.code)))
    if code != MAP or held != "lwwregister" or bucket.lwwregister(key).value != {}:  # how PUT stores an empty record
        raise FieldTypeError(
            f"The key {key!r} holds a {held}.", hint="Use an operation of that type, or delete the key."
        )
