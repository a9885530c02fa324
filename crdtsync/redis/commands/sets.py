"""Commands for sets, which are the store's OR-sets."""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.redis import hub_records, text
from crdtsync.redis.commands.arguments import (
    sample,
    syntax_error,
    to_cursor,
    to_natural,
    to_sample_size,
    to_scan_options,
)
from crdtsync.redis.commands.spec import ALL_KEYS, KEY, Group
from crdtsync.redis.contents import member_in, members_of
from crdtsync.redis.keyspace import PAGE_ROWS_MAX, SET, Keyspace
from crdtsync.redis.members import Members
from crdtsync.redis.parser import Request
from crdtsync.redis.replies import ONE, ZERO, ErrorReply, array, bulk, integer
from crdtsync.redis.transaction import Transaction
from crdtsync.rows import values
from crdtsync.rows.keys import ROW_KEY_MAX, place_of

SETS = Group("Sets")
SAME_MEMBER = "If it runs on two nodes concurrently, both can return the same member."
SOURCES = slice(2, None)


def _set(space: Keyspace, key: bytes) -> bytes:
    head = space.key(key)
    space.holds(head, SET)
    return head


def _rowkeys_of(head: bytes, member: bytes) -> list[bytes]:
    """Return the row keys that a member can have. Another client may have added it as an int, or as bytes."""
    forms = {text.untyped(member), member, text.integer_of(member)} - {None} if len(member) < ROW_KEY_MAX else ()
    return [head + SET + values.encode(form) for form in forms]


def _rows_with(space: Keyspace, head: bytes, member: bytes) -> list[bytes]:
    """Return the visible rows that hold a member."""
    return list(filter(space.has, _rowkeys_of(head, member)))


def member_row(head: bytes, element: bytes) -> bytes:
    """Return the row key of an encoded member. Raises ValueTooLarge."""
    rowkey = head + SET + element
    return rowkey if len(rowkey) <= ROW_KEY_MAX else place_of(head + SET).element(element)  # which raises


def add_member(space: Transaction, head: bytes, member: bytes) -> bool:
    """Return whether the member is new. Raises ValueTooLarge."""
    rowkey = member_row(head, space.encode_text(member))
    return space.add_row(space.integer_member(head, member) or rowkey)


def _remove_member(space: Transaction, head: bytes, member: bytes) -> bool:
    """Return whether the member was visible. An expired one goes too, or a renewal would show it again."""
    rowkeys = _rowkeys_of(head, member)
    visible = list(filter(space.has, rowkeys))
    for rowkey in visible or rowkeys:
        space.remove_row(rowkey)
    return bool(visible)


# -- one set


@SETS.writer("SADD", -3)
def sadd(space: Transaction, request: Request) -> bytes:
    head, added = space.key_to_write(request[1]), 0
    space.holds(head, SET)
    for member in request[2:]:
        added += add_member(space, head, member)
    return b":%d\r\n" % added


@SETS.writer("SREM", -3)
def srem(space: Transaction, request: Request) -> bytes:
    head = space.key_to_change(request[1])
    space.holds(head, SET)
    return integer(sum(_remove_member(space, head, member) for member in request[2:]))


@SETS.reader("SMEMBERS", 2)
def smembers(space: Keyspace, request: Request) -> bytes:
    return space.session.protocol.set(members_of(space, space.key(request[1])))


@SETS.reader("SISMEMBER", 3)
def sismember(space: Keyspace, request: Request) -> bytes:
    return ONE if _rows_with(space, _set(space, request[1]), request[2]) else ZERO


@SETS.reader("SMISMEMBER", -3)
def smismember(space: Keyspace, request: Request) -> bytes:
    head = _set(space, request[1])
    return array(ONE if _rows_with(space, head, member) else ZERO for member in request[2:])


@SETS.reader("SCARD", 2)
def scard(space: Keyspace, request: Request) -> bytes:
    head = space.key(request[1])
    return integer(space.set_size(head)) if space.holds(head, SET) else ZERO


@SETS.reader("SRANDMEMBER", -2)
def srandmember(space: Keyspace, request: Request) -> bytes:
    if len(request) > 3:
        raise syntax_error()
    count = to_sample_size(request[2]) if len(request) == 3 else None
    head = space.key(request[1])
    rowkeys = sample(space.index(Members, head, SET).names, 1 if count is None else count)
    chosen = (member_in(rowkey, head) for rowkey in rowkeys)
    return space.session.protocol.optional(next(chosen, None)) if count is None else array(map(bulk, chosen))


@SETS.writer("SPOP", -2, reads=KEY, difference=SAME_MEMBER)
def spop(space: Transaction, request: Request) -> bytes:
    if len(request) > 3:
        raise syntax_error()
    count = to_natural(request[2], "value is out of range, must be positive") if len(request) == 3 else None
    head, protocol, chosen = space.key_to_change(request[1]), space.session.protocol, []
    for rowkey in sample(space.index(Members, head, SET).names, 1 if count is None else count):
        space.remove_row(rowkey)
        chosen.append(member_in(rowkey, head))
    return protocol.optional(chosen[0] if chosen else None) if count is None else protocol.set(chosen)


@SETS.reader("SSCAN", -3)
def sscan(space: Keyspace, request: Request) -> bytes:
    cursor, head = to_cursor(request[2]), space.key(request[1])
    if not space.holds(head, SET):
        return array([bulk(b"0"), array([])])
    options, cursors = to_scan_options(request[3:], of_keys=False), space.session.shared.cursors
    scan, limit = (space.database.name, head + SET), min(options.size + 1, PAGE_ROWS_MAX)
    rows = space.scan(head + SET, cursors.position(scan, cursor), limit)
    members = dict.fromkeys(member_in(rowkey, head) for rowkey, _ in space.visible(rows))
    found = array(map(bulk, filter(options.pattern.matches, members)))
    return array([bulk(b"%d" % cursors.issue(scan, rows[-1][0] if len(rows) == limit else None)), found])


# -- several sets


@SETS.writer("SMOVE", 4, slice(1, 3), reads=KEY)
def smove(space: Transaction, request: Request) -> bytes:
    if not space.holds(space.key(request[1]), SET):
        return ZERO
    space.holds(target := space.key(request[2]), SET)
    source, member = space.key_to_change(request[1]), request[3]
    if source == target:
        return ONE if _rows_with(space, source, member) else ZERO
    if not _remove_member(space, source, member):
        return ZERO
    add_member(space, space.key_to_write(request[2]), member)
    return ONE


def _combined(space: Keyspace, operation: bytes, keys: Iterable[bytes]) -> set[bytes]:
    """`operation` is SINTER, SUNION or SDIFF."""
    sets = (members_of(space, space.key(key)) for key in keys)
    result = set(next(sets))
    for other in sets:
        if operation == b"SUNION":
            result.update(other)
        elif operation == b"SINTER":
            result = other & result
        else:
            result -= other & result
    return result


@SETS.reader("SINTER SUNION SDIFF", -2, ALL_KEYS)
def combine(space: Keyspace, request: Request) -> bytes:
    return space.session.protocol.set(sorted(_combined(space, request[0].upper(), request[1:])))


@SETS.writer("SINTERSTORE SUNIONSTORE SDIFFSTORE", -3, reads=SOURCES)
def combine_and_store(space: Transaction, request: Request) -> bytes:
    members = _combined(space, request[0].upper().removesuffix(b"STORE"), request[SOURCES])
    head = space.key_to_write(request[1])
    hub_records.check_replacement(space, head)
    elements = space.prepare_rows(head + SET, map(space.encode_text, members))
    space.remove(head)
    for element in elements:
        space.add_row(member_row(head, element))
    return integer(len(members))


def counted_keys(request: Request) -> list[bytes]:
    return request[2 : 2 + max(text.integer_of(request[1]) or 0, 0)]


@SETS.reader("SINTERCARD", -3, counted_keys)
def sintercard(space: Keyspace, request: Request) -> bytes:
    count, limit = to_natural(request[1], "numkeys should be greater than 0", least=1), 0
    if count > len(request) - 2:
        raise ErrorReply("Number of keys can't be greater than number of args")
    for at in range(2 + count, len(request), 2):
        if request[at].upper() != b"LIMIT" or at + 1 == len(request):
            raise syntax_error()
        limit = to_natural(request[at + 1], "LIMIT can't be negative")
    size = len(_combined(space, b"SINTER", counted_keys(request)))
    return integer(min(size, limit or size))
