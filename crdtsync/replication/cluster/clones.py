"""Detects that this process was cloned or rolled back with its memory, as a virtual machine can be.

Two histories then write under one actor, and would give different writes the same dots. Such a process has lost its
connections, and it sends no rows on a new link before the peer's first heartbeat. By then the peer has said what it
last got from this incarnation. If this process never sent that, the other history did:

- the last push, whose acknowledgement the peer repeats. Push ids depend on the time, so they differ in two histories;
- the last heartbeat, which every heartbeat acknowledges;
- the last event of this node's actor, which a peer knows even after a restart, or from other nodes.

The node then becomes a new incarnation, which supersedes the other copy, and takes a new actor. If it has events that
no peer has confirmed, their dots may be taken. A full resync then moves these writes to a rescue file.
"""

from __future__ import annotations

from crdtsync.replication import peers as states
from crdtsync.replication.cluster.bootstrap import Bootstrap
from crdtsync.replication.context import Context, log
from crdtsync.replication.links.handshake import Handshake
from crdtsync.replication.messages import Announce, Credit, Message
from crdtsync.replication.peers import PUSHES_KEPT, Link, Peer
from crdtsync.replication.validate import NUMBER_MAX

REASON = "it was cloned or rolled back together with its memory"


class Clones:
    """Both ends of the check at the start of a link."""

    def __init__(self, ctx: Context, handshake: Handshake, bootstrap: Bootstrap) -> None:
        self.ctx, self._handshake, self._bootstrap = ctx, handshake, bootstrap

    def on_link_ready(self, link: Link) -> None:
        """Repeat the last acknowledgement, ahead of the first heartbeat."""
        peer = link.peer
        if peer is not None and peer.last_push:
            self.ctx.send(link, Credit(transfer=peer.last_push, push=True, number=_tag(peer.instance), window=1))

    def check(self, peer: Peer, message: Message) -> None:
        """Look at a message up to a link's first heartbeat. If it shows another history, all links are closed."""
        ctx = self.ctx
        if ctx.state in states.ACTIVE_STATES and ctx.is_member(peer.node) and self._is_foreign(peer, message):
            log.error("%s: %s knows of messages that this process never sent: %s", ctx.store.node, peer.node, REASON)
            ctx.counters["clones_detected"] += 1
            self._separate()

    def _is_foreign(self, peer: Peer, message: Message) -> bool:
        store, sent = self.ctx.store, peer.pushes_sent
        if isinstance(message, Credit) and message.push and message.number == _tag(store.identity.instance):
            return message.transfer not in sent and (len(sent) < PUSHES_KEPT or message.transfer > sent[0])
        if not isinstance(message, Announce) or message.node != peer.node:
            return False
        own = store.identity.actor()
        theirs = ((each.bucket, each.clock[own]) for each in message.buckets if own and own in each.clock)
        is_ahead = any(seq > self._last_given_out(bucket, own) for bucket, seq in theirs)
        return is_ahead or message.answers > self.ctx.announce_seq

    def _last_given_out(self, bucket: str, own: int) -> int:
        """Return the last own event that has left this process: in a message, or in a backup that a peer can merge."""
        return max(self.ctx.sent_until.get((bucket, own), 0), self.ctx.store.backups.last_event(bucket, own))

    def _separate(self) -> None:
        ctx, store = self.ctx, self.ctx.store
        with store.lock:  # no write may come between this and the change of the state
            own = store.identity.actor()
            confirmed = {bucket: self._confirmed(bucket, own) for bucket in store.buckets.names()}
            doubtful = {b: seq for b, seq in confirmed.items() if store.buckets.clock(b).get(own, 0) > seq}
            for bucket, seq in doubtful.items():
                store.resync.begin(bucket, (own, seq))
            store.identity.new_actor()
            if doubtful:
                self._bootstrap.begin_resync(REASON)
        self._handshake.raise_start(max(store.identity.start, ctx.wall_ms))

    def _confirmed(self, bucket: str, own: int) -> int:
        """Return the last own event that a peer is known to have from this history."""
        return max(peer.clock.get(bucket, {}).get(own, 0) for peer in self.ctx.peers.values())


def _tag(instance: int) -> int:
    """Return what marks a repeated acknowledgement as meant for one incarnation. Any other has the number 0."""
    return 1 + instance % NUMBER_MAX
