"""Commands for strings and counters."""

from __future__ import annotations

from crdtsync.redis import hub_records, locks, scalars
from crdtsync.redis.commands.arguments import (
    NOT_FLOAT,
    NOT_INTEGER,
    invalid_expiry,
    syntax_error,
    to_deadline,
    to_integer,
    wrong_arity,
)
from crdtsync.redis.commands.spec import ALL_KEYS, KEY, Group
from crdtsync.redis.keyspace import TYPE_NAMES, Keyspace
from crdtsync.redis.limits import REMOVED_AT_ONCE
from crdtsync.redis.parser import Request
from crdtsync.redis.replies import OK, ONE, ZERO, ErrorReply, array, bulk, integer
from crdtsync.redis.text import INTEGERS
from crdtsync.redis.transaction import Transaction

STRINGS, COUNTERS = Group("Strings"), Group("Counters")
EVERY_OTHER = slice(1, None, 2)
UNITS = (b"EX", b"PX", b"EXAT", b"PXAT")
# Of the options in one group, a command may have only one.
SET_OPTIONS = ((b"NX", b"XX"), (b"GET",), (*UNITS, b"KEEPTTL"))
GETEX_OPTIONS = ((*UNITS, b"PERSIST"),)
ONE_NODE = "The node checks the condition only against its own data, so two nodes can both set the value."
REWRITES = "The command writes the whole value. So if two nodes run it concurrently, only the later result stays."
CELL_LIMIT = (
    "The increments that one node makes to one value may total at most 2^63 - 1, and the same holds for its "
    "decrements. A `SET` or `DEL` does not reset these totals."
)


def _text(space: Keyspace, head: bytes) -> bytes | None:
    return scalars.text_in(space.string_rows(head), len(head))


def _store(space: Transaction, head: bytes, data: bytes, at: int | None = None, keeps_deadline: bool = False) -> None:
    """Make a key a string, whatever it held. It expires `at`, if that is given."""
    if scalars.only_register(space, head):
        space.set_register(head, space.encode_text(data), keeps_deadline)
    else:
        hub_records.check_replacement(space, head)
        scalars.replace(space, head, space.encode_text(data), keeps_deadline)
    _expire(space, head, at)


def _claim(space: Transaction, head: bytes, data: bytes, at: int | None = None) -> None:
    """Like `_store`, for a key that the client sets because it is absent."""
    locks.claim(space, head, space.encode_text(data))
    _expire(space, head, at)


def _expire(space: Transaction, head: bytes, at: int | None) -> None:
    if at is not None:
        hub_records.check_expiry(space, head)
        space.set_deadline(head, at)


def delete_key(space: Transaction, key: bytes) -> None:
    """Delete a key, even if it is hidden or absent here. Another node may have renewed or set it."""
    head = space.key_to_delete(key)
    is_collection = space.type_of(head) in TYPE_NAMES.values()
    if is_collection and space.is_divisible:
        space.check_removal(len(space.some_rows(head, b"", REMOVED_AT_ONCE + 1)[0]))
    is_released = locks.release(space, key, head)
    space.remove(head)
    if not (is_collection or is_released) and hub_records.entity_of(space, head) is None:
        space.invalidate(head)


def _options(arguments: list[bytes], groups: tuple[tuple[bytes, ...], ...]) -> dict[bytes, bytes]:
    """Parse the options of SET or GETEX. A unit of time has its amount as the value."""
    options, rest = {}, iter(arguments)
    for argument in rest:
        option = argument.upper()
        group = next((group for group in groups if option in group), None)
        amount = next(rest, None) if option in UNITS else b""
        if group is None or amount is None or any(other in options for other in group if other != option):
            raise syntax_error()
        options[option] = amount
    return options


def _deadline(space: Keyspace, request: Request, options: dict[bytes, bytes]) -> int | None:
    for unit in UNITS:
        if unit in options:
            if (amount := to_integer(options[unit])) <= 0:
                raise invalid_expiry(request)
            return to_deadline(request, amount, unit, space.now_ms)
    return None


# -- reading


@STRINGS.reader("GET", 2)
def get(space: Keyspace, request: Request) -> bytes:
    head = space.key(request[1])
    return space.session.protocol.optional(scalars.text_in(space.string_rows(head), len(head)))


@STRINGS.reader("MGET", -2, ALL_KEYS)
def mget(space: Keyspace, request: Request) -> bytes:
    def text_or_none(key: bytes) -> bytes | None:
        try:
            return _text(space, space.key(key))
        except ErrorReply:
            return None

    return array(space.session.protocol.optional(text_or_none(key)) for key in request[1:])


@STRINGS.reader("STRLEN", 2)
def strlen(space: Keyspace, request: Request) -> bytes:
    return integer(len(_text(space, space.key(request[1])) or b""))


@STRINGS.reader("GETRANGE SUBSTR", 4)
def getrange(space: Keyspace, request: Request) -> bytes:
    first, last = to_integer(request[2]), to_integer(request[3])
    data = _text(space, space.key(request[1])) or b""
    if last < first < 0:
        return bulk(b"")
    first, last = (at if at >= 0 else max(len(data) + at, 0) for at in (first, last))
    return bulk(data[first : last + 1])


# -- setting


def _key_if_returned(request: Request) -> list[bytes]:
    return request[KEY] if b"GET" in map(bytes.upper, request[3:]) else []


@STRINGS.writer(
    "SET",
    -3,
    reads=_key_if_returned,
    difference="The node checks `NX` and `XX` only against its own data, so `NX` can succeed on two nodes.",
)
def set_(space: Transaction, request: Request) -> bytes:
    if len(request) == 3 and request[1] not in space.tested:
        _store(space, space.key_to_write(request[1]), request[2])
        return OK
    options, protocol = _options(request[3:], SET_OPTIONS), space.session.protocol
    find = space.key_to_change if b"XX" in options else space.key_to_write
    at = _deadline(space, request, options)
    if b"NX" in options:
        locks.restore(space, request[1])
    head = find(request[1])
    old = protocol.optional(_text(space, head)) if b"GET" in options else None
    if (b"NX" in options and space.exists(head)) or (b"XX" in options and not space.exists(head)):
        return old or protocol.null
    if b"NX" in options or (request[1] in space.tested and not space.exists(head)):
        _claim(space, head, request[2], at)
    else:
        _store(space, head, request[2], at, b"KEEPTTL" in options)
    return old or OK


@STRINGS.writer("SETEX PSETEX", 4)
def setex(space: Transaction, request: Request) -> bytes:
    at = _deadline(space, request, {b"EX" if request[0].upper() == b"SETEX" else b"PX": request[2]})
    head = space.key_to_write(request[1])
    (_claim if request[1] in space.tested and not space.exists(head) else _store)(space, head, request[3], at)
    return OK


@STRINGS.writer("MSET", -3, EVERY_OTHER)
def mset(space: Transaction, request: Request) -> bytes:
    if len(request) % 2 == 0:
        raise wrong_arity(request[0])
    for key, data in zip(request[1::2], request[2::2], strict=True):
        _store(space, space.key_to_write(key), data)
    return OK


@STRINGS.writer("MSETNX", -3, EVERY_OTHER, difference=ONE_NODE)
@STRINGS.writer("SETNX", 3, difference=ONE_NODE)
def setnx(space: Transaction, request: Request) -> bytes:
    if len(request) % 2 == 0:
        raise wrong_arity(request[0])
    for key in request[1::2]:
        locks.restore(space, key)
    if any(space.exists(space.key(key)) for key in request[1::2]):
        return ZERO
    for key, data in zip(request[1::2], request[2::2], strict=True):
        _claim(space, space.key_to_write(key), data)
    return ONE


@STRINGS.writer("GETSET", 3, reads=KEY)
def getset(space: Transaction, request: Request) -> bytes:
    old = get(space, request)
    _store(space, space.key_to_write(request[1]), request[2])
    return old


@STRINGS.writer("GETDEL", 2, reads=KEY, difference="If it runs on two nodes concurrently, both can return the value.")
def getdel(space: Transaction, request: Request) -> bytes:
    head = space.key(request[1])
    data = _text(space, head)
    hub_records.check_replacement(space, head)
    delete_key(space, request[1])
    return space.session.protocol.optional(data)


@STRINGS.writer("GETEX", -2, reads=KEY)
def getex(space: Transaction, request: Request) -> bytes:
    options, head = _options(request[2:], GETEX_OPTIONS), space.key_to_change(request[1])
    if (data := _text(space, head)) is not None and options:
        if (at := _deadline(space, request, options)) is not None:
            hub_records.check_expiry(space, head)
        space.set_deadline(head, at)
    return space.session.protocol.optional(data)


@STRINGS.writer("APPEND", 3, reads=KEY, difference=REWRITES)
def append(space: Transaction, request: Request) -> bytes:
    head = space.key_to_write(request[1])
    data = _plain_text(space, head) + request[2]
    _store(space, head, data, keeps_deadline=True)
    return integer(len(data))


@STRINGS.writer("SETRANGE", 4, reads=KEY, difference=REWRITES)
def setrange(space: Transaction, request: Request) -> bytes:
    if (start := to_integer(request[2])) < 0:
        raise ErrorReply("offset is out of range")
    head, part = space.key_to_write(request[1]), request[3]
    data, end = _plain_text(space, head), start + len(part)
    if part:
        space.check_length(end)
        data = data[:start].ljust(start, b"\0") + part + data[end:]
        _store(space, head, data, keeps_deadline=True)
    return integer(len(data))


def _plain_text(space: Keyspace, head: bytes) -> bytes:
    rows = space.string_rows(head)
    scalars.check_plain(rows, len(head))
    return scalars.text_in(rows, len(head)) or b""


# -- counting


def _add(space: Transaction, key: bytes, step: int) -> bytes:
    head = space.key_to_write(key)
    return b":%d\r\n" % scalars.increment(space, head, space.string_rows(head), step, NOT_INTEGER)


@COUNTERS.writer("INCR", 2, reads=KEY)
def incr(space: Transaction, request: Request) -> bytes:
    return _add(space, request[1], 1)


@COUNTERS.writer("DECR", 2, reads=KEY)
def decr(space: Transaction, request: Request) -> bytes:
    return _add(space, request[1], -1)


@COUNTERS.writer("INCRBY", 3, reads=KEY, difference=CELL_LIMIT)
def incrby(space: Transaction, request: Request) -> bytes:
    return _add(space, request[1], to_integer(request[2]))


@COUNTERS.writer("DECRBY", 3, reads=KEY, difference=CELL_LIMIT)
def decrby(space: Transaction, request: Request) -> bytes:
    if (step := -to_integer(request[2])) not in INTEGERS:
        raise ErrorReply("decrement would overflow")
    return _add(space, request[1], step)


@COUNTERS.writer("INCRBYFLOAT", 3, reads=KEY)
def incrbyfloat(space: Transaction, request: Request) -> bytes:
    head = space.key_to_write(request[1])
    return bulk(scalars.increment_by_float(space, head, space.string_rows(head), request[2], NOT_FLOAT))
