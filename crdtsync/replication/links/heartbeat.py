"""Heartbeats (`Announce` messages), which carry a node's version vectors and member list on every link.

Failure detection, clock skew, lag, anti-entropy and garbage collection all depend on them.

- The member list is replaced by its digest if the peer has reported the same list.
- A peer gets the vectors of the buckets that it holds.
- Only changed vector entries are sent, and the author's own. Each is absolute, so a lost heartbeat makes the receiver
  underestimate, never overestimate. One heartbeat in `FULL_EVERY` is complete.
- A heartbeat too large for a frame is split into several messages. A bucket that a message omits is unchanged.
- Other nodes' heartbeats are relayed with their author's member list, so that GC also works in a partial mesh.
- A spoke gets summaries instead, and its link skips heartbeats that have no news; see `star`.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from crdtsync.clocks.hybrid import SKEW_ALARM
from crdtsync.clocks.vector import covers, merged, missing
from crdtsync.errors import BadRecord, EnvironmentFault, PeerFault
from crdtsync.membership.placement import FULL
from crdtsync.membership.records import MEMBER, MemberRecord, Roster
from crdtsync.replication import peers as states
from crdtsync.replication.cluster.bootstrap import Bootstrap
from crdtsync.replication.cluster.founding import Founding
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.context import Context, log
from crdtsync.replication.links.dialer import Dialer
from crdtsync.replication.links.handshake import Handshake
from crdtsync.replication.links.star import Star
from crdtsync.replication.messages import Announce, BucketClocks, Clock
from crdtsync.replication.peers import Link, Peer
from crdtsync.replication.sync.gossip import Gossip
from crdtsync.replication.timekeeper import Timekeeper

FULL_EVERY = 16  # one in this many heartbeats on a link is complete
RELAY_EVERY = 4  # heartbeats between relay rounds in a full mesh
AUTHORS_MAX = 64  # authors relayed to one peer per round
ENTRIES_MAX = 512  # vector entries after which a relay round to one peer stops
ENTRY_BYTES = 20  # maximum encoded size of an actor and its seq

Vectors = tuple[Clock, Clock, Clock | None]  # version vector, durable version vector, and `BucketClocks.leased`
NOTHING: Vectors = ({}, {}, None)
Clocks = dict[str, Vectors]  # by bucket


class Heartbeats:
    """Sends, receives and relays heartbeats."""

    def __init__(
        self,
        ctx: Context,
        handshake: Handshake,
        dialer: Dialer,
        membership: Membership,
        bootstrap: Bootstrap,
        founding: Founding,
        gossip: Gossip,
    ) -> None:
        self.ctx, self.handshake, self.dialer = ctx, handshake, dialer
        self.membership, self.bootstrap, self.founding, self.gossip = membership, bootstrap, founding, gossip
        self.beat_at = ctx.now + ctx.jitter(ctx.settings.heartbeat_interval)
        self.beats = 0
        self.star = Star(ctx)
        self.timekeeper = Timekeeper(ctx)

    # -- sending
    def on_link_ready(self, link: Link) -> None:
        """Send a complete heartbeat on a link that has just become ready."""
        self.star.begin_round()
        self._announce(link, self._clocks(), whole=True)

    def send_last(self) -> None:
        """Send a heartbeat before the node closes, since nothing else tells a peer that a pull has arrived."""
        self.star.begin_round()
        clocks = self._clocks()
        for link in self.ctx.ready_links():
            self._announce(link, clocks, whole=False)

    def _clocks(self) -> Clocks:
        """Return the vectors of all buckets: empty ones for corrupt buckets, and no buckets during bootstrap."""
        ctx = self.ctx
        if not ctx.is_active():
            return {}
        return {
            bucket: self._pair(bucket) if ctx.replica.serves(bucket) else NOTHING for bucket in ctx.replica.copies()
        }

    def _pair(self, bucket: str) -> Vectors:
        """Return a bucket's version vector, its durable version vector, and what its edge nodes have of that.

        The durable one is read first. Writers and the flusher keep running, and peers reject a heartbeat whose durable
        vector is ahead of the other.
        """
        synced = self.ctx.store.buckets.synced_clock(bucket)
        return self.ctx.store.buckets.clock(bucket), synced, self.ctx.replica.leases.limit(bucket, synced)

    def _announce(self, link: Link, clocks: Clocks, whole: bool, is_regular: bool = False) -> None:
        """Send one heartbeat, with the vectors that changed or, if `whole`, all. A regular one may be skipped."""
        holds = self.ctx.interest(link.peer.node) if link.peer is not None else None
        if holds is not None:
            clocks = {bucket: pair for bucket, pair in clocks.items() if holds(bucket)}
            link.sent_clocks = {bucket: pair for bucket, pair in link.sent_clocks.items() if holds(bucket)}
        changed = {bucket: pair for bucket, pair in clocks.items() if link.sent_clocks.get(bucket) != pair}
        if is_regular and not changed and self.star.may_rest(link):
            return
        whole = self.star.note_heartbeat(link, is_regular=is_regular, has_changes=bool(changed)) or whole
        sent = clocks if whole else changed
        changes = {bucket: self._change(link, bucket, *pair, whole) for bucket, pair in sent.items()}
        if is_regular and link.is_summarized:
            served = [bucket for bucket, pair in clocks.items() if pair[0]]
            for bucket, stable in self.star.stable_news(link, served, whole).items():
                clock, synced, leased = clocks[bucket]
                if covers(clock, stable):
                    changes[bucket] = BucketClocks(bucket, clock, synced, leased=leased, stable=stable)
        portions = self._split(changes.values())
        link.sent_clocks.update(sent)
        link.announcements += 1
        for portion in portions:
            self._send(link, portion, last=portion is portions[-1])

    def _split(self, changes: Iterable[BucketClocks]) -> list[list[BucketClocks]]:
        """Split vectors into one or more groups that each fit a frame, leaving half of it for the member list."""
        most = self.ctx.settings.message_bytes_max // 2 // ENTRY_BYTES
        portions: list[list[BucketClocks]] = [[]]
        entries = 0
        for clocks in changes:
            size = len(clocks.clock) + len(clocks.synced) + len(clocks.leased or ()) + len(clocks.stable)
            entries += size
            if entries > most and portions[-1]:
                portions.append([])
                entries = size
            portions[-1].append(clocks)
        return portions

    def _send(self, link: Link, changes: Iterable[BucketClocks], last: bool) -> None:
        """Send one message of a heartbeat. Only the last acknowledges, since the peer then has all the vectors."""
        ctx, store = self.ctx, self.ctx.store
        ctx.announce_seq += 1
        out, roster = ctx.state in (states.JOINING, states.STARTING_OVER), ctx.list_to_send()
        members = self._list_for(link, roster)
        link.reach_sent, passed_ms = self.star.summary_for(link)
        link.owes_answer = False
        offset_ms = ctx.store.hybrid.offset_ms
        announce = Announce(
            node=store.node, start=store.identity.start, actor=store.identity.actor(),
            wall_ms=max(ctx.wall_ms + offset_ms, 0), clock_offset_ms=offset_ms, clock_trust=self.timekeeper.trust(),
            seq=ctx.announce_seq,
            answers=link.peer.announce_seq if link.peer is not None and last else 0,
            members=() if out else members, members_digest=0 if out else roster.digest, buckets=tuple(changes),
            features_digest=0 if out else roster.features_digest, founding=self.founding.state_for(link),
            drops=(ctx.replica.holding() or FULL).drops,
            reach=link.reach_sent, passed_ms=passed_ms, asks=self.star.awaits_answer(link),
        )  # fmt: skip
        ctx.counters["announcements"] += 1
        ctx.send(link, announce)

    def _list_for(self, link: Link, roster: Roster) -> tuple[MemberRecord, ...]:
        """Return the member records for the heartbeat that is being made, and note which list it names."""
        if link.digests_sent != (digests := (roster.digest, roster.features_digest)):
            link.digests_sent, link.digests_since = digests, self.ctx.announce_seq
        # The changed records have gone ahead. Each restart of a spoke would otherwise send the whole list to all.
        if link.idle_interval and link.members_digest and link.peer and 0 < link.peer.answered < link.digests_since:
            return ()
        # Only the complete list brings features that a record lacks, since the list's digest leaves them out.
        same = link.features_digest in (0, roster.features_digest)
        return self.ctx.list_for_link(link, roster.records, roster.digest) if same else roster.records

    def _change(
        self, link: Link, bucket: str, clock: Clock, synced: Clock, leased: Clock | None, whole: bool
    ) -> BucketClocks:
        if not clock:  # still list the bucket, or a peer could declare lost an event that may be here
            return BucketClocks(bucket, {}, {}, whole=False)
        before, before_synced, before_leased = link.sent_clocks.get(bucket, NOTHING)
        # RULE: `leased` counts once `synced` is covered, so that must not be an underestimate
        if whole or not before or leased is not None or before_leased is not None:
            return BucketClocks(bucket, clock, synced, whole=True, leased=leased)
        new, new_synced = missing(before, clock), missing(before_synced, synced)
        # A retirement can shorten the vectors without adding to them. Peers would read an empty change as corrupt rows.
        if not new and not new_synced:
            return BucketClocks(bucket, clock, synced, whole=True)
        if new_synced:
            new_synced = self._written_by(self.ctx.store.node, synced) | new_synced
        return BucketClocks(bucket, new, new_synced, whole=False)

    def _written_by(self, node: str, synced: Clock) -> Clock:
        """Return the entries of a node's durable vector that may be its own writes.

        RULE: they go with every change of that vector. A peer that has missed a heartbeat would otherwise count the
        change as stable while earlier writes of that node, such as a renewal, are still on their way.
        """
        node_of = self.ctx.store.identity.node_of
        return {actor: seq for actor, seq in synced.items() if node_of(actor) in (node, None)}

    def _send_advertisements(self) -> None:
        """Send the vectors that `Gossip` wants peers to learn before the next regular heartbeat."""
        wanted: dict[int, set[str]] = {}
        for unaware, bucket in self.gossip.advertise_to:
            wanted.setdefault(unaware.number, set()).add(bucket)
        self.gossip.advertise_to.clear()
        clocks = self._clocks() if wanted else {}
        for number, buckets in wanted.items():
            link = self.ctx.links.get(number)
            if link is not None and link.state == states.READY:
                self._announce(link, {b: pair for b, pair in clocks.items() if b in buckets}, whole=False)

    # -- receiving
    def on_heartbeat(self, link: Link, peer: Peer, announce: Announce) -> None:
        """Handle a heartbeat, either from its author or relayed."""
        ctx, direct = self.ctx, announce.node == peer.node
        author = ctx.peers.get(announce.node)
        if author is not None:
            self._process_deferred(author)  # first, because this heartbeat would make them stale
        fault = self._implausible(announce, author)
        records = ctx.resolve_list(announce.members, announce.members_digest)
        if records:
            announce = msgspec.structs.replace(announce, members=records)
        if announce.node == ctx.store.node:
            ctx.counters["self_addressed"] += 1
        elif fault and direct:
            raise BadRecord(fault)
        elif fault:  # the relaying peer could not have known
            ctx.counters["announcements_impossible"] += 1
        elif direct:
            self._on_direct(link, peer, announce)
        elif ctx.is_active() and ctx.is_counted(announce.node):
            self._on_relayed(ctx.peer(announce.node), link, announce)
        else:
            ctx.counters["announcements_unknown"] += 1

    def _implausible(self, announce: Announce, author: Peer | None) -> str:
        """Return why no correct node could send this heartbeat, or "" if it is plausible. Also bounds memory use."""
        store, settings = self.ctx.store, self.ctx.settings
        own, known = store.identity.actor(), author.clock if author is not None else {}
        if own and announce.actor == own:
            return f"{announce.node} writes under the actor of {store.node}."
        if announce.answers > self.ctx.announce_seq:
            return f"{announce.node} acknowledges heartbeat {announce.answers}, which {store.node} has not sent."
        for clocks in announce.buckets:
            sent = max(clocks.clock.get(own, 0), clocks.synced.get(own, 0)) if own else 0
            if sent and not store.buckets.has(clocks.bucket, {own: sent}):
                return f"A heartbeat includes event {sent} of this node's actor, which this node never wrote."
            if len(known.get(clocks.bucket, {})) + len(clocks.clock) > 2 * settings.actors_per_part_max:
                return f"Heartbeats list more than {settings.actors_per_part_max} actors."
        if len(known) + len(announce.buckets) > 2 * settings.bucket_names_max:
            return f"Heartbeats list more than {settings.bucket_names_max} buckets."
        return ""

    def _on_direct(self, link: Link, peer: Peer, announce: Announce) -> None:
        ctx = self.ctx
        if announce.start != peer.start or announce.seq <= peer.announce_seq:
            ctx.counters["announcements_outdated"] += 1
            self.handshake.drop_if_stale_hello(link, announce.node, announce.start)
            return
        if not ctx.replica.later_start(peer.node, peer.start):
            # All its deltas are dropped as old. The next handshake tells it so, and it takes a higher number.
            self.handshake.drop(link, "a later incarnation has been seen")
            return
        peer.announce_seq, peer.actor, peer.answered = announce.seq, announce.actor, announce.answers
        peer.latest_heartbeat = max(peer.latest_heartbeat, (announce.start, announce.seq))
        peer.detector.heartbeat(ctx.now)
        link.owes_answer |= announce.asks
        self._skew(peer, announce.wall_ms - announce.clock_offset_ms)
        self.timekeeper.on_heartbeat(link, announce)
        link.members_digest, link.features_digest = announce.members_digest, announce.features_digest
        self.founding.on_heartbeat(link, announce)
        own = self._author_in(announce)
        if own is not None:
            peer.note_epoch(own.epoch, (announce.start, announce.seq))
        if own is not None and own.state == MEMBER:
            peer.state = states.MEMBER  # it was bootstrapping when the link opened
        elif not announce.members and not announce.members_digest:
            if link.greeted == states.MEMBER and ctx.record(peer.node) is not None:
                # The Hello was a delayed copy from before the peer's removal. On this link it could never rejoin.
                ctx.counters["hellos_outdated"] += 1
                self.handshake.drop(link, "stale Hello: no longer a member")
                return
            peer.state = link.greeted  # still bootstrapping; a heartbeat from before its removal came late
        if not ctx.is_active():
            self._note_during_bootstrap(peer, announce)
            return
        first, peer.announced = not peer.announced, True
        self._count(peer, link, announce)
        if peer.link is not link:  # merging its member list closed the link
            return
        if ctx.is_member(peer.node):
            self.star.on_heartbeat(link, announce)
        for clocks in announce.buckets:
            self.gossip.on_peer_clock(peer, clocks.bucket)
        if first:
            self.gossip.push_all()

    def _note_during_bootstrap(self, peer: Peer, announce: Announce) -> None:
        """Record a heartbeat's vectors and member list during bootstrap, without counting them for GC."""
        if not peer.announced:
            peer.announced = True
            self.bootstrap.on_first_heartbeat(peer)
        if _listed(announce):
            peer.last_announce = announce
            self.dialer.hint(announce.members)
            self.bootstrap.check_sponsor_list(announce.node, announce.members)
        self._note(peer, announce)
        peer.uncounted.clear()

    def on_joined(self) -> None:
        """After bootstrap, count the recorded heartbeats and send a complete one on every link."""
        for peer in self.ctx.ready_peers():
            link, noted = peer.link, peer.last_announce
            if link is None:
                continue
            if noted is not None:
                peer.uncounted.update(peer.synced)
                self._count(peer, link, msgspec.structs.replace(noted, buckets=()))
            if peer.link is link:
                self.on_link_ready(link)
                for bucket in peer.clock:
                    self.gossip.on_peer_clock(peer, bucket)
        self.gossip.push_all()

    def _on_relayed(self, author: Peer, link: Link, announce: Announce) -> None:
        """Handle a relayed heartbeat."""
        ctx = self.ctx
        if author.link is not None and announce.start > author.start:
            author.later.append((link, announce))
        elif author.link is None and ctx.replica.later_start(announce.node, announce.start):
            if (
                announce.start > author.latest_heartbeat[0]
            ):  # a restarted node may have lost events that it had reported
                ctx.replica.forget(author.node)
                author.reset_clocks()
            if (announce.start, announce.seq) > author.latest_heartbeat:
                author.latest_heartbeat, author.relayed_at = (announce.start, announce.seq), ctx.now
            author.actor = announce.actor
            if (announce.start, announce.seq) < author.since:
                ctx.counters["announcements_outdated"] += 1
            elif announce.buckets and self._author_in(announce) is None:
                # RULE: relayed vectors count only with a member list that shows their author's epoch, because they may
                # predate a rejoin. Vectors dropped here are relayed again later.
                ctx.counters["announcements_unlisted"] += 1
            elif announce.buckets:
                self._count(author, link, announce)
            else:  # only a sign of life (`relay_liveness`), with a member list that may be old
                self.membership.merge(announce.members, link, author=announce.node)

    def _process_deferred(self, author: Peer) -> None:
        """Process the relayed heartbeats of a peer's later incarnation, once the old link has closed.

        A machine that lost power may be back before that link is known to be dead, and relays do not repeat soon.
        """
        while author.later and author.link is None and self.ctx.is_active():
            link, announce = author.later.popleft()
            try:
                self._on_relayed(author, link, announce)
            except (PeerFault, EnvironmentFault) as fault:
                self.ctx.count(fault, author.node)

    def _count(self, author: Peer, link: Link, announce: Announce) -> None:
        """Merge the author's member list, then its version vectors.

        RULE: if the list came as a digest that is no longer known here, the vectors do not count until a later
        heartbeat brings the list.
        """
        ctx, listed = self.ctx, _listed(announce)
        own = self._author_in(announce)
        if own is not None:
            author.note_epoch(own.epoch, (announce.start, announce.seq))
        if listed:
            try:
                self.membership.merge(announce.members, link, author=announce.node)
            except EnvironmentFault:  # a full disk; keep the vectors, since they may not be resent and this is an ack
                self._note(author, announce)
                raise
        elif announce.members_digest:
            ctx.counters["announcements_unlisted"] += 1
        if ctx.is_out(author.node, own.epoch if own is not None else author.epoch):
            return
        if announce.actor and ctx.is_counted(author.node):
            ctx.store.identity.name_actors({announce.actor: author.node})
        if listed and (announce.start, announce.seq) >= author.list_as_of:
            author.last_announce, author.list_as_of = announce, (announce.start, announce.seq)
        self._note(author, announce)
        for bucket in list(author.uncounted):
            ctx.count_synced(author, bucket)

    def _author_in(self, announce: Announce) -> MemberRecord | None:
        """Return the author's own record from the heartbeat's member list."""
        roster = self.ctx.replica.roster()
        if announce.members is roster.records:
            return roster.members.get(announce.node)
        return next((record for record in announce.members if record.node == announce.node), None)

    def _note(self, author: Peer, announce: Announce) -> None:
        """Record the version vectors of a heartbeat."""
        if not announce.buckets:
            return
        record = self.ctx.record(author.node)
        drops = announce.drops if record is None else record.drops
        if record is not None and announce.drops != drops and (announce.start, announce.drops) < (record.start, drops):
            return  # RULE: vectors from before a drop never count
        author.note_drops(announce.drops)
        author.clocks_as_of = max(author.clocks_as_of, (announce.start, announce.seq))
        for clocks in announce.buckets:
            author.note_clocks(clocks)

    def _skew(self, peer: Peer, wall_ms: int) -> None:
        ctx, settings = self.ctx, self.ctx.settings
        is_loading = any(asked.peer is peer and asked.expected for asked in self.gossip.transfers.asked.values())
        is_busy = peer.link is not None and ctx.now - peer.link.moved_at < settings.heartbeat_interval
        if (is_loading or is_busy) and peer.skews and wall_ms - ctx.wall_ms < peer.skew_ms:
            return  # the heartbeat has waited behind bulk data
        peer.skews.append(wall_ms - ctx.wall_ms)
        # Delay only makes the author's clock look slow, so the greatest sample is the most accurate.
        before, peer.skew_ms = abs(peer.skew_ms), max(peer.skews)
        for name, limit in (("alarm", SKEW_ALARM), ("warn", settings.max_clock_skew_warn)):
            if abs(peer.skew_ms) > limit * 1000:
                ctx.counters["clock_skew_" + name] += 1
                if before <= limit * 1000:
                    log.warning("%s: the clock of %s differs by %d ms", ctx.store.node, peer.node, peer.skew_ms)
                    ctx.notify("skew", node=peer.node, seconds=peer.skew_ms / 1000)
                return

    # -- relaying
    def _relay(self) -> None:
        """Relay to peers what other nodes have reported since the last round.

        Occasionally one author is resent in full, because the peer may have dropped or forgotten its vectors.
        """
        ctx = self.ctx
        names = ctx.replica.roster().counted
        partners = [peer for peer in ctx.partners() if peer.link is not None and not peer.link.is_summarized]
        if not ctx.full_mesh():
            partners = ctx.sample(partners, ctx.tuning.fan_out)
        known = (ctx.peers[name] for name in names if name in ctx.peers)
        authors = [author for author in known if author.last_announce is not None and author.list_is_current()]
        for peer in partners:
            if peer.link is not None:
                entries, others = 0, [author for author in authors if author is not peer]
                for author in ctx.sample(others, 1) if self.beats % FULL_EVERY == 0 else ():
                    peer.link.relayed.pop(author.node, None)
                for author in ctx.sample(others, AUTHORS_MAX):
                    entries += self._relay_to(peer.link, author)
                    if entries >= ENTRIES_MAX:
                        break

    def relay_liveness(self, link: Link, author: Peer) -> None:
        """Relay an author's latest heartbeat without vectors, as a sign of life."""
        last = author.last_announce
        if last is not None:
            self.ctx.counters["announcements_passed_on"] += 1
            seq = author.latest_heartbeat[1] if author.latest_heartbeat[0] == last.start else last.seq
            members = self.ctx.list_for_link(link, last.members, last.members_digest)
            self.ctx.send(link, msgspec.structs.replace(last, seq=seq, answers=0, members=members, buckets=()))

    def _relay_to(self, link: Link, author: Peer) -> int:
        """Relay an author's vector entries that are new on this link, and return their number."""
        life, relayed = (author.start_heard(), author.epoch, author.drops), link.relayed.get(author.node)
        if relayed is None or relayed[0] != life:
            relayed = link.relayed[author.node] = life, {}
        sent = relayed[1]
        counting = author.synced | author.leased
        holds = self.ctx.interest(link.peer.node) if link.peer is not None else None
        if holds is not None:
            counting = {bucket: vector for bucket, vector in counting.items() if holds(bucket)}
        news = {b: new for b, vector in counting.items() if (new := missing(sent.get(b, {}), vector))}
        news = {b: self._written_by(author.node, author.synced.get(b, {})) | new for b, new in news.items()}
        news |= {bucket: author.synced.get(bucket, {}) for bucket in news if bucket in author.leased}
        changes = [BucketClocks(b, new, new, whole=False, leased=author.leased.get(b)) for b, new in news.items()]
        last = author.last_announce
        if not changes or last is None or last.drops != author.drops:
            return 0
        for clocks in changes:
            sent[clocks.bucket] = merged(sent.get(clocks.bucket, {}), counting[clocks.bucket])
        members = self.ctx.list_for_link(link, last.members, last.members_digest)
        for portion in self._split(changes):
            self.ctx.counters["announcements_passed_on"] += 1
            self.ctx.send(link, msgspec.structs.replace(last, answers=0, members=members, buckets=tuple(portion)))
        return sum(len(clocks.synced) for clocks in changes)

    # -- timers
    def due(self) -> float:
        return self.ctx.now if self.gossip.advertise_to else self.beat_at

    def tick(self) -> None:
        ctx = self.ctx
        self._send_advertisements()
        if ctx.now < self.beat_at:
            return
        self.beat_at = ctx.now + ctx.settings.heartbeat_interval
        self.beats += 1
        self.timekeeper.beat()
        self._suspect()
        self.gossip.push_to_spokes()  # first, or they would pull what is about to be pushed
        self.star.begin_round()
        clocks = self._clocks()
        for link in ctx.ready_links():
            self.star.count_stable(link)
            self._announce(link, clocks, whole=link.announcements % FULL_EVERY == 0, is_regular=True)
        if ctx.is_active() and (self.beats % RELAY_EVERY == 0 or not ctx.full_mesh()):
            self._relay()
        for author in list(ctx.peers.values()):
            self._process_deferred(author)

    def _suspect(self) -> None:
        """Close the links to suspected peers. The dialer reconnects."""
        for peer in self.ctx.ready_peers():
            if self.ctx.is_suspected(peer) and peer.link is not None:
                self.ctx.counters["peers_suspected"] += 1
                self.handshake.drop(peer.link, "silent")


def _listed(announce: Announce) -> bool:
    """Return whether a heartbeat has its author's list. A non-member sends none, so it validates no older vectors."""
    return bool(announce.members)
