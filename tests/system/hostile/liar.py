"""A fake peer that follows the protocol well enough to join a cluster, and then sends invalid messages."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Any, TypeVar

import msgspec

from crdtsync import Node
from crdtsync.config import MIB, Config
from crdtsync.membership.records import MEMBER
from crdtsync.replication import messages as m
from crdtsync.rows.packed import NO_ROWS, PackedRows
from crdtsync.transport.grpc import GrpcTransport
from tests.system.hostile.checks import DEADLINE
from tests.system.integration.waiting import until
from tests.transport.support import Owner

M = TypeVar("M", bound=m.Message)
BUCKET = "default"


class Liar:
    """A misbehaving peer, connected over loopback to the node under test."""

    ACTOR = 0xBAD << 52 | 1  # the actor of its writes

    def __init__(self, node: Node, name: str = "liar") -> None:
        self.node, self.name = node, name
        self.transport, self.owner = GrpcTransport(Config(listen="127.0.0.1:0", message_bytes_max=128 * MIB)), Owner()
        self.transport.start(self.owner)
        self.link = 0
        self.start = self.seq = 0
        self.members: tuple[Any, ...] = ()
        self._transfers = itertools.count(1)

    def close(self) -> None:
        self.transport.stop()

    # -- sending and receiving
    def dial(self) -> m.Hello:
        """Open a new link and return the node's Hello."""
        ups = len(self.owner.ups)
        self.transport.connect(self.node.address)
        until(lambda: len(self.owner.ups) > ups, DEADLINE)
        self.link = self.owner.ups[-1][0]
        return self.expect(m.Hello)

    def send(self, message: m.Message) -> None:
        assert self.transport.send(self.link, message)

    def post(self, frame: bytes) -> None:
        """Send raw bytes as a separate frame. Drain the outbox first, because queued frames are coalesced."""
        link = self.transport._links[self.link]
        until(lambda: link.outbox.queued_bytes == 0, DEADLINE)
        link.post(frame)

    def received(self, kind: type[M], wanted: Callable[[M], bool] = lambda message: True) -> list[M]:
        return [x for x in list(self.owner.got.get(self.link, ())) if isinstance(x, kind) and wanted(x)]

    def expect(self, kind: type[M], wanted: Callable[[M], bool] = lambda message: True) -> M:
        """Wait for a matching message on the current link, and return it."""
        until(lambda: self.received(kind, wanted), DEADLINE)
        return self.received(kind, wanted)[0]

    def is_down(self) -> bool:
        return self.link not in self.owner.links()

    # -- joining
    def hello(self, **lies: Any) -> m.Hello:
        """Return a valid Hello, with the fields in `lies` overridden."""
        self.start += 1
        cluster = self.node.local.store.identity.cluster() if self.members else 0
        plain: dict[str, Any] = {
            "node": self.name, "cluster": cluster, "start": self.start, "instance": self.start, "actor": self.ACTOR,
            "address": "", "state": "member" if self.members else "joining",
            "settings": msgspec.structs.asdict(self.node.config.cluster), "members": self.members,
            "wall_ms": 1_800_000_000_000,
        }  # fmt: skip
        return m.Hello(**(plain | lies))

    def join(self) -> Liar:
        """Join the cluster. On return, the link is ready and both sides have sent an announcement."""
        self.dial()
        self.send(self.hello())
        self.send(m.JoinRequest(node=self.name, address=""))
        self.members = self.expect(m.JoinAccept).members
        self.send(m.JoinDone(node=self.name, epoch=self.epoch()))
        mine = lambda update: any(r.node == self.name and r.state == MEMBER for r in update.members)  # noqa: E731
        record = self.expect(m.MembersUpdate, mine).members[0]
        self.members = (*(r for r in self.members if r.node != self.name), record)
        self.announce()
        return self

    def epoch(self) -> int:
        """Return the epoch of this peer's member record."""
        return next(record.epoch for record in self.members if record.node == self.name)

    def reconnect(self) -> Liar:
        """Open a new link as a member, and wait until the node reports this peer as reachable."""
        self.dial()
        self.send(self.hello())
        self.announce()
        until(lambda: self.name in self.node.status()["reachable"], DEADLINE)
        return self

    def ready(self) -> Liar:
        """Reconnect if the link is down. The node closes a link before it reports the peer as unreachable."""
        until(lambda: self.is_down() or self.name in self.node.status()["reachable"], DEADLINE)
        return self.reconnect() if self.is_down() or not self.link else self

    def announce(self, **lies: Any) -> None:
        self.seq += 1
        plain: dict[str, Any] = {
            "node": self.name, "start": self.start, "actor": self.ACTOR, "wall_ms": 1_800_000_000_000, "seq": self.seq,
            "members": self.members, "buckets": (),
        }  # fmt: skip
        self.send(m.Announce(**(plain | lies)))

    # -- deltas
    def clock(self, bucket: str = BUCKET) -> m.Clock:
        """Return the node's version vector, which is the base of a valid push."""
        return self.node.local.store.buckets.clock(bucket)

    def part(self, rows: PackedRows = NO_ROWS, target: m.Clock | None = None, **lies: Any) -> m.Part:
        """Return a valid push, except for the given overrides. `target` is merged over the base version vector."""
        base = lies.get("base", self.clock(lies.get("bucket", BUCKET)))
        plain: dict[str, Any] = {
            "transfer": next(self._transfers), "bucket": BUCKET, "push": True, "node": self.name, "start": self.start,
            "number": 0, "base": base, "rows": rows, "last": True, "target": base | (target or {}),
        }  # fmt: skip
        return m.Part(**(plain | lies))

    def push(self, rows: PackedRows = NO_ROWS, target: m.Clock | None = None, **lies: Any) -> m.Message:
        """Send a push and return the node's reply, a Credit or an Abort."""
        part = self.part(rows, target, **lies)
        self.send(part)
        return self.answer(part.transfer)

    def answer(self, transfer: int) -> m.Message:
        kinds = (m.Credit, m.Abort)
        found = lambda: [x for kind in kinds for x in self.received(kind, lambda x: x.push and x.transfer == transfer)]  # noqa: E731
        until(lambda: bool(found()), DEADLINE)
        return found()[0]

    def next_dot(self) -> int:
        """Return the sequence number that the node expects for this peer's next event."""
        return self.clock().get(self.ACTOR, 0) + 1
