"""Decodes Operation messages into the operations of a batch, with the same validation as handles."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from google.protobuf.message import DecodeError
from msgspec import Struct

from crdtsync.config import ClusterSettings
from crdtsync.datatypes import large_strings, lwwregister
from crdtsync.datatypes.registry import BY_NAME, UNTYPED, VERBS
from crdtsync.errors import BadRequest, BatchTooLarge, CrdtsyncError, ValueTooLarge
from crdtsync.handles.base import Operation
from crdtsync.handles.batches import OPERATION_BYTES
from crdtsync.kernels import RequestReader
from crdtsync.rows import hub_keys, txn
from crdtsync.rows.amounts import STEP_MAX, check_step
from crdtsync.rows.keys import Place, check_field
from crdtsync.rows.txn import Verb
from crdtsync.service.places import Places
from crdtsync.service.values import Limits, at, read_value
from crdtsync.transport.pb import data_pb2 as pb

NONE = object()  # marks a no-op: an increment of 0, or an update without elements
Reader = Callable[[pb.Operation], Any]


class Batch(Struct, gc=False):
    """A decoded ApplyRequest."""

    operations: list[Operation]
    bucket: str
    request_id: str
    sync: bool
    after: str
    without_token: bool
    instance: int


class Operations:
    """Decodes the operations of one node's Apply requests."""

    def __init__(self, cluster: ClusterSettings, places: Places) -> None:
        self._places, self._most = places, cluster.batch_bytes_max // OPERATION_BYTES
        self._key_max = cluster.key_bytes_max
        self._limits = Limits(cluster.depth_max, cluster.value_bytes_max)
        self._readers: dict[str, Reader] = {
            txn.NOTHING: _nothing,
            txn.GROWTH: _growth,
            txn.STEP: _step,
            txn.ELEMENT: self._element,
            txn.ELEMENTS: self._elements,
            txn.VALUE: self._value,
            txn.ARGUMENTS: self._arguments,
            txn.FIELD: self._field,
        }
        # verb name -> (verb, required type byte of its place, decoder of its argument)
        self._verbs: dict[str, tuple[Verb, bytes, Reader]] = {
            verb.name: (verb, info.code, self._readers[verb.takes]) for info in BY_NAME.values() for verb in info.verbs
        }
        self.reader = RequestReader(
            {verb: code for verb, code, _ in self._verbs.values()} | dict.fromkeys(UNTYPED.values()),
            {name: info.code for name, info in BY_NAME.items()},
            places.cache, cluster.depth_max, cluster.value_bytes_max, self._most,
        )  # fmt: skip
        self._verbs[large_strings.SET.name] = large_strings.SET._replace(run=_set_large), lwwregister.CODE, self._large
        self._large_limits = Limits(cluster.depth_max, large_strings.payload_bytes_max(cluster.value_bytes_max))

    def read(self, data: bytes, work_max: int = sys.maxsize) -> Batch | None:
        """Decode an ApplyRequest without its message object.

        Return None if the request is invalid or unusually encoded; `parse` then decodes it or raises the error. Also
        return None if it is more work than the generated code has with a request of `work_max` bytes.
        """
        if (split := self.reader.operations(data)) is None:
            return None
        fields, operations, undecoded, weight = split
        if weight > work_max and len(data) > work_max:
            return None
        if not undecoded:
            return Batch(operations, *fields)
        try:
            for number in undecoded:
                operations[number] = self._operation(pb.Operation.FromString(operations[number]))
        except (CrdtsyncError, DecodeError):
            return None
        return Batch([operation for operation in operations if operation[2] is not NONE], *fields)

    def parse(self, request: pb.ApplyRequest) -> Batch:
        """Decode any request. Raises as `of`."""
        return Batch(
            self.of(request.operations), request.bucket, request.request_id, request.sync, request.after,
            request.without_token, request.instance,
        )  # fmt: skip

    def of(self, messages: Any) -> list[Operation]:
        """Decode the operations of a parsed request.

        Raises BadRequest, InvalidKey, InvalidValue, ValueTooLarge, NegativeStep, CounterOverflow or BatchTooLarge. The
        message gives the position in the request.
        """
        if len(messages) > self._most:
            raise BatchTooLarge.fitting(
                f"A batch of {len(messages):,} operations; {self._most:,} are possible.", self._most
            )
        found: list[Operation] = []
        for number, message in enumerate(messages):
            try:
                operation = self._operation(message)
            except CrdtsyncError as error:
                inner = "." if error.message.startswith(("argument", "place.")) else ": "
                raise at(f"operations[{number}]", error, inner) from None
            if operation[2] is not NONE:
                found.append(operation)
        return found

    def _operation(self, message: pb.Operation) -> Operation:
        known = self._verbs.get(message.verb)
        if known is None:
            return self._untyped(message)
        verb, code, argument_of = known
        place = self._places.of(message.place)
        if place.code != code:
            raise BadRequest(f"{verb.name} on a place of type {message.place.type}.")
        return verb, place, argument_of(message)

    def _untyped(self, message: pb.Operation) -> Operation:
        """Decode an operation that accepts a place of any type, or without one (everything in a key or field)."""
        verb = UNTYPED.get(message.verb)
        if verb is None:
            raise BadRequest(f"There is no verb {message.verb[:64]!r}.", hint=f"Verbs are {', '.join(VERBS)}.")
        return verb, self._places.any(message.place), self._readers[verb.takes](message)

    def element(self, message: pb.Value, where: str) -> bytes:
        """Return the canonical bytes of a queried element. Raises InvalidValue or ValueTooLarge."""
        return self._limits.element(message, where)

    def _element(self, message: pb.Operation) -> bytes:
        return self._limits.element(message.argument, "argument")

    def _value(self, message: pb.Operation) -> bytes:
        return self._limits.payload(message.argument, "argument")

    def _large(self, message: pb.Operation) -> bytes:
        payload = self._large_limits.payload(message.argument, "argument")
        if not large_strings.size_of(payload, self._limits.bytes_max):
            raise BadRequest("argument is no text or bytes beyond value_bytes_max.", hint="Use lwwregister.set.")
        return payload

    def _elements(self, message: pb.Operation) -> Any:
        if not message.HasField("arguments"):
            raise BadRequest("arguments are not set.", hint="An update takes its elements in arguments.")
        element = self._limits.element
        elements = [element(each, f"arguments[{number}]") for number, each in enumerate(message.arguments.values)]
        return list(dict.fromkeys(elements)) or NONE

    def _arguments(self, message: pb.Operation) -> list[bytes]:
        if not message.HasField("arguments"):
            raise BadRequest("arguments are not set.", hint="docs/guide/types.md lists each verb's arguments.")
        payload = self._limits.payload
        return [payload(each, f"arguments[{number}]") for number, each in enumerate(message.arguments.values)]

    def _field(self, message: pb.Operation) -> bytes:
        value = read_value(message.argument, "argument")
        try:
            return check_field(value, self._key_max)
        except CrdtsyncError as error:
            raise at("argument", error) from None


def _set_large(transaction: txn.Txn, place: Place, payload: bytes) -> None:
    """Write a large string, unless it is a field of a hub's record. The hub stores its large values in its own way."""
    if place.levels and hub_keys.entity_of(transaction.get, place.prefix):
        message = f"{place.name!r} is a record of the hub, whose fields cannot take {len(payload):,} bytes."
        raise ValueTooLarge(message, hint="Write the value in one of the hub's systems.")
    lwwregister.write(transaction, place, payload)


# An unset argument reads as a Value without a kind, which every decoder rejects.


def _growth(message: pb.Operation) -> Any:
    return _checked_step(message, 0)


def _step(message: pb.Operation) -> Any:
    return _checked_step(message, -STEP_MAX)


def _checked_step(message: pb.Operation, least: int) -> Any:
    value = read_value(message.argument, "argument")
    try:
        return check_step(value, least) or NONE
    except CrdtsyncError as error:
        raise at("argument", error) from None


def _nothing(message: pb.Operation) -> None:
    if message.WhichOneof("takes") is not None:
        raise BadRequest("argument is set, but the verb takes none.")
