"""Calls on all buckets. Where members hold different buckets, they ask enough members to cover the cluster."""

from __future__ import annotations

from crdtsync.client.core import feed, rpcs
from crdtsync.client.core.effects import Sleep, Steps
from crdtsync.client.core.retry import Call, Caller
from crdtsync.client.core.routes import ANY_MEMBER, among
from crdtsync.client.core.session import Session
from crdtsync.errors import WaitTimeout
from crdtsync.handles.feed import ConsumerInfo
from crdtsync.transport.pb import data_pb2 as pb


def buckets(caller: Caller) -> Steps[list[str]]:
    """Return the sorted names of the buckets that have been written to."""
    return sorted({name for _, described in (yield from _cover(caller)) for name in described.buckets})


def token(caller: Caller) -> Steps[str]:
    """Return a token that covers one holder's state of each bucket."""
    joined, last = Session("writes"), ""
    for route in (yield from _routes(caller)):
        last = (yield from rpcs.position(caller, route=route)).token
        joined.note(last)
    return joined.token()[0] or last


def consumers(caller: Caller, bucket: str | None) -> Steps[list[ConsumerInfo]]:
    """List the consumers of a bucket, or of all buckets."""
    if bucket is not None:
        return (yield from feed.consumers(caller, bucket))
    found: dict[tuple[str, str], ConsumerInfo] = {}
    for route in (yield from _routes(caller)):
        for info in (yield from feed.consumers(caller, None, route=route)):
            found.setdefault((info.bucket, info.name), info)
    return [found[key] for key in sorted(found)]


def sync(caller: Caller) -> Steps[None]:
    """Wait until the client's writes are on disk: at the current node, or at a holder of each bucket."""
    for bucket in sorted(caller.written.copy()) if caller.routes.active else ():
        yield from rpcs.position(caller, [bucket], sync=True)
    yield from rpcs.position(caller, sync=True, route=ANY_MEMBER)


def _routes(caller: Caller) -> Steps[list[str]]:
    """Return routes to members that together hold every bucket."""
    return [route for route, _ in (yield from _cover(caller))]


def _cover(caller: Caller) -> Steps[list[tuple[str, pb.DescribeResponse]]]:
    """Return the routes to members that together hold every bucket, with their descriptions.

    All of them must report the same placement. Otherwise a bucket that is moving could be missed.
    """
    deadline, rounds = caller.now() + caller.time_left(), 0
    while True:
        first = yield from _describe(caller, ANY_MEMBER)
        if not first.shares:
            return [(ANY_MEMBER, first)]
        asked: dict[str, pb.DescribeResponse] = {}
        for share in sorted(first.shares, key=lambda share: len(share.holders)):
            if first.node in share.holders:
                asked[first.node] = first
            elif asked.keys().isdisjoint(share.holders):
                described = yield from _describe(caller, among(share.holders))
                asked[described.node] = described
        if all(described.shares == first.shares for described in asked.values()):
            return [(among([name]), described) for name, described in asked.items()]
        rounds += 1
        if caller.now() >= deadline:
            text = f"The members {', '.join(sorted({first.node, *asked}))} disagree on who holds which buckets."
            raise caller.counters.refused(WaitTimeout(text, hint="Check that they can reach each other."))
        yield Sleep(caller.backoff(rounds))


def _describe(caller: Caller, route: str) -> Steps[pb.DescribeResponse]:
    _, [answer], _ = yield from caller.make(Call("Describe", b"", route=route))
    described = caller.read(pb.DescribeResponse, answer)
    if described.partial:
        caller.routes.add_members(described.members)
    return described
