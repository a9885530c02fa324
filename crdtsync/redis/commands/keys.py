"""Commands for keys of any type, and for whole databases."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from typing import Any

from crdtsync.errors import CrdtsyncError, Misuse
from crdtsync.kernels import row_dead, row_latest
from crdtsync.redis import hub_records, names, scalars, scores
from crdtsync.redis.commands.arguments import RANDOM, syntax_error, to_cursor, to_scan_options
from crdtsync.redis.commands.expiry import deadline_ms
from crdtsync.redis.commands.sets import member_row
from crdtsync.redis.commands.spec import ALL_KEYS, KEY, Group, InMulti, Step, Steps
from crdtsync.redis.commands.strings import delete_key
from crdtsync.redis.contents import fields_in
from crdtsync.redis.database import Database
from crdtsync.redis.keyspace import HASH, SET, SORTED_SET, Keyspace, Page
from crdtsync.redis.limits import REPLY_BYTES_MAX
from crdtsync.redis.parser import Request
from crdtsync.redis.patterns import Pattern, compile_pattern
from crdtsync.redis.removals import PARTLY_REMOVED
from crdtsync.redis.replies import OK, ONE, ZERO, ErrorReply, array, bulk, integer, reply_too_large
from crdtsync.redis.session import Session
from crdtsync.redis.transaction import Transaction
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import rows_below

KEYS = Group("Keys")
STEP_KEYS = 500  # that a listing looks at while it holds the store's lock
READS_ALL_KEYS = "The command reads every key, so it takes longer in a larger database."
IN_STEPS = "Outside `MULTI`, it is not atomic: other clients' commands run while it is in progress."
REMOVED_IN_STEPS = (
    "Outside `MULTI` and scripts, removing thousands of members is not atomic, because it takes several batches."
)


@KEYS.reader("EXISTS TOUCH", -2, ALL_KEYS)
def exists(space: Keyspace, request: Request) -> bytes:
    return integer(sum(space.exists(space.key(key)) for key in request[1:]))


@KEYS.reader("TYPE", 2)
def type_(space: Keyspace, request: Request) -> bytes:
    return b"+%b\r\n" % space.type_of(space.key(request[1]))


# -- deleting


def _remove_in_steps(database: Database, step: Callable[..., bytes | None]) -> Generator[Step, Any, None]:
    """`step(space, cursor=...)` returns the next cursor."""
    cursor = None
    try:
        while (cursor := (yield Step(database, partial(step, cursor=cursor), writes=True))) is not None:
            pass
    except CrdtsyncError as error:
        error.changed = error.changed if cursor is None else PARTLY_REMOVED
        raise


def _delete_some(key: bytes, space: Transaction, cursor: bytes | None) -> bytes | None:
    following = space.remove_some(space.key(key), cursor)
    if cursor is None and following is None:  # a small key may be a string. A large one would be read whole again
        delete_key(space, key)
    return following


def _delete_in_steps(session: Session, request: Request) -> Steps:
    removed = 0
    for key in request[1:]:
        removed += (yield Step(session.database, partial(exists, request=[request[0], key]))) == ONE
        yield from _remove_in_steps(session.database, partial(_delete_some, key))
    session.database.witnesses.clear()  # or the next command would read the tombstones twice
    return integer(removed)


@KEYS.writer("DEL UNLINK", -2, ALL_KEYS, in_steps=_delete_in_steps, difference=REMOVED_IN_STEPS)
def delete(space: Transaction, request: Request) -> bytes:
    removed = 0
    for key in request[1:]:
        removed += space.exists(space.key(key))
        delete_key(space, key)
    return integer(removed)


def _flush_some(space: Transaction, cursor: bytes | None) -> bytes | None:
    hub_records.check_flush(space)  # in every step, since a hub may start meanwhile
    return space.remove_some(b"", cursor)


def _flush(session: Session, request: Request, databases: list[Database]) -> Steps:
    if len(request) > 2 or not all(option.upper() in (b"SYNC", b"ASYNC") for option in request[1:]):
        raise syntax_error()
    access = session.shared.access
    for database in databases:  # all of them first, so that a refusal removes nothing
        access.check_flush(session, database)
        yield Step(database, hub_records.check_flush)
    for database in databases:
        access.guard.record(session.who, "redis.flush", database.name)
        if access.guard.audit.is_behind:
            access.guard.audit.flush()
        yield from _remove_in_steps(database, _flush_some)
    return OK


@KEYS.stepwise("FLUSHDB", -1, difference=f"It is refused in a database that holds a hub's records. {IN_STEPS}")
def flushdb(session: Session, request: Request) -> Steps:
    return _flush(session, request, [session.database])


@KEYS.stepwise(
    "FLUSHALL", -1, in_multi=InMulti.REFUSED,
    difference=(
        "It runs `FLUSHDB` in each database that this node holds. It is refused if a hub keeps its records in "
        "any of them."
    ),
)  # fmt: skip
def flushall(session: Session, request: Request) -> Steps:
    written = session.shared.node.buckets()
    return _flush(session, request, [each for each in session.shared.databases if each.name in written])


# -- renaming


@KEYS.writer(
    "RENAME RENAMENX", 3, slice(1, 3), reads=KEY,
    difference=(
        "It copies the key and deletes the original. So a concurrent write on another node stays under the old "
        "name."
    ),
)  # fmt: skip
def rename(space: Transaction, request: Request) -> bytes:
    if not space.exists(space.key(request[1])):
        raise ErrorReply("no such key")
    source, target = space.key_to_write(request[1]), space.key_to_write(request[2])
    only_if_new = request[0].upper() == b"RENAMENX"
    if source == target or (only_if_new and space.exists(target)):
        return ZERO if only_if_new else OK
    hub_records.check_replacement(space, source)
    if (entity := hub_records.entity_of(space, target)) is not None:
        raise Misuse(f"Keys that begin with '{entity.decode()}:' are the hub's records.", hint="Write them with HSET.")
    at = deadline_ms(space, source)
    _move(space, source, target)
    if at is not None:
        space.set_deadline(target, at)
    return ONE if only_if_new else OK


def _move(space: Transaction, source: bytes, target: bytes) -> None:
    """Replace the target by the source. All reads come first, since scanning among many writes is slow."""
    live = (rowkey for rowkey, image in rows_below(space, source) if not row_dead(image))  # type: ignore[arg-type]
    space.prepare_rows(target, (rowkey[len(source) :] for rowkey in live))
    codes = set(space.codes(source))
    entries = list(scores.ranking(space, source).order) if SORTED_SET in codes else []
    string = space.string_rows(source) if codes - {HASH, SET, SORTED_SET} else []
    fields, members = list(fields_in(space, source + HASH, space.rows(source + HASH))), space.rows(source + SET)
    for head in target, source:
        space.remove(head)
    if string:
        space.set_register(target, _payload(space, string, source))
    for field, scope, rows in fields:
        space.set_register(space.field_to_write(target, field), _payload(space, rows, scope))
    for rowkey, _ in members:
        space.add_row(member_row(target, rowkey[len(source + SET) :]))
    for score, member in entries:
        scores.put(space, target + SORTED_SET, member, score)


def _payload(space: Transaction, rows: list[Row], scope: bytes) -> bytes:
    """Return a value for a register. A copy in a counter would count twice if two nodes made it at once."""
    if len(rows) == 1 and rows[0][0][len(scope)] == scalars.REGISTER:
        return row_latest(rows[0][1])[3] or b""
    scalars.check_plain(rows, len(scope))
    return space.encode_text(scalars.text_in(rows, len(scope)) or b"")


# -- listing


def _page(session: Session, pattern: Pattern, after: bytes, count: int, space: Keyspace) -> Page:
    """Return the matching keys that the user may read, among the next `count`."""
    is_readable = session.shared.access.readable(session)
    prefix = names.common_start(pattern.start, space.database.name_max)
    page = space.page(prefix, 0, after, count)
    found = [(key, head) for key, head in page.entries if pattern.matches(key) and is_readable(head[:-1].decode())]
    return Page(found, page.next)


def _list(session: Session, pattern: bytes, take: Callable[[list[bytes]], None]) -> Generator[Step, Any, None]:
    """Give all matching keys to `take`, page by page."""
    compiled, after = compile_pattern(pattern), b""
    while after is not None:
        entries, after = yield Step(session.database, partial(_page, session, compiled, after, STEP_KEYS))
        take([key for key, _ in entries])


@KEYS.stepwise(
    "SCAN", -2,
    difference=(
        "If the node does not know the cursor, the scan starts again from the beginning. The same holds for "
        "`HSCAN`, `SSCAN` and `ZSCAN`."
    ),
)  # fmt: skip
def scan(session: Session, request: Request) -> Steps:
    cursor, options = to_cursor(request[1]), to_scan_options(request[2:], of_keys=True)
    cursors, scanned = session.shared.cursors, (session.database.name, b"")

    def next_page(space: Keyspace) -> bytes:
        page = _page(session, options.pattern, cursors.position(scanned, cursor), options.size, space)
        keys = (key for key, _ in page.entries if options.type is None or space.type_of(space.key(key)) == options.type)
        return array([bulk(b"%d" % cursors.issue(scanned, page.next)), array(map(bulk, keys))])

    reply: bytes = yield Step(session.database, next_page)
    return reply


@KEYS.stepwise("KEYS", 2, difference=IN_STEPS)
def keys(session: Session, request: Request) -> Steps:
    found: list[bytes] = []
    size = 0

    def take(some: list[bytes]) -> None:
        nonlocal size
        found.extend(map(bulk, some))
        if (size := size + sum(map(len, some))) > REPLY_BYTES_MAX:
            raise reply_too_large()

    yield from _list(session, request[1], take)
    return array(found)


@KEYS.stepwise("DBSIZE", 1, difference=READS_ALL_KEYS)
def dbsize(session: Session, request: Request) -> Steps:
    count = 0
    after: bytes | None = b""
    while after is not None:
        is_readable = session.shared.access.readable(session)
        heads, after = yield Step(session.database, partial(Keyspace.heads, after=after))
        count += len(heads) if is_readable("") else sum(is_readable(head[:-1].decode()) for head in heads)
    return integer(count)


@KEYS.stepwise("RANDOMKEY", 1, difference=READS_ALL_KEYS)
def randomkey(session: Session, request: Request) -> Steps:
    chosen: dict[bytes, int] = {}  # one of each page, with the size of the page
    yield from _list(session, b"*", lambda some: chosen.update({RANDOM.choice(some): len(some)} if some else {}))
    return session.protocol.optional(RANDOM.choices(list(chosen), list(chosen.values()))[0] if chosen else None)
