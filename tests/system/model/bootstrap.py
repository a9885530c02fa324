"""Exchanges between two connected replicas: handshake, join, full resync, snapshot transfer and leave.

Each function is one exchange. A node that is joining or resyncing keeps its progress in an `Attempt`.
"""

from __future__ import annotations

from .members import EVICTED, EXPIRED, JOINING, LEFT, MEMBER, is_counted
from .messages import Part, Scan, Staged
from .rows import LATEST, covers, join
from .voting import resolve_mutual_eviction


class Attempt:
    """One attempt to join or resync: the sponsor, the epoch, and the staged part of the sponsor's state."""

    def __init__(self, sponsor, epoch, scan=None):
        self.sponsor, self.epoch, self.scan = sponsor, epoch, scan
        self.transfer = None  # the delta in progress, read from one consistent state; lost in a crash


def contact(node, other):
    """Run the handshake: exchange incarnation numbers and member lists, and notify a node that was evicted.

    RULE: a restored backup reuses incarnation numbers. When it learns that a later incarnation was seen, it continues
    from there. Otherwise its messages would be dropped as stale until it had restarted often enough.
    """
    for one, two in ((node, other), (other, node)):
        if two.heard.get(one.name, 0) > one.starts:
            one.raise_start(two.heard[one.name] + 1)
    if node.private is None and other.private is None and _is_out(node, other) and _is_out(other, node):
        resolve_mutual_eviction(node, other)
    mine, theirs = node.members, other.members
    for one, two, list_of_one in ((node, other, mine), (other, node, theirs)):
        if one.private is None and not _is_out(two, one) and not _is_out(one, two):
            two.learn(list_of_one, one.ballots, one.name)
        elif one.private is None and _is_out(one, two) and not _is_out(two, one):
            two.learn(list_of_one)  # RULE: an evicted node is notified, and its own list is ignored


def _is_out(observer, node):
    """Return whether `observer` knows that `node`, at its current epoch, is evicted or superseded."""
    epoch, rank = observer.members.get(node.name, (0, 0))
    return node.epoch < epoch or (node.epoch == epoch and rank == EVICTED)


# ---- bootstrap: a join or a full resync ----


def begin(node, sponsor, by_scan):
    """Begin a new attempt through `sponsor`."""
    if not sponsor.serves() or sponsor.state != "member" or node.state not in ("joining", "over", "left"):
        return
    sponsor.learn(node.members if node.private is None else {})
    if sponsor.state != "member":
        return
    # RULE: each attempt has its own epoch, above any that either side knows. A late record of an earlier attempt (one
    # that expired at another sponsor, say) then cannot remove the node again.
    epoch = max(node.epoch, node.members.get(node.name, (0, 0))[0], sponsor.members.get(node.name, (0, 0))[0]) + 1
    node.epoch = epoch
    if node.rules.joiner_counted:
        # RULE: the sponsor durably counts the joiner before it reads the state that the joiner starts from
        sponsor.note(node.name, (epoch, JOINING))
        sponsor.drop_announcement(node.name)
        sponsor.sponsoring = {**sponsor.sponsoring, node.name: epoch}
        sponsor.sync()
    else:
        sponsor.sponsoring = {**sponsor.sponsoring, node.name: epoch}
    if node.private is None:
        node.learn(sponsor.members)
    node.attempt, node.state = Attempt(sponsor.name, epoch), "joining" if node.state == "joining" else "over"
    if by_scan:
        node.attempt.scan = Scan(sponsor.disk["clock"])
    node.sync()
    node.world.sponsored(node, sponsor)


def still_sponsors(node, sponsor):
    """RULE: an attempt continues only while neither side knows that the joiner has expired or been evicted."""
    epoch = node.attempt.epoch
    known, heard = sponsor.members.get(node.name), node.members.get(node.name, (0, 0))
    counts = known in ((epoch, JOINING), (epoch, MEMBER)) or not node.rules.joiner_counted
    able = sponsor.serves() and sponsor.state == "member" and sponsor.sponsoring.get(node.name) == epoch
    return able and counts and heard <= (epoch, MEMBER)


def proceed(node, sponsor, limit, reply_lost=False):
    """Fetch one more chunk from the sponsor. Return "more", "in" when done, or "afresh" if the attempt is abandoned."""
    attempt = node.attempt
    if not still_sponsors(node, sponsor):
        node.attempt = None  # RULE: retry from scratch if the attempt expired or the sponsor cannot serve
        node.sync()
        return "afresh"
    if attempt.scan and not attempt.scan.complete:
        scan = take_scan(node, sponsor, attempt.scan, limit, {})
        if scan is None:
            node.attempt = None
            return "afresh"
        node.attempt = Attempt(attempt.sponsor, attempt.epoch, scan)
        return "more"
    # RULE: a transfer ends when its sponsor restarts or resyncs. The sponsor no longer holds that state, and the rows
    # already received could be in the sponsor's rescue file as well.
    if attempt.transfer is None or attempt.transfer.is_over(sponsor):
        # RULE: the version vector that decides what to rescue must be durable on the sponsor. Otherwise a crash there
        # loses the rows that the replica dropped because the sponsor had them.
        sponsor.sync()
        attempt.transfer = sponsor.open_transfer(attempt.scan.t0 if attempt.scan else {})
    part = sponsor.next_part(attempt.transfer, limit)
    node.stage_bootstrap(attempt, part)
    if not part.last:
        return "more"
    if attempt.scan and not (covers(part.target, attempt.scan.holds()) and covers(attempt.scan.t0, part.floor)):
        node.attempt = None
        return "afresh"
    # RULE: the sponsor, not the joiner, durably records the promotion to member; until then the joiner may expire. If
    # the joiner promoted itself, a concurrent expiry would remove a member that has written.
    sponsor.note(node.name, (attempt.epoch, MEMBER))
    sponsor.sync()
    if reply_lost:
        return "more"
    node.world.sponsored(node, sponsor)
    install(node, part, attempt)
    return "in"


def install(node, part, attempt):
    """Install the sponsor's complete state atomically."""
    if node.private is None:
        node.write_rescue(part.heartbeat.clock)
        node.forget()
    mine = dict(node.rows)
    node.publish()
    node.apply_bootstrap(attempt, part)
    node.learn(part.heartbeat.members)
    node.note(node.name, (attempt.epoch, MEMBER))
    node.attempt, node.state = None, "member"
    node.put_ballot(None, 0)
    restamp(node, mine, part.stamp_floor)
    node.world.joined(node)
    node.sync()


def restamp(node, mine, stamp_floor):
    """RULE: rewrite each register of a private store whose timestamp is not above the sponsor's stamp floor.

    Otherwise it can be older than a deletion that only some replicas have collected. Say r is deleted at time 100, and
    A collects the tombstone while B still has it. The joiner's r from time 50 stays visible on A and deleted on B
    forever.
    """
    if not node.rules.restamp:
        return
    low = [key for key, row in mine.items() if key[1] == LATEST and not row.dead() and row.body[0] <= stamp_floor]
    kept = [key for key in low if node.rows[key].body == mine[key].body]
    writes = [("write", key[0], mine[key].body[3]) for key in node.in_order(kept)]
    if writes:
        node.rewrite(writes, stamp_floor)


def expire(sponsor):
    """RULE: a joiner that never finishes its bootstrap is expired by its sponsor."""
    for name, epoch in sponsor.sponsoring.items():
        if sponsor.members.get(name) == (epoch, JOINING):
            sponsor.note(name, (epoch, EXPIRED))
            sponsor.sponsoring = {n: e for n, e in sponsor.sponsoring.items() if n != name}
            sponsor.sync()
            return


# ---- snapshot transfers ----


def take_scan(node, server, scan, limit, clock):
    """Stage one more snapshot chunk from the server's durable state. Return None if this server cannot continue it.

    RULE: any server whose durable version vector covers T0 may continue a snapshot. Each chunk then reflects every
    event up to T0.

    RULE: the sender's GC horizon must not exceed the join of T0 and the receiver's version vector. Otherwise the
    snapshot omits a removed row without covering its removal, or keeps a row while covering its removal.
    """
    disk = server.disk
    if not covers(disk["clock"], scan.t0) or not covers(join(clock, scan.t0), disk["floor"]):
        return None
    node.heard[server.name] = max(server.starts, node.heard.get(server.name, 0))
    taken = node.stage(scan, server.read_snapshot(scan, limit))
    taken.start = max(scan.start, server.starts)
    return taken


def scan(node, server, limit):
    """Advance the snapshot transfer of a member that is far behind: begin it, continue it, or end it with a delta."""
    if node.state != "member" or node.damaged or node.private is not None or not server.serves():
        return
    head = Part(server, {}, {}, False)
    if not node.accepts_from(head):
        return
    if node.scan is None:
        if not covers(node.clock, server.disk["floor"]):
            node.require_resync("below")
            return
        node.scan = Scan(server.disk["clock"])
    if node.scan.complete:
        _end_scan(node, server)
    else:
        taken = take_scan(node, server, node.scan, limit, node.clock)
        node.drop_scan() if taken is None else node.keep_scan(taken)


def _end_scan(node, server):
    if not covers(server.clock, node.scan.t0):
        return  # another server may be able to finish it
    part = server.push(node.scan.t0)
    outcome = node.receive(part, Staged())
    if outcome == "applied":
        node.hear(part.heartbeat)
    elif outcome == "below":
        node.require_resync("below")
    else:
        node.drop_scan()


# ---- leaving ----


def leave(node, member, reply_lost):
    """RULE: a leaving node stops writing. A member whose durable version vector covers its own then records the leave.

    The vector must be durable, or that member's crash loses what only the leaver had. The member must write the record,
    durably, or two nodes that leave at once may each rely on the other.
    """
    if node.state not in ("member", "leaving") or node.damaged or node.private is not None:
        return
    if node.bound(node.name) is not None:
        return  # RULE: a node that is bound by a vote does not leave until it knows the outcome
    if node.state == "member":
        node.state = "leaving"
        node.drop_scan()
        node.sync()  # RULE: durable before anyone records it, or the node would write again after a crash
    member.learn(node.members, node.ballots)  # RULE: the leaver hands over the joiners that it admitted
    if not (member.serves() and member.state == "member" and is_counted(member.members, node.name)):
        return
    if not covers(member.disk["clock"], node.clock):
        return
    if member.members[node.name] != (node.epoch, MEMBER):
        return
    member.note(node.name, (node.epoch, LEFT))
    member.sync()
    if not reply_lost:
        node.learn(member.members, member.ballots)
        node.sync()
