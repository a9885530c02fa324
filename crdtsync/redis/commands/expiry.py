"""Commands for the deadlines of keys."""

from __future__ import annotations

from crdtsync.redis import hub_records
from crdtsync.redis.commands.arguments import to_deadline, to_integer
from crdtsync.redis.commands.spec import Group
from crdtsync.redis.keyspace import Keyspace
from crdtsync.redis.parser import Request
from crdtsync.redis.replies import ONE, ZERO, ErrorReply, integer, shown
from crdtsync.redis.transaction import Transaction

EXPIRY = Group("Expiry")
UNITS = {b"EXPIRE": b"EX", b"PEXPIRE": b"PX", b"EXPIREAT": b"EXAT", b"PEXPIREAT": b"PXAT"}
NO_KEY, NO_DEADLINE = -2, -1


def deadline_ms(space: Keyspace, head: bytes) -> int | None:
    """Return when a key expires, in milliseconds since 1970. Another client may have given it a fraction of one."""
    at = space.deadline(head)
    return None if at is None else -(-at // 1000)


def _conditions(arguments: list[bytes]) -> set[bytes]:
    for argument in arguments:
        if argument.upper() not in (b"NX", b"XX", b"GT", b"LT"):
            raise ErrorReply(f"Unsupported option {shown(argument)}")
    conditions = set(map(bytes.upper, arguments))
    if b"NX" in conditions and len(conditions) > 1:
        raise ErrorReply("NX and XX, GT or LT options at the same time are not compatible")
    if {b"GT", b"LT"} <= conditions:
        raise ErrorReply("GT and LT options at the same time are not compatible")
    return conditions


@EXPIRY.writer(
    "EXPIRE PEXPIRE EXPIREAT PEXPIREAT",
    -3,
    difference="The expiry time may be at most 6,000 years in the future. The same limit applies in `SET`.",
)
def expire(space: Transaction, request: Request) -> bytes:
    conditions = _conditions(request[3:])
    at = to_deadline(request, to_integer(request[2]), UNITS[request[0].upper()], space.now_ms)
    head = space.key_to_change(request[1])
    if not space.exists(head):
        return ZERO
    present = deadline_ms(space, head)
    holding = {b"NX", b"LT"} if present is None else {b"XX", b"GT" if at > present else b"LT" if at < present else b""}
    if not conditions <= holding:
        return ZERO
    hub_records.check_expiry(space, head)
    space.set_deadline(head, at)
    return ONE


@EXPIRY.writer("PERSIST", 2)
def persist(space: Transaction, request: Request) -> bytes:
    head = space.key_to_change(request[1])
    if space.deadline(head) is None or not space.exists(head):
        return ZERO
    space.set_deadline(head, None)
    return ONE


@EXPIRY.reader("TTL PTTL EXPIRETIME PEXPIRETIME", 2)
def ttl(space: Keyspace, request: Request) -> bytes:
    name, head = request[0].upper(), space.key(request[1])
    if not space.exists(head):
        return integer(NO_KEY)
    if (at := deadline_ms(space, head)) is None:
        return integer(NO_DEADLINE)
    milliseconds = at - space.now_ms if name.endswith(b"TTL") else at
    return integer(milliseconds if name.startswith(b"P") else (milliseconds + 500) // 1000)
