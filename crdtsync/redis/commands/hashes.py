"""Commands for hashes, which are the store's maps. A field that holds a null is absent."""

from __future__ import annotations

import math
from contextlib import suppress
from itertools import chain
from typing import Any

from crdtsync.errors import FieldTypeError, InvalidKey, InvalidValue
from crdtsync.redis import hub_records, names, scalars, text
from crdtsync.redis.commands.arguments import (
    sample,
    to_cursor,
    to_float,
    to_integer,
    to_paired_sample,
    to_scan_options,
    wrong_arity,
)
from crdtsync.redis.commands.spec import KEY, Group
from crdtsync.redis.commands.strings import CELL_LIMIT, ONE_NODE
from crdtsync.redis.contents import items_of
from crdtsync.redis.keyspace import HASH, Keyspace
from crdtsync.redis.members import Fields
from crdtsync.redis.parser import Request
from crdtsync.redis.replies import OK, ONE, RESP3, ZERO, ErrorReply, array, bulk, bulks, integer, shown
from crdtsync.redis.transaction import Transaction
from crdtsync.rows import values

HASHES = Group("Hashes")


def _hash(space: Keyspace, key: bytes) -> bytes:
    head = space.key(key)
    space.holds(head, HASH)
    return head


def _hash_to_write(space: Transaction, key: bytes, creates: bool = True) -> bytes:
    head = space.key_to_write(key, spares_fields=True) if creates else space.key_to_change(key)
    space.holds(head, HASH)
    return head


def _text(space: Keyspace, head: bytes, field: bytes) -> bytes | None:
    scope = space.field(head, field)
    return scalars.text_in(space.field_rows(head, scope), len(scope))


# -- reading


@HASHES.reader("HGET", 3)
def hget(space: Keyspace, request: Request) -> bytes:
    return space.session.protocol.optional(_text(space, _hash(space, request[1]), request[2]))


@HASHES.reader("HMGET", -3)
def hmget(space: Keyspace, request: Request) -> bytes:
    head = _hash(space, request[1])
    return array(space.session.protocol.optional(_text(space, head, field)) for field in request[2:])


@HASHES.reader("HEXISTS", 3)
def hexists(space: Keyspace, request: Request) -> bytes:
    return ZERO if _text(space, _hash(space, request[1]), request[2]) is None else ONE


@HASHES.reader("HSTRLEN", 3)
def hstrlen(space: Keyspace, request: Request) -> bytes:
    return integer(len(_text(space, _hash(space, request[1]), request[2]) or b""))


@HASHES.reader("HGETALL", 2)
def hgetall(space: Keyspace, request: Request) -> bytes:
    items = list(chain.from_iterable(items_of(space, space.key(request[1]))))
    return bulks(items, b"%" if space.session.protocol is RESP3 else b"*")


@HASHES.reader("HKEYS", 2)
def hkeys(space: Keyspace, request: Request) -> bytes:
    return bulks([field for field, _ in items_of(space, space.key(request[1]))])


@HASHES.reader("HVALS", 2)
def hvals(space: Keyspace, request: Request) -> bytes:
    return bulks([data for _, data in items_of(space, space.key(request[1]))])


@HASHES.reader("HLEN", 2)
def hlen(space: Keyspace, request: Request) -> bytes:
    return integer(len(space.index(Fields, space.key(request[1]), HASH)))


@HASHES.reader("HRANDFIELD", -2)
def hrandfield(space: Keyspace, request: Request) -> bytes:
    count, head, protocol = to_paired_sample(request, b"WITHVALUES"), space.key(request[1]), space.session.protocol
    scopes = sample(space.index(Fields, head, HASH).names, 1 if count is None else count)
    fields = (space.original(scope, len(head + HASH)) or b"" for scope in scopes)
    if len(request) < 4:
        return protocol.optional(next(fields, None)) if count is None else array(map(bulk, fields))
    chosen = ((field, _text(space, head, field) or b"") for field in fields)
    if protocol is RESP3:
        return array(array(map(bulk, item)) for item in chosen)
    return array(bulk(each) for item in chosen for each in item)


@HASHES.reader("HSCAN", -3)
def hscan(space: Keyspace, request: Request) -> bytes:
    cursor, head = to_cursor(request[2]), space.key(request[1])
    if not space.holds(head, HASH):
        return array([bulk(b"0"), array([])])
    options, cursors = to_scan_options(request[3:], of_keys=False), space.session.shared.cursors
    scan = space.database.name, head + HASH
    page = space.page(head + HASH, len(head + HASH), cursors.position(scan, cursor), options.size)
    items = ((field, _text(space, head, field)) for field, _ in page.entries if options.pattern.matches(field))
    found = array(bulk(each) for field, data in items if data is not None for each in (field, data))
    return array([bulk(b"%d" % cursors.issue(scan, page.next)), found])


# -- writing


def _set_field(space: Transaction, head: bytes, field: bytes, data: bytes) -> bool:
    """Returns whether the field is new."""
    scope, entity = space.field_to_write(head, field), hub_records.entity_of(space, head)
    rows, start = space.field_rows(head, scope), len(scope)
    if entity is not None and data == scalars.text_in(rows, start):  # as when a program writes back all it has read
        return False
    present = scalars.register_in(rows, start)
    has_more = len(rows) > (present is not None)
    if has_more:
        scalars.check_plain(rows, start)
    if entity is None and (present is None or type(present) is str):
        payload = space.encode_text(data)
    elif entity is None:
        payload = space.encode(_typed(field, data, (type(present),)))
    else:
        _check_names(scope)
        value = _typed(field, data, _types_in_record(space, entity, field, present))
        payload = values.encode(value, space.database.depth_max, space.database.value_max)  # the hub takes no more
    if not has_more:
        space.set_register(scope, payload)
        return not rows
    is_new = scalars.text_in(rows, start) is None
    scalars.replace(space, scope, payload)
    return is_new


def _types_in_record(space: Keyspace, entity: bytes, field: bytes, present: Any) -> tuple[type, ...]:
    column = hub_records.column_types(space, entity, field)
    if present is None or (type(present) is str and present.startswith(hub_records.OPAQUE)):
        return column or (str, bytes)
    return type(present), *column


def _typed(field: bytes, data: bytes, kinds: tuple[type, ...]) -> Any:
    """Parse text as the first of these types that fits. The error does not quote it, since it may be personal."""
    for kind in kinds:
        with suppress(ValueError):
            return text.parse(data, kind)
    message = f"The field {shown(field)!r} holds {text.expected(kinds[0])}, and the new value has another form."
    raise InvalidValue(message, hint="")


def _check_names(scope: bytes) -> None:
    if names.MARK in scope:
        hint = "Use UTF-8 without NUL, within cluster.key_bytes_max."
        raise InvalidKey("The key or field of a hub's record is not a valid name in the store.", hint=hint)


@HASHES.writer("HSET", -4)
def hset(space: Transaction, request: Request) -> bytes:
    if len(request) % 2:
        raise wrong_arity(request[0])
    head, added = _hash_to_write(space, request[1]), 0
    for at in range(2, len(request), 2):
        added += _set_field(space, head, request[at], request[at + 1])
    return b":%d\r\n" % added


@HASHES.writer("HMSET", -4)
def hmset(space: Transaction, request: Request) -> bytes:
    hset(space, request)
    return OK


@HASHES.writer("HSETNX", 4, difference=ONE_NODE)
def hsetnx(space: Transaction, request: Request) -> bytes:
    return hset(space, request) if hexists(space, request) == ZERO else ZERO


@HASHES.writer("HDEL", -3)
def hdel(space: Transaction, request: Request) -> bytes:
    head, removed = _hash_to_write(space, request[1], creates=False), 0
    for field in request[2:]:
        if _text(space, head, field) is not None:
            space.remove(space.field_to_write(head, field))
            removed += 1
        if not space.exists(scope := space.field(head, field)) and hub_records.entity_of(space, head) is None:
            space.invalidate(scope)
    return integer(removed)


@HASHES.writer("HINCRBY", 4, reads=KEY, difference=CELL_LIMIT)
def hincrby(space: Transaction, request: Request) -> bytes:
    step, head = to_integer(request[3]), _hash_to_write(space, request[1])
    scope = space.field_to_write(head, request[2])
    rows = space.field_rows(head, scope)
    is_one_value = not rows or any(rowkey[len(scope)] == scalars.REGISTER for rowkey, _ in rows)
    if is_one_value and hub_records.entity_of(space, head) is not None:
        raise FieldTypeError(
            f"The hub keeps the field {shown(request[2])!r} as one value, so concurrent increments would be lost.",
            hint="Set it with HSET. Only a ledger of the hub takes HINCRBY, once it has a level.",
        )
    return integer(scalars.increment(space, scope, rows, step, "hash value is not an integer"))


@HASHES.writer("HINCRBYFLOAT", 4, reads=KEY)
def hincrbyfloat(space: Transaction, request: Request) -> bytes:
    if math.isinf(to_float(request[3])):
        raise ErrorReply("value is NaN or Infinity")
    head = _hash_to_write(space, request[1])
    if hub_records.entity_of(space, head) is not None:
        raise FieldTypeError("The hub adds up no fractions in its records.", hint="Set the field with HSET.")
    scope = space.field_to_write(head, request[2])
    rows = space.field_rows(head, scope)
    return bulk(scalars.increment_by_float(space, scope, rows, request[3], "hash value is not a float"))
