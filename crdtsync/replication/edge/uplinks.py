"""The life cycle of a device's links: dialing, the handshake, failover, and ending leases.

The device waits for the server's Hello before it sends its own, since that says which buckets the server can be asked
for. One link is opened at a time.
"""

from __future__ import annotations

from typing import Any

import msgspec

from crdtsync.errors import BadRecord
from crdtsync.membership.placement import intersection, normalized, subsumes
from crdtsync.membership.records import Patterns
from crdtsync.replication import messages as m
from crdtsync.replication import peers as states
from crdtsync.replication.context import NEVER, Context, log
from crdtsync.replication.edge import admission
from crdtsync.replication.edge.holdings import SAVE_SOON, Holdings
from crdtsync.replication.edge.routes import Routes, adds, assign, offer
from crdtsync.replication.edge.session import Batches
from crdtsync.replication.edge.succession import Succession
from crdtsync.replication.edge.uplink import Uplink
from crdtsync.replication.links.handshake import CODES, KINDS, Refusal
from crdtsync.replication.peers import Link
from crdtsync.replication.timekeeper import Timekeeper

IDLE_BEATS = 5  # heartbeat intervals between the heartbeats of an idle session
STABLE_AFTER = 5.0  # seconds that a session must last for its end not to count as a failure
REDIAL_SPREAD = 0.25  # share of reconnect_max over which the devices of a lost server spread their next attempts
DIAL_PATIENCE = 4  # multiple of connect_timeout after which a dial without an outcome counts as failed
DROPPING_MAX = 1024  # unwanted buckets with pending changes that a session covers


class Greeting:
    """A link whose handshake is under way."""

    def __init__(self, link: Link) -> None:
        self.link = link
        self.terms: tuple[m.Hello, m.EdgeRequest] | None = None  # the server's Hello, and what was asked of it
        self.replaces: list[str] = []  # the servers whose sessions end when this one opens
        self.follows = False  # whether the device takes the server's cluster and member list in place of its own


class Uplinks:
    """Opens and closes the sessions of a device."""

    def __init__(self, ctx: Context, holdings: Holdings, batches: Batches) -> None:
        self.ctx, self.holdings, self.batches, self.routes = ctx, holdings, batches, Routes(ctx)
        self.open: dict[int, Uplink] = {}  # by link; replaced, never modified, so that any thread may read it
        self.greeting: Greeting | None = None
        self.refusal: dict[str, Any] | None = None
        self.covered = False  # whether the sessions cover every wanted bucket that some server holds
        self.ending: set[str] | None = None  # while ending all leases: the addresses that have been tried
        self.stopped = False
        self.timekeeper = Timekeeper(ctx)
        self._succession = Succession(ctx, holdings)
        self._unreached: set[str] = set()  # while leaving: the addresses at which a dial or a handshake has failed
        self._dialing = ""
        self._plan_at = ctx.now  # also the deadline of a dial or a handshake

    def wanted(self) -> Patterns:
        """Return the patterns that need a session."""
        return normalized([*self.holdings.wanted, *sorted(self.holdings.dropping)[:DROPPING_MAX]])

    def _assigned(self, besides: str = "") -> dict[str, Patterns]:
        return {uplink.server: uplink.patterns for uplink in self.open.values() if uplink.server != besides}

    # -- dialing
    def replan(self) -> None:
        """Close the sessions that no longer fit the wanted buckets or the servers, and dial what is missing."""
        wanted = self.wanted()
        offers = self.routes.offers(wanted)
        for uplink in list(self.open.values()):
            if uplink.server not in offers:
                self.close(uplink.link, "no longer a member", failed=True)
            elif not all(subsumes(offers[uplink.server], p) for p in uplink.patterns):
                self.close(uplink.link, "buckets changed")
        assigned = self._assigned()
        self.covered = bool(assigned) and not any(adds(offered, assigned) for offered in offers.values())
        if not self._dialing and self.greeting is None:
            self._plan_at = self.ctx.now

    def review_members(self) -> None:
        """Dial the servers that only a member list from before a rollback rules out."""
        if self._succession.reinstate(record for uplink in self.open.values() for record in uplink.members):
            self.replan()

    def hurry(self) -> None:
        """Skip the back-off."""
        self.routes.failures.clear()
        self.replan()

    def is_dialing(self) -> bool:
        """Return whether another session would help at an address that has not failed since `hurry`."""
        addresses = self.routes.for_session(self.wanted(), self._assigned(), ())
        return not self.stopped and any(address not in self.routes.failures for address in addresses)

    def has_tried_all(self) -> bool:
        """Return whether every address at which another session would help has given none since `leave`."""
        return self._unreached.issuperset(self.routes.for_session(self.wanted(), self._assigned(), ()))

    def _note_unreached(self, address: str) -> None:
        if self.ctx.state == states.LEAVING:
            self._unreached.add(address)

    def end_leases(self) -> None:
        """Close all sessions, and try once to end each lease. `stopped` is set when that is over."""
        self.ending = set()
        self.close_all("leaving")
        self.hurry()

    def due(self) -> float:
        return NEVER if self.stopped else self._plan_at

    def tick(self) -> None:
        ctx = self.ctx
        if self.stopped or ctx.now < self._plan_at:
            return
        if self._dialing:
            self.connect_failed(self._dialing)
        elif self.greeting is not None:
            ctx.counters["handshake_timeouts"] += 1
            self.close(self.greeting.link, "handshake timed out", failed=True)
        addresses, release = self._candidates()
        times = [self.routes.not_before(address, release) for address in addresses]
        self._plan_at = min(times, default=NEVER)
        self.stopped = self.ending is not None and not addresses
        if self._plan_at <= ctx.now:
            self._dialing = next(address for address, at in zip(addresses, times, strict=True) if at <= ctx.now)
            self._plan_at = ctx.now + DIAL_PATIENCE * ctx.settings.connect_timeout
            ctx.connect(self._dialing)
            if self.ending is not None:
                self.ending.add(self._dialing)

    def _candidates(self) -> tuple[list[str], bool]:
        """Return the addresses worth dialing, and whether that is only to end a lease."""
        leases, assigned = self.holdings.saved.leases, self._assigned()
        if self.ending is None and (addresses := self.routes.for_session(self.wanted(), assigned, leases)):
            return addresses, False
        for server, until in list(leases.items()):
            if server not in assigned and (until < self.ctx.wall_ms or not self.ctx.is_member(server)):
                self.holdings.release(server)
        addresses = self.routes.for_release(leases.keys() - assigned.keys())
        return [address for address in addresses if address not in (self.ending or ())], True

    def connect_failed(self, address: str) -> None:
        """Handle a failed attempt to dial."""
        if address == self._dialing:
            self.ctx.counters["connects_failed"] += 1
            self.routes.failed(address)
            self._note_unreached(address)
            self._dialing, self._plan_at = "", self.ctx.now

    # -- the handshake
    def link_up(self, link: Link) -> None:
        """Handle a new connection."""
        if not link.outgoing or self.stopped or self.greeting is not None:
            self.ctx.disconnect(link, "not wanted")
            return
        link.address = self._dialing or link.address
        self.greeting, self._dialing = Greeting(link), ""
        self._plan_at = self.ctx.now + self.ctx.settings.connect_timeout

    def link(self, number: int) -> Link | None:
        """Return a link that is greeting or open."""
        if self.greeting is not None and self.greeting.link.number == number:
            return self.greeting.link
        return self.open[number].link if number in self.open else None

    def receive(self, link: Link, message: m.Message) -> None:
        """Handle a valid message. Raises PeerFault, EnvironmentFault."""
        greeting = self.greeting if self.greeting is not None and self.greeting.link is link else None
        terms = None if greeting is None else greeting.terms
        if isinstance(message, m.Refuse):
            self.ctx.counters["refused_by_peer_" + (message.code if message.code in _CODES else "other")] += 1
            self._refused(link, Refusal(message.code, message.text, message.hint), by_peer=True)
        elif isinstance(message, m.Bye):
            released = terms is not None and terms[1].release
            if terms is not None and released:
                self.holdings.release(terms[0].node)
            self.close(link, "bye", failed=not released)
        elif greeting is None:
            self._on_session_message(self.open[link.number], message)
        elif terms is None and isinstance(message, m.Hello):
            self._on_hello(greeting, message)
        elif terms and isinstance(message, m.EdgeReport) and message.grant and message.session == terms[1].session:
            self._on_session_message(self._open(greeting, *terms, message, message.grant), message)
        else:
            self.ctx.counters["before_greeting"] += 1

    def _on_hello(self, greeting: Greeting, hello: m.Hello) -> None:
        ctx, settings, link = self.ctx, self.ctx.settings, greeting.link
        link.name = link.node or hello.node
        follows = greeting.follows = not self.open and self._succession.applies(hello)
        refusal = admission.check_server(ctx, link, hello, follows)
        if refusal is not None:
            self.refuse(link, refusal)
            return
        self.routes.met(link.address, hello.node)
        if hello.cluster and hello.cluster == ctx.store.identity.cluster():
            ctx.replica.merge_members(hello.members)
        record = next((record for record in hello.members if record.node == hello.node), None)
        known = None if follows else ctx.record(hello.node)
        offered, assigned = offer(known or record, self.wanted()), self._assigned()
        release = self.ending is not None or (bool(assigned) and not adds(offered, assigned))
        if release and (hello.node in assigned or hello.node not in self.holdings.saved.leases):
            self.close(link, "not needed", failed=True)
            self.replan()
            return
        patterns, greeting.replaces = assign(offered, self._assigned(besides=hello.node))
        request = m.EdgeRequest(
            session=ctx.rng.getrandbits(62) + 1, patterns=() if release else patterns,
            priorities=dict(settings.bucket_priorities), lease_ms=max(int(settings.lease * 1000), bool(settings.lease)),
            interval_ms=max(int(IDLE_BEATS * settings.heartbeat_interval * 1000), 1), release=release,
        )  # fmt: skip
        greeting.terms, identity = (hello, request), ctx.store.identity
        cluster = hello.cluster if follows else identity.cluster()
        answer = m.Hello(
            node=ctx.store.node, cluster=cluster, start=identity.start, instance=identity.instance,
            actor=identity.actor(), address="", state=states.MEMBER, kinds=KINDS, wall_ms=ctx.wall_ms,
            settings=msgspec.structs.asdict(settings.cluster), features=identity.features, edge=request,
        )  # fmt: skip
        ctx.send(link, answer)

    def _open(
        self, greeting: Greeting, hello: m.Hello, request: m.EdgeRequest, report: m.EdgeReport, grant: m.EdgeGrant
    ) -> Uplink:
        ctx, link, identity = self.ctx, greeting.link, self.ctx.store.identity
        if greeting.follows and grant.cluster == hello.cluster:
            self._succession.follow(hello.node, grant.cluster)
        self._succession.opened()
        if identity.cluster() not in (0, grant.cluster):
            raise BadRecord(f"{hello.node} grants a lease in another cluster.")
        identity.publish(grant.cluster)
        ctx.replica.merge_members(report.members)
        self.holdings.grant(grant, hello.node)
        link.become(states.READY)
        uplink = Uplink(ctx, self.holdings, self.batches, link, hello, request, grant)
        before, self.open = self.open, self.open | {link.number: uplink}
        self.greeting = self.refusal = None
        for old in before.values():
            if old.server == hello.node or old.server in greeting.replaces:
                self.close(old.link, "replaced")
        ctx.counters["links_ready"] += 1
        ctx.notify("peer_up", node=hello.node)
        if not before:
            ctx.notify("online", online=True)
        return uplink

    def _on_session_message(self, uplink: Uplink, message: m.Message) -> None:
        if not isinstance(message, m.EdgeReport):
            uplink.session.on_transfer(message)
        elif uplink.reports.is_new(message):
            self.timekeeper.on_report(uplink.link, message, uplink.reports.seq)
            uplink.members = message.members or uplink.members
            self.ctx.replica.merge_members(message.members)
            if message.members or message.grant:
                self.replan()
            if uplink.link.number in self.open:
                uplink.on_report(message)

    # -- closing
    def refuse(self, link: Link, refusal: Refusal) -> None:
        """Send Refuse and close the link."""
        self.ctx.counters["refused_" + refusal.code] += 1
        self.ctx.send(link, m.Refuse(code=refusal.code, text=refusal.text, hint=refusal.hint))
        self._refused(link, refusal)

    def _refused(self, link: Link, refusal: Refusal, by_peer: bool = False) -> None:
        self.refusal = {"address": link.address, "code": refusal.code, "text": refusal.text, "hint": refusal.hint}
        self.ctx.report_refusal(link, refusal.code, refusal.text, refusal.hint, by_peer=by_peer)
        self.close(link, "refused", failed=True)

    def close(self, link: Link, reason: str, failed: bool = False) -> None:
        """Close a link from this side."""
        if self.link(link.number) is link:
            self.ctx.disconnect(link, reason)
            self.closed(link, reason, failed)

    def close_all(self, reason: str) -> None:
        """Close every link. The leases go on."""
        links = [uplink.link for uplink in self.open.values()] + ([self.greeting.link] if self.greeting else [])
        for link in links:
            self.close(link, reason)

    def closed(self, link: Link, reason: str, failed: bool) -> None:
        """Clean up after a link has closed, whichever side closed it."""
        ctx, uplink = self.ctx, self.open.get(link.number)
        stable = uplink is not None and ctx.now - link.opened >= STABLE_AFTER
        if failed and not stable:
            self.routes.failed(link.address)
        else:
            self.routes.failures.pop(link.address, None)
        if uplink is None:
            self.greeting = None
            self._note_unreached(link.address)
        else:
            log.debug("%s: the link to %s has closed: %s", ctx.store.node, uplink.server, reason)
            self.open, self.covered = {number: one for number, one in self.open.items() if one is not uplink}, False
            uplink.session.close()
            self.holdings.save_within(SAVE_SOON)
            ctx.notify("peer_down", node=uplink.server, reason=reason)
            if not self.open:
                ctx.notify("online", online=False)
        if not self._dialing and self.greeting is None:
            spread = ctx.rng.uniform(0, REDIAL_SPREAD * ctx.settings.reconnect_max) if failed and stable else 0.0
            self._plan_at = ctx.now + spread

    # -- reporting
    def is_loaded(self) -> bool:
        """Return whether every wanted bucket that some server holds, and the device may read, has been copied."""
        saved, offers = self.holdings.saved, self.routes.offers(self.holdings.wanted)
        needed = (pattern for offered in offers.values() for pattern in intersection(offered, saved.read))
        return bool(offers) and all(subsumes(saved.loaded, pattern) for pattern in needed)


_CODES = CODES | {"role", "site"}
