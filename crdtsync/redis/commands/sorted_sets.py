"""Commands for sorted sets. Those that name their members need no index."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from functools import partial
from itertools import takewhile

from crdtsync.datatypes.sortedset import SCORES, Condition
from crdtsync.redis import hub_records, scores
from crdtsync.redis.commands.arguments import (
    RANDOM,
    sample,
    syntax_error,
    to_cursor,
    to_float,
    to_natural,
    to_paired_sample,
    to_scan_options,
)
from crdtsync.redis.commands.combinations import Combination
from crdtsync.redis.commands.keys import REMOVED_IN_STEPS
from crdtsync.redis.commands.ranges import BY_NAME, BY_SCORE, Selection, Span, entries_at, to_span
from crdtsync.redis.commands.sets import SAME_MEMBER, counted_keys
from crdtsync.redis.commands.spec import KEY, Group, Step, Steps
from crdtsync.redis.keyspace import PAGE_ROWS_MAX, SORTED_SET, Keyspace
from crdtsync.redis.parser import Request
from crdtsync.redis.replies import RESP2, RESP3, ErrorReply, Protocol, array, bulk, integer
from crdtsync.redis.scores import Entry, ranking
from crdtsync.redis.session import Session
from crdtsync.redis.transaction import Transaction

SORTED_SETS = Group("Sorted sets")
ADD_OPTIONS = frozenset((b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"))
CONDITIONS = {b"NX": Condition.IF_ABSENT, b"GT": Condition.IF_GREATER, b"LT": Condition.IF_LESS}
BEFORE_TIMEOUT = slice(1, -1)
STEP_MEMBERS = 50  # which fit into a batch, however long they are


def _listed(protocol: Protocol, entries: Iterable[Entry], with_scores: bool, nested: bool | None = None) -> bytes:
    """Encode entries. Each member is `nested` in an array with its score, by default only in RESP3."""
    if not with_scores:
        return array(bulk(member) for _, member in entries)
    pairs = ((bulk(member), protocol.double(score)) for score, member in entries)
    is_nested = protocol is RESP3 if nested is None else nested
    return array(map(array, pairs) if is_nested else (each for pair in pairs for each in pair))


# -- members


def _add_options(request: Request) -> tuple[Collection[bytes], list[bytes]]:
    """Return the options of ZADD or ZINCRBY, and the scores and members after them."""
    given = list(takewhile(ADD_OPTIONS.__contains__, map(bytes.upper, request[2:])))
    pairs = request[2 + len(given) :]
    options = {*given} if request[0].upper() == b"ZADD" else {*given, b"INCR"}
    if not pairs or len(pairs) % 2:
        raise syntax_error()
    if not options:
        return options, pairs
    if {b"NX", b"XX"} <= options:
        raise ErrorReply("XX and NX options at the same time are not compatible")
    if len(options & {b"NX", b"GT", b"LT"}) > 1:
        raise ErrorReply("GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in options and len(pairs) > 2:
        raise ErrorReply("INCR option supports a single increment-element pair")
    return options, pairs


def _new_score(options: Collection[bytes], old: float | None, given: float) -> float | None:
    """Return the score that a member gets, or None if a condition does not hold."""
    if old is None:
        return None if b"XX" in options else given
    if b"NX" in options:
        return None
    if math.isnan(new := old + given if b"INCR" in options else given):
        raise ErrorReply("resulting score is not a number (NaN)")
    return None if (b"GT" in options and new <= old) or (b"LT" in options and new >= old) else new


def _key_if_incremented(request: Request) -> list[bytes]:
    return request[KEY] if b"INCR" in takewhile(ADD_OPTIONS.__contains__, map(bytes.upper, request[2:])) else []


@SORTED_SETS.writer(
    "ZADD",
    -4,
    reads=_key_if_incremented,
    difference=(
        "The node computes the reply and checks `XX` from its own data, which may lack recent writes on other nodes."
    ),
)
@SORTED_SETS.writer("ZINCRBY", 4, reads=KEY)
def zadd(space: Transaction, request: Request) -> bytes:
    options, pairs = _add_options(request)
    numbers = list(map(to_float, pairs[::2]))
    head = space.key_to_change(request[1]) if b"XX" in options else space.key_to_write(request[1])
    prefix, count, new = head + SORTED_SET, 0, None
    condition = next((CONDITIONS[option] for option in options if option in CONDITIONS), Condition.ALWAYS)
    write = scores.increment if b"INCR" in options else partial(scores.put, condition=condition)
    if space.holds(head, SORTED_SET) or b"XX" not in options:
        for given, member in zip(numbers, pairs[1::2], strict=True):
            old = scores.get(space, prefix, member)
            if (new := _new_score(options, old, given)) is not None:
                write(space, prefix, member, given)
                count += old is None or (b"CH" in options and new != old)
    return space.session.protocol.double(new) if b"INCR" in options else integer(count)


@SORTED_SETS.writer("ZREM", -3)
def zrem(space: Transaction, request: Request) -> bytes:
    head, removed = space.key_to_change(request[1]), 0
    is_visible = space.holds(head, SORTED_SET)
    for member in request[2:]:
        if not is_visible:
            scores.remove_expired(space, head + SORTED_SET, member)
        elif scores.get(space, head + SORTED_SET, member) is not None:
            scores.remove(space, head + SORTED_SET, member)
            removed += 1
    return integer(removed)


@SORTED_SETS.reader("ZSCORE", 3)
@SORTED_SETS.reader("ZMSCORE", -3)
def zscore(space: Keyspace, request: Request) -> bytes:
    head, encode = space.key(request[1]), space.session.protocol.double
    exists = space.holds(head, SORTED_SET)
    found = [encode(scores.get(space, head + SORTED_SET, member) if exists else None) for member in request[2:]]
    return found[0] if request[0].upper() == b"ZSCORE" else array(found)


@SORTED_SETS.reader("ZSCAN", -3)
def zscan(space: Keyspace, request: Request) -> bytes:
    cursor, head = to_cursor(request[2]), space.key(request[1])
    if not space.holds(head, SORTED_SET):
        return array([bulk(b"0"), array([])])
    options, cursors = to_scan_options(request[3:], of_keys=False), space.session.shared.cursors
    prefix = head + SORTED_SET
    scan, limit = (space.database.name, prefix), min(4 * options.size, PAGE_ROWS_MAX)
    rows, is_complete = space.some_rows(prefix, cursors.position(scan, cursor), limit)
    members = filter(options.pattern.matches, scores.listed_in(space, prefix, space.visible(rows)))
    entries = sorted((scores.get(space, prefix, member) or 0.0, member) for member in members)
    following = cursors.issue(scan, None if is_complete else rows[-1][0])
    return array([bulk(b"%d" % following), _listed(RESP2, entries, with_scores=True)])


# -- ranks and ranges


@SORTED_SETS.reader("ZCARD", 2)
def zcard(space: Keyspace, request: Request) -> bytes:
    return integer(len(ranking(space, space.key(request[1]))))


@SORTED_SETS.reader("ZRANK ZREVRANK", 3)
def zrank(space: Keyspace, request: Request) -> bytes:
    ranked = ranking(space, space.key(request[1]))
    if (entry := ranked.entries.get(request[2])) is None:
        return space.session.protocol.null
    rank = ranked.order.index(entry)
    return integer(rank if request[0].upper() == b"ZRANK" else len(ranked) - 1 - rank)


@SORTED_SETS.reader("ZCOUNT ZLEXCOUNT", 4)
def zcount(space: Keyspace, request: Request) -> bytes:
    span = to_span(BY_SCORE if request[0].upper() == b"ZCOUNT" else BY_NAME, request[2], request[3])
    return integer(len(span(ranking(space, space.key(request[1])))))


@SORTED_SETS.reader("ZRANGE ZREVRANGE ZRANGEBYSCORE ZREVRANGEBYSCORE ZRANGEBYLEX ZREVRANGEBYLEX", -4)
def zrange(space: Keyspace, request: Request) -> bytes:
    selection = Selection(request[0].upper(), request[2:])
    entries = selection.entries(ranking(space, space.key(request[1])))
    return _listed(space.session.protocol, entries, selection.with_scores)


@SORTED_SETS.reader("ZRANDMEMBER", -2)
def zrandmember(space: Keyspace, request: Request) -> bytes:
    count, protocol = to_paired_sample(request, b"WITHSCORES"), space.session.protocol
    order = ranking(space, space.key(request[1])).order
    if count is None:
        return protocol.optional(RANDOM.choice(order)[1] if order else None)
    return _listed(protocol, sample(order, count), with_scores=len(request) > 3)


def _take(space: Transaction, key: bytes, span: Span) -> list[Entry]:
    """Remove the entries at some positions, and return them."""
    ranked = ranking(space, space.key_to_change(key))
    positions = span(ranked)
    space.check_removal(len(positions))
    entries = entries_at(ranked, positions)
    for _, member in entries:
        scores.remove(space, ranked.prefix, member)
    return entries


def _pop(space: Transaction, key: bytes, end: bytes, count: int) -> list[Entry]:
    return _take(space, key, lambda ranked: range(len(ranked))[:: 1 if end == b"MIN" else -1][:count])


def _range_of(request: Request) -> Span:
    return to_span(request[0].upper().removeprefix(b"ZREMRANGE"), request[2], request[3])


def _remove_range_in_steps(session: Session, request: Request) -> Steps:
    def select(space: Keyspace) -> list[Entry]:
        space.session, session.may_wait = session, False  # the attempt in one batch has just used the index
        try:
            ranked = ranking(space, space.key(request[1]))
        finally:
            session.may_wait = True
        return entries_at(ranked, _range_of(request)(ranked))

    def remove_unchanged(some: list[Entry], space: Transaction) -> int:
        head = space.key_to_change(request[1])
        prefix, exists = head + SORTED_SET, space.holds(head, SORTED_SET)
        members = [member for score, member in some if exists and scores.get(space, prefix, member) == score]
        for member in members:
            scores.remove(space, prefix, member)
        return len(members)

    entries, removed = (yield Step(session.database, select)), 0
    for at in range(0, len(entries), STEP_MEMBERS):
        removed += yield Step(session.database, partial(remove_unchanged, entries[at : at + STEP_MEMBERS]), writes=True)
    return integer(removed)


@SORTED_SETS.writer(
    "ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREMRANGEBYLEX", 4, in_steps=_remove_range_in_steps, difference=REMOVED_IN_STEPS
)
def zremrange(space: Transaction, request: Request) -> bytes:
    return integer(len(_take(space, request[1], _range_of(request))))


@SORTED_SETS.writer("ZPOPMIN ZPOPMAX", -2, reads=KEY, difference=SAME_MEMBER)
def zpop(space: Transaction, request: Request) -> bytes:
    if len(request) > 3:
        raise syntax_error()
    count = to_natural(request[2], "value is out of range, must be positive") if len(request) == 3 else 1
    entries = _pop(space, request[1], request[0].upper().removeprefix(b"ZPOP"), count)
    return _listed(space.session.protocol, entries, with_scores=True, nested=None if len(request) == 3 else False)


# -- several sets


@SORTED_SETS.writer("ZMPOP", -4, counted_keys, reads=counted_keys, difference=SAME_MEMBER)
def zmpop(space: Transaction, request: Request) -> bytes:
    key_count, count = to_natural(request[1], "numkeys should be greater than 0", least=1), 1
    end, *options = [each.upper() for each in request[2 + key_count :]] or [b""]
    if end in (b"MIN", b"MAX") and len(options) > 1 and options[0] == b"COUNT":
        count, options = to_natural(options[1], "count should be greater than 0", least=1), options[2:]
    if end not in (b"MIN", b"MAX") or options:
        raise syntax_error()
    for key in counted_keys(request):
        if entries := _pop(space, key, end, count):
            return array([bulk(key), _listed(space.session.protocol, entries, with_scores=True, nested=True)])
    return space.session.protocol.null_array


def _to_timeout(argument: bytes) -> float:
    seconds = to_float(argument, "timeout is not a float or out of range")
    if seconds < 0:
        raise ErrorReply("timeout is negative")
    return seconds or math.inf


def _later_counted_keys(request: Request) -> list[bytes]:
    return counted_keys(request[1:])


@SORTED_SETS.writer(
    "BZPOPMIN BZPOPMAX", -3, BEFORE_TIMEOUT, reads=BEFORE_TIMEOUT, difference=SAME_MEMBER,
    timeout_of=lambda request: _to_timeout(request[-1]),
)  # fmt: skip
def bzpop(space: Transaction, request: Request) -> bytes:
    _to_timeout(request[-1])
    for key in request[BEFORE_TIMEOUT]:
        for score, member in _pop(space, key, request[0].upper().removeprefix(b"BZPOP"), 1):
            return array([bulk(key), bulk(member), space.session.protocol.double(score)])
    return space.session.protocol.null_array


@SORTED_SETS.writer(
    "BZMPOP", -5, _later_counted_keys, reads=_later_counted_keys, difference=SAME_MEMBER,
    timeout_of=lambda request: _to_timeout(request[1]),
)  # fmt: skip
def bzmpop(space: Transaction, request: Request) -> bytes:
    _to_timeout(request[1])
    return zmpop(space, request[1:])


def _store(space: Transaction, key: bytes, entries: list[Entry]) -> bytes:
    head = space.key_to_write(key)
    hub_records.check_replacement(space, head)
    space.prepare_rows(head + SORTED_SET + SCORES, (member for _, member in entries))
    space.remove(head)
    for score, member in entries:
        scores.put(space, head + SORTED_SET, member, score)
    return integer(len(entries))


@SORTED_SETS.writer("ZRANGESTORE", -5, reads=slice(2, 3))
def zrangestore(space: Transaction, request: Request) -> bytes:
    selection = Selection(b"ZRANGESTORE", request[3:])
    return _store(space, request[1], selection.entries(ranking(space, space.key(request[2]))))


@SORTED_SETS.reader("ZUNION ZINTER ZDIFF", -3, counted_keys)
def combine(space: Keyspace, request: Request) -> bytes:
    combination = Combination(space, request[0].upper(), request[1:])
    return _listed(space.session.protocol, combination.entries(), combination.with_scores)


@SORTED_SETS.reader("ZINTERCARD", -3, counted_keys)
def zintercard(space: Keyspace, request: Request) -> bytes:
    combination = Combination(space, b"ZINTERCARD", request[1:])
    return integer(len(combination.entries()[: combination.limit or None]))


@SORTED_SETS.writer("ZUNIONSTORE ZINTERSTORE ZDIFFSTORE", -4, reads=_later_counted_keys)
def combine_and_store(space: Transaction, request: Request) -> bytes:
    return _store(space, request[1], Combination(space, request[0].upper(), request[2:]).entries())
