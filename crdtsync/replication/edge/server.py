"""The server's side of edge sessions: a component of `Engine` with links of its own.

A link leaves the engine's ordinary handshake when its Hello shows an edge node. From then on its messages reach only
this component, so a device has no way to touch the member list. The work for a change is proportional to the number of
devices that share its bucket, and one sweep per heartbeat interval does the rest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from crdtsync.config import SITE_ROLE
from crdtsync.errors import EnvironmentFault, PeerFault
from crdtsync.membership.clusters import is_restored
from crdtsync.membership.leases import RESTORED, Lease
from crdtsync.membership.placement import HELD, RESERVED, access_of, intersection, matches, subsumes
from crdtsync.replication import messages as m
from crdtsync.replication import peers as states
from crdtsync.replication.cluster.membership import Membership
from crdtsync.replication.context import NEVER, Context, log
from crdtsync.replication.edge import admission
from crdtsync.replication.edge.admission import Rights
from crdtsync.replication.edge.session import Batches, Session
from crdtsync.replication.links.handshake import Handshake, Refusal
from crdtsync.replication.lost_events import LostEvents
from crdtsync.replication.peers import Link
from crdtsync.replication.validate import check
from crdtsync.rows.packed import PackedRows

BATCH_DELAY = 0.02  # seconds for which changes are collected before they go to the devices
INTERVAL_MAX_MS = 600_000  # the longest heartbeat interval that a device may ask for
SPOOLS_MAX = 256  # partial uploads kept on disk; beyond, those that are not under way are dropped


class Device:
    """A linked edge node. Implements `Rules`, so every message of its session is checked against its rights."""

    is_server = True

    def __init__(self, server: EdgeServer, link: Link, hello: m.Hello, request: m.EdgeRequest, rights: Rights) -> None:
        self.ctx, self._server, self.link, self.name = server.ctx, server, link, hello.node
        self.incarnation, self.patterns = (hello.start, hello.instance), request.patterns
        self.read, self._write = intersection(request.patterns, rights.read), rights.write
        self.actor, self.is_new = hello.actor, hello.node not in server.leases.table
        self.roster: object = None  # the member list that it has been sent
        self.uncounted: set[str] = set()  # buckets whose durable vector does not count for GC yet
        self.ahead: set[str] = set()  # buckets in which it has events that it cannot hand over
        self.session = Session(self.ctx, link, hello, request, self, server.batches)

    def shares(self, bucket: str) -> bool:
        return matches(self.read, bucket) and not bucket.startswith(RESERVED)

    def may_send(self, bucket: str) -> bool:
        return self.shares(bucket) and self._server.holds(bucket)

    def accepts(self, bucket: str) -> bool:
        return matches(self._write, bucket) and self.may_send(bucket)

    def horizon(self, bucket: str, floor: m.Clock) -> m.Clock:
        """RULE: to a device, a hand-back is a GC horizon at once. So every other device replays before it sends."""
        return self.ctx.store.replay.hand_backs.raised(bucket, floor)

    def is_lost(self, theirs: m.EdgeBucket) -> bool:
        bucket = theirs.bucket
        # A device that has begun a replay reports no version vector, but it takes no copy from behind its horizon.
        stranded = theirs.floor if matches(self._write, bucket) or not theirs.clock else theirs.clock
        beyond = self.ctx.store.buckets.lacks(bucket, stranded)
        (self.ahead.add if beyond else self.ahead.discard)(bucket)
        return bool(beyond) and self._server.lost_events.lost(bucket, beyond)

    def spool_sender(self, bucket: str) -> str:
        return self.name

    def sending(self, bucket: str, chunks: Sequence[PackedRows], base: m.Clock, target: m.Clock) -> None:
        """Do nothing: a server never replays."""

    def admits(self, last: m.Part, staged: Sequence[Any]) -> bool:
        """RULE: the events of a linked member come from the members, so that a device cannot invent them."""
        new = self.ctx.store.buckets.lacks(last.bucket, last.target)
        relayed = any(peer.actor in new for peer in self.ctx.peers.values() if peer.link is not None)
        return not relayed and self.ctx.replica.has(last.bucket, last.floor)

    def outdates(self, last: m.Part, staged: Sequence[Any]) -> bool:
        """RULE: a hand-back must fit every linked member too, or that one would have to resync."""
        ctx, bucket, hand_backs = self.ctx, last.bucket, self.ctx.store.replay.hand_backs
        if not ctx.replica.implies(bucket, last.target, hand_backs.raised(bucket, {}), staged):
            return True
        if last.target.keys() <= ctx.store.buckets.clock(bucket).keys():  # a hand-back has a new actor
            return False
        linked = (peer.clock.get(bucket, {}) for peer in ctx.peers.values() if peer.link is not None)
        return any(hand_backs.is_missed(bucket, staged, clock) for clock in (None, *linked))

    def applied(self, last: m.Part) -> None:
        self._server.uploaded(last.bucket)
        self.count([last.bucket])

    def count(self, buckets: Iterable[str]) -> None:
        """Count the device's durable vectors of these buckets for garbage collection."""
        for bucket in buckets:
            synced, writes = self.session.reports.of(bucket).synced, matches(self._write, bucket)
            heard = self.ctx.replica.leases.hear(bucket, self.name, synced, writes)
            (self.uncounted.discard if heard else self.uncounted.add)(bucket)


class EdgeServer:
    """Admits devices, keeps their leases, and tells their sessions what has changed."""

    def __init__(
        self, ctx: Context, handshake: Handshake, membership: Membership, lost_events: LostEvents,
        seek: Callable[[Iterable[str]], None], on_upload: Callable[[str], None],
    ) -> None:  # fmt: skip
        """`seek` dials members in a partial mesh. `on_upload` gets a bucket to which a device's delta was applied."""
        self.ctx, self.handshake, self.membership, self.lost_events = ctx, handshake, membership, lost_events
        self._seek, self._on_upload = seek, on_upload
        self.leases, self.batches = ctx.replica.leases, Batches(ctx, BATCH_DELAY)
        self.leases.extend_expired(ctx.wall_ms)
        self.devices: dict[int, Device] = {}  # by link
        self.named: dict[str, Device] = {}
        self._roles: dict[int, str] = {}  # link that is still greeting -> the role in its edge certificate
        self._sharing: dict[str, dict[Device, None]] = {}  # bucket -> the devices that share it
        self._seen: dict[str, m.Clock] = {}  # bucket -> its version vector at its devices' last notification
        self._horizons: dict[str, tuple[m.Clock, bool]] = {}  # the same for its GC horizon, and whether it is served
        self._touched: set[str] | None = set()  # buckets that may have changed; None for all
        self._standing = ctx.state, ctx.me()
        self.sweep_at = ctx.now if self.leases.table or ctx.store.spool.names() else NEVER

    def holds(self, bucket: str) -> bool:
        """Return whether this server may exchange a bucket with devices."""
        mine = self.ctx.me()
        return self.ctx.state == states.MEMBER and mine is not None and access_of(mine.holding, bucket) == HELD

    # -- links and messages
    def link_up(self, link: int, role: str | None) -> None:
        """Note the role in a new link's certificate, if that is an edge node's."""
        self._roles = {number: one for number, one in self._roles.items() if number in self.ctx.links}
        if role is not None:
            self._roles[link] = role

    def link_down(self, link: int) -> None:
        """Handle a closed connection."""
        if link in self.devices:
            self._closed(self.devices[link], "down")

    def receive(self, number: int, message: m.Message) -> bool:
        """Handle a message if it is from an edge node, or is one that only they send. Return whether it is."""
        ctx, device = self.ctx, self.devices.get(number)
        link = ctx.links.get(number) if device is None else device.link
        greets = type(message) is m.Hello and message.edge is not None
        if link is not None and not greets and self._roles.get(number) == SITE_ROLE and ctx.is_counted(link.node):
            del self._roles[number]  # a site of 0.7.0 is a member until it has handed its writes over
        stray = type(message) in (m.EdgeReport, m.EdgeFetch)
        if link is None or not (device or greets or stray or number in self._roles):
            return False
        if number in self._roles:  # withdrawing a role is how a stolen certificate is locked out
            link.is_ours = self._roles[number] in (SITE_ROLE, *ctx.settings.edge_roles)
        try:
            check(message, ctx.settings)
            if device is not None:
                self._dispatch(device, message)
            elif isinstance(message, m.Refuse):
                link.name = link.name or link.node
                ctx.report_refusal(link, message.code, message.text, message.hint, by_peer=True)
                self.handshake.drop(link, "refused")
            elif isinstance(message, m.Hello) and link.state == states.GREETING:
                self._on_hello(link, message)
            else:
                ctx.counters["before_greeting"] += 1
        except PeerFault as fault:
            ctx.counters["peer_faults"] += 1
            ctx.count(fault, link.address if device is None else device.name)
            self._refuse(link, Refusal("fault", fault.message))
        except EnvironmentFault as error:
            ctx.count(error)
        return True

    def _dispatch(self, device: Device, message: m.Message) -> None:
        session = device.session
        if isinstance(message, m.Bye | m.Refuse):
            self._drop(device, "bye")
        elif isinstance(message, m.EdgeReport):
            if session.reports.is_new(message):
                device.actor = message.actor
                if self.leases.note_rescue_files(device.name, message.rescue_files):
                    self.ctx.notify("edge_holds", node=device.name)
                device.count(session.on_report(message))
        else:
            session.on_transfer(message)

    def _on_hello(self, link: Link, hello: m.Hello) -> None:
        ctx, role, before = self.ctx, self._roles.get(link.number), self.named.get(hello.node)
        link.name = link.node or hello.node
        link.is_ours |= role is None and hello.node in self.leases.table
        refusal = admission.check_device(ctx, link, hello, role)
        if refusal is None and before is not None and (hello.start, hello.instance) < before.incarnation:
            refusal = _name_taken(hello.node)
        if refusal is not None or hello.edge is None:
            self._refuse(link, refusal or Refusal("role", ""))
            return
        if before is not None and before.incarnation == (hello.start, hello.instance):
            self._drop(before, "replaced")
        elif before is not None:
            self._refuse(before.link, _name_taken(hello.node))
        if hello.edge.release:
            self._end_lease(hello.node, "edge_released")
            ctx.send(link, m.Bye(reason="released"))
            self.handshake.drop(link, "released")
            return
        if ctx.me() is None:
            self.membership.found()
            ctx.persist()
        if self._serves(hello.edge.patterns):
            self._accept(link, hello, hello.edge, role)
        else:
            self._refuse(link, Refusal("busy", f"{ctx.store.node} does not hold all buckets that were asked for"))

    def _serves(self, patterns: Iterable[str]) -> bool:
        wanted, ready = admission.served_by(self.ctx.me())
        return all(subsumes(wanted, pattern) and subsumes(ready, pattern) for pattern in patterns)

    def _accept(self, link: Link, hello: m.Hello, request: m.EdgeRequest, role: str | None) -> None:
        ctx, rights = self.ctx, admission.rights_of(self.ctx.settings, hello.node, role)
        assert rights is not None
        del ctx.links[link.number], self.handshake.greeting[link.number]
        link.become(states.READY)
        device = self.devices[link.number] = self.named[hello.node] = Device(self, link, hello, request, rights)
        device.session.interval = min(request.interval_ms, INTERVAL_MAX_MS) / 1000
        length = admission.lease_ms(ctx.settings, request.lease_ms)
        self.leases.grant(hello.node, Lease(device.read, role or "", length))
        for bucket, devices in self._sharing.items():
            if device.shares(bucket):
                devices[device] = None
        device.session.reports.tell(grant=m.EdgeGrant(ctx.store.identity.cluster(), length, *rights))
        self._tell_members(device)
        self._sweep_soon()
        ctx.counters["edge_sessions"] += 1
        ctx.notify("edge_up", node=hello.node)

    def _tell_members(self, device: Device) -> None:
        roster = self.ctx.replica.roster()
        if device.roster is not roster:
            device.roster = roster
            device.session.reports.tell(members=roster.records)
            device.session.wake()

    def _refuse(self, link: Link, refusal: Refusal) -> None:
        device = self.devices.get(link.number)
        if device is None:
            self.handshake.refuse(link, *refusal)
            return
        self.ctx.counters["refused_" + refusal.code] += 1
        self.ctx.report_refusal(link, refusal.code, refusal.text, refusal.hint)
        self.ctx.send(link, m.Refuse(code=refusal.code, text=refusal.text, hint=refusal.hint))
        self._drop(device, refusal.code)

    def _drop(self, device: Device, reason: str) -> None:
        self.ctx.disconnect(device.link, reason)
        self._closed(device, reason)

    def _closed(self, device: Device, reason: str) -> None:
        del self.devices[device.link.number], self.named[device.name]
        device.session.close()
        for devices in self._sharing.values():
            devices.pop(device, None)
        self.leases.unlinked(device.name, self.ctx.wall_ms, device.actor)
        if device.is_new and not device.session.reports.heard:  # it has no data from here, and may not know the lease
            self.leases.end(device.name)
        self.ctx.notify("edge_down", node=device.name, reason=reason)

    def _end_lease(self, name: str, event: str) -> None:
        if name in self.leases.table:
            self.leases.end(name)
            self._sweep_soon()
            self.ctx.counters[event] += 1
            self.ctx.notify(event, node=name)

    def bye(self) -> None:
        """Close every session. The leases go on."""
        for device in list(self.devices.values()):
            self.ctx.send(device.link, m.Bye(reason="closing"))
            self._drop(device, "closing")
        self.leases.save()

    # -- changes
    def changed(self, buckets: Iterable[str] = ()) -> None:
        """Note that these buckets may have changed. If none are given, any bucket may have."""
        if self.devices:
            names = set(buckets)
            if names and self._touched is not None:
                self._touched |= names
            else:
                self._touched = None
            self.batches.schedule()

    def uploaded(self, bucket: str) -> None:
        """Pass on what a device has sent, to the members and to the other devices."""
        self.changed([bucket])
        self._on_upload(bucket)

    def _tell_changes(self) -> None:
        buckets, touched, self._touched = self.ctx.store.buckets, self._touched, set()
        for bucket in buckets.names() if touched is None else sorted(touched):
            clock = buckets.clock(bucket)
            if clock and self._seen.get(bucket) is not clock:
                self._seen[bucket] = clock
                self._tell(bucket)

    def _tell(self, bucket: str) -> None:
        if bucket not in self._sharing:
            self._sharing[bucket] = {device: None for device in self.devices.values() if device.shares(bucket)}
        for device in self._sharing[bucket]:
            device.session.changed([bucket])

    # -- timers
    def due(self) -> float:
        return min(self.sweep_at, self.batches.due())

    def tick(self) -> None:
        ctx = self.ctx
        standing = ctx.state, ctx.me()
        changed, self._standing = standing != self._standing, standing
        if self.sweep_at <= ctx.now or (changed and self.devices):  # no report may show a bucket that is going away
            self.sweep_at = ctx.now + ctx.settings.heartbeat_interval
            self._sweep()
        if self.batches.send_at <= ctx.now:
            self._tell_changes()
        self.batches.tick()

    def _sweep_soon(self) -> None:
        self.sweep_at = min(self.sweep_at, self.ctx.now + self.ctx.settings.heartbeat_interval)

    def _sweep(self) -> None:
        ctx, refusal = self.ctx, admission.check_serving(self.ctx)
        if ctx.state != states.MEMBER:
            self.leases.forget_vectors()
        elif not is_restored(ctx.store.identity.cluster()):  # a restored member has joined a cluster that lost nothing
            self.leases.end(RESTORED)
        for device in list(self.devices.values()):
            self._sweep_device(device, refusal)
        if any(device.ahead for device in self.devices.values()):  # every member must answer that it lacks the events
            self._seek(name for name in ctx.replica.roster().counted if name != ctx.store.node)
        self.leases.follow_clock(ctx.now, ctx.wall_ms)
        for name in [name for name in self.leases.table if name not in self.named]:
            self.leases.unlinked(name, ctx.wall_ms)
            if self.leases.table[name].expires_ms <= ctx.wall_ms:
                log.info("%s: the lease of the edge node %s has expired", ctx.store.node, name)
                self._end_lease(name, "edge_expired")
        for name, bucket in self.leases.note_stuck(ctx.now):
            ctx.counters["edge_stuck"] += 1
            log.warning("%s: %s has taken nothing of bucket %r for its whole lease", ctx.store.node, name, bucket)
        saved = self.leases.save()
        self.batches.reads.expire()
        self._sweep_buckets()
        self._sweep_spools()
        if saved and not self.leases.table:
            self.sweep_at = NEVER
            for index in (self._sharing, self._seen, self._horizons):
                index.clear()

    def _sweep_device(self, device: Device, refusal: Refusal | None) -> None:
        if refusal is not None:
            self._refuse(device.link, refusal)
        elif device.session.is_silent():
            self._drop(device, "silent")
        elif device.roster is not self.ctx.replica.roster() and not self._serves(device.patterns):
            self._drop(device, "the server's buckets have changed")
        else:
            self._tell_members(device)
            device.count(list(device.uncounted))
            device.session.changed(device.ahead)
            device.session.beat()

    def _sweep_buckets(self) -> None:
        """Find the changes that no event announces: those of garbage collection, retirement and repair."""
        buckets = self.ctx.store.buckets
        for bucket in buckets.names() if self.devices else ():
            state, clock = (buckets.floor(bucket), self.ctx.replica.serves(bucket)), buckets.clock(bucket)
            if self._horizons.get(bucket) != state or self._seen.get(bucket) is not clock:
                self._horizons[bucket], self._seen[bucket] = state, clock
                self._tell(bucket)

    def _sweep_spools(self) -> None:
        """Drop the partial uploads that will not be resumed."""
        spool = self.ctx.store.spool
        names = spool.names()
        for bucket, name in names:
            cursor, device = spool.cursor(bucket, name), self.named.get(name)
            if device is not None and bucket in device.session.receiver.fetches:
                continue
            useless = cursor is None or self.ctx.replica.has(bucket, cursor[3] or cursor[2])
            if useless or len(names) > SPOOLS_MAX or name not in self.leases.table or not self.holds(bucket):
                spool.drop(bucket, name)

    # -- for other components
    def may_hold_events(self, bucket: str) -> bool:
        """Return whether some server's edge node may have events of a bucket that no member has."""
        return self.leases.any_on(bucket) or any(bucket in peer.leased for peer in self.ctx.peers.values())

    def in_use(self, bucket: str, actor: int) -> bool:
        """Return whether an edge node of this server may still send events of an actor."""
        name = self.ctx.store.identity.node_of(actor) or ""
        device, lease = self.named.get(name), self.leases.table.get(name)
        if device is None:
            return lease is not None and lease.actor in (actor, None)
        unsent = self.ctx.store.buckets.lacks(bucket, device.session.reports.of(bucket).clock)
        return actor == device.actor or actor in unsent

    def absences(self) -> dict[str, float | None]:
        """Return for each edge node with a lease the seconds since its link has ended, or None while it is linked."""
        leases = self.leases.table.items()
        return {name: None if name in self.named else self._offline_for(lease) for name, lease in leases}

    def _offline_for(self, lease: Lease) -> float:
        return max(self.ctx.wall_ms + lease.length_ms - lease.expires_ms, 0) / 1000 if lease.expires_ms else 0.0

    def status(self) -> dict[str, Any]:
        """Return the leases as plain values."""
        wall_ms, behind = self.ctx.wall_ms, self.leases.behind()
        nodes = {
            name: {
                "online": name in self.named, "buckets": list(lease.patterns), "role": lease.role,
                "expires_in": max(lease.expires_ms - wall_ms if lease.expires_ms else lease.length_ms, 0) / 1000,
                "offline_for": self._offline_for(lease),
                "delays_collection": behind.get(name, []), "rescue_files": lease.rescue_files,
                "skew": self.named[name].session.skew if name in self.named else None,
            }
            for name, lease in sorted(self.leases.table.items())
        }  # fmt: skip
        return {"linked": len(self.devices), "leased": len(nodes), "max": self.ctx.settings.edges_max, "nodes": nodes}


def _name_taken(name: str) -> Refusal:
    return Refusal("name_taken", f"a later incarnation of {name} is linked", "Give every node a name of its own.")
