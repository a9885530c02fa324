"""Carries an operation over to a hub's partitions, each of which is a hub on a bucket of its own."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from crdtsync import errors
from crdtsync.hub.kit import codec
from crdtsync.hub.kit.shares import partition_of
from crdtsync.hub.operations.description import Description, describe
from crdtsync.hub.operations.errors import NotFound, Rejected
from crdtsync.hub.stages.partitions.exchange import reachable_holders
from crdtsync.hub.store import state
from crdtsync.hub.store.state import State

if TYPE_CHECKING:
    from crdtsync import Node

T = TypeVar("T")

CALL_SECONDS = 10.0  # on top of an operation's own `wait`
REFUSALS = {"NotFound": NotFound, "Rejected": Rejected}


def partition_state(store: State, number: int) -> State:
    """Raises NotFound if the hub has no such partition."""
    count = describe(store).partition_count
    if not 0 <= number < count:
        hint = f"They are numbered from 0 to {count - 1}." if count else "None of its entities has `partitions`."
        raise NotFound(f"The hub has no partition {number}.", hint=hint)
    return State(store.node, state.partition_bucket(store.name, number))


def partition_of_record(hub: Description, name: str) -> int | None:
    """Return the partition of the record `entity:key`, or None if the main hub has it."""
    entity, _, key = name.partition(":")
    return partition_of(key, hub.partitions[entity]) if key and entity in hub.partitions else None


def partitions_with(hub: Description, name: str) -> range:
    """Those that run a flow, or any flow of a system.  All, for an empty name."""
    flows = [flow for flow in hub.partitioned_flows if name in ("", flow.name, flow.system)]
    return range(max((hub.partitions[flow.entity] for flow in flows), default=0))


def in_partition(store: State, number: int, operation: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
    """Call `operation` with a partition's state.  A node that does not hold it asks one that does; see `answer`."""
    bucket = state.partition_bucket(store.name, number)
    try:
        return operation(State(store.node, bucket), *arguments, **options)
    except errors.BucketNotHeld as error:
        if not hasattr(store.node, "call"):  # a client has tried the holders itself
            raise
        failure: errors.CrdtsyncError = error
    request = codec.pack([number, operation.__name__, arguments, options])
    for member in reachable_holders(store.node, bucket):
        try:
            packed = store.node.call(
                member, call_name(store.name), request, timeout=CALL_SECONDS + options.get("wait", 0)
            )
        except errors.CrdtsyncError as error:
            failure = error
            continue
        outcome, result = codec.unpack(packed)
        if outcome in REFUSALS:
            raise REFUSALS[outcome](result[0], hint=result[1])
        found: T = result
        return found
    raise failure


def everywhere(store: State, operation: Callable[..., T], /, *arguments: Any) -> list[T]:
    """Call `operation` with the state of a hub, and with that of each of its partitions."""
    numbers = range(describe(store).partition_count)
    return [operation(store, *arguments), *(in_partition(store, each, operation, *arguments) for each in numbers)]


def call_name(bucket: str) -> str:
    return f"hub/{bucket}/operation"


def answer(node: Node, bucket: str, operations: Mapping[str, Callable[..., Any]], request: bytes) -> bytes:
    """Carry out the request of another node's `in_partition`."""
    number, name, arguments, options = codec.unpack(request)
    store = State(node, state.partition_bucket(bucket, number))
    try:
        return codec.pack(["ok", operations[name](store, *arguments, **options)])
    except (NotFound, Rejected) as error:
        return codec.pack([type(error).__name__, [error.message, error.hint]])
