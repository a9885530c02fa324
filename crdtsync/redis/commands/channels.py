"""Commands for publish and subscribe. As in Redis, channels do not belong to a database."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from crdtsync.access import READ, WRITE
from crdtsync.errors import BatchTooLarge
from crdtsync.redis.channels.broker import CHANNEL, PATTERN, SHARD
from crdtsync.redis.channels.outbox import ITEM_OVERHEAD, Counts, Question
from crdtsync.redis.commands.connection import unknown_subcommand
from crdtsync.redis.commands.spec import Group, InMulti
from crdtsync.redis.limits import RELAYED_BYTES_MAX
from crdtsync.redis.parser import Request
from crdtsync.redis.patterns import Pattern, compile_pattern
from crdtsync.redis.replies import ErrorReply, array, bulk, integer
from crdtsync.redis.session import Session

CHANNELS = Group("Channels")
SUBSCRIBING, UNSUBSCRIBING = "SUBSCRIBE PSUBSCRIBE SSUBSCRIBE", "UNSUBSCRIBE PUNSUBSCRIBE SUNSUBSCRIBE"
WHILE_SUBSCRIBED = frozenset(f"{SUBSCRIBING} {UNSUBSCRIBING} PING QUIT RESET".split())  # in RESP2


def _check_member(session: Session) -> None:
    if session.shared.node.config.is_edge:
        raise ErrorReply("An edge node passes on no messages. Publish and subscribe on a member of the cluster.")


def _confirmation(session: Session, request: Request, kind: bytes, name: bytes | None) -> bytes:
    count = sum(len(names) for each, names in session.subscriptions.items() if (each == SHARD) == (kind == SHARD))
    return session.protocol.push([bulk(request[0].lower()), session.protocol.optional(name), integer(count)])


@CHANNELS.session(SUBSCRIBING, -2, in_multi=InMulti.REFUSED)
def subscribe(session: Session, request: Request) -> bytes:
    kind, shared, confirmations = request[0].lower().removesuffix(b"subscribe"), session.shared, []
    _check_member(session)
    shared.broker.check_room(request[1:])
    for name in request[1:]:
        if kind == PATTERN:
            shared.access.check_channels_under(session, compile_pattern(name).start)
        else:
            shared.access.check_channel(session, READ, name)
    for name in request[1:]:
        shared.broker.subscribe(session, kind, name)
        confirmations.append(_confirmation(session, request, kind, name))
    return b"".join(confirmations)


@CHANNELS.session(UNSUBSCRIBING, -1, in_multi=InMulti.REFUSED)
def unsubscribe(session: Session, request: Request) -> bytes:
    kind, confirmations = request[0].lower().removesuffix(b"unsubscribe"), []
    for name in request[1:] or list(session.subscriptions.get(kind, ())):
        session.shared.broker.unsubscribe(session, kind, name)
        confirmations.append(_confirmation(session, request, kind, name))
    return b"".join(confirmations) or _confirmation(session, request, kind, None)


@CHANNELS.session("PUBLISH SPUBLISH", 3, difference="The reply counts only this node's subscribers.")
def publish(session: Session, request: Request) -> bytes:
    kind, shared = request[0].lower().removesuffix(b"publish"), session.shared
    _check_member(session)
    shared.access.check_channel(session, WRITE, request[1])
    shared.published += sum(map(len, request)) + ITEM_OVERHEAD
    if shared.published > RELAYED_BYTES_MAX:
        raise BatchTooLarge(f"One transaction may publish {RELAYED_BYTES_MAX:,} bytes.", hint="Split it.")
    shared.after_commit.append(partial(shared.relay.publish, (kind, request[1], request[2])))
    return integer(shared.broker.count_receivers(kind, request[1]))


@CHANNELS.session(
    "PUBSUB",
    -2,
    in_multi=InMulti.REFUSED,
    difference="The reply covers all members of the cluster that answer, and not only this node.",
)
def pubsub(session: Session, request: Request) -> None:
    question, encode = _inquiry(session, request)
    session.wait()
    session.shared.relay.ask(question, lambda counts: session.resume(partial(encode, counts)))


def _inquiry(session: Session, request: Request) -> tuple[Question, Callable[[Counts], bytes]]:
    """Return what a PUBSUB asks every member, and the function that makes its reply from their sums."""
    action, arguments, access = request[1].upper(), request[2:], session.shared.access
    kind = SHARD if action.startswith(b"SHARD") else CHANNEL
    if action in (b"NUMSUB", b"SHARDNUMSUB"):
        for name in arguments:
            access.check_channel(session, READ, name)
        return (kind, arguments), partial(_with_counts, arguments)
    if action in (b"CHANNELS", b"SHARDCHANNELS") and len(arguments) < 2:
        return (kind, None), partial(_audible, session, compile_pattern(arguments[0] if arguments else b"*"))
    if action == b"NUMPAT" and not arguments:
        return (PATTERN, None), lambda counts: integer(len(counts))
    raise unknown_subcommand(request, "[SHARD]CHANNELS [pattern], [SHARD]NUMSUB and NUMPAT")


def _with_counts(names: list[bytes], counts: Counts) -> bytes:
    return array(each for name in names for each in (bulk(name), integer(counts.get(name, 0))))


def _audible(session: Session, pattern: Pattern, counts: Counts) -> bytes:
    names = filter(pattern.matches, sorted(counts))
    return array(bulk(name) for name in names if session.shared.access.may_hear(session, name))
