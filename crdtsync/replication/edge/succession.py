"""When a device gives up the cluster id and the member list that it knows, and takes those of a server.

It does so only while it has no session, and only for a server that shares its history: one of a cluster that was
restored from a backup, or one whose directory was rolled back. While it has sessions, it only takes back the members
that its servers still list. Its data stays; see docs/design/restores.md.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtsync.errors import DiskFull
from crdtsync.membership.clusters import are_related, is_restored
from crdtsync.membership.records import MEMBER, MemberRecord, join_members
from crdtsync.replication.context import NEVER, Context, log
from crdtsync.replication.edge.holdings import Holdings
from crdtsync.replication.messages import Hello

# Seconds for which a device trusts its own member list against older ones, since those servers may only be cut off.
EVICTED_PATIENCE = 60.0
FORMER_MAX = 64  # clusters that a device remembers having left


class Succession:
    """Decides whether a device follows a server."""

    def __init__(self, ctx: Context, holdings: Holdings) -> None:
        self._ctx, self._holdings = ctx, holdings
        self._evicted_met_at = NEVER  # when an evicted server first answered, since the last session opened
        self._contradicted_at: dict[str, float] = {}  # member -> since when the linked servers have an older record

    def applies(self, hello: Hello) -> bool:
        """Return whether a device without a session should follow the server that sent this Hello."""
        ctx, cluster = self._ctx, self._ctx.store.identity.cluster()
        if not cluster:
            return False
        if hello.cluster != cluster:
            # RULE: a device never goes back, or it would carry writes between two clusters that both run
            is_former = hello.cluster in self._holdings.saved.former_clusters
            return is_restored(hello.cluster) and are_related(hello.cluster, cluster) and not is_former
        own, known = (
            next((record for record in hello.members if record.node == hello.node), None),
            ctx.record(hello.node),
        )
        if own is None or known is None:
            return False
        if ctx.is_out(hello.node, own.epoch):  # rolled back, or only cut off from the members that evicted it
            self._evicted_met_at = min(self._evicted_met_at, ctx.now)
            return ctx.now >= self._evicted_met_at + EVICTED_PATIENCE
        return _is_older(own, known)

    def reinstate(self, reported: Iterable[MemberRecord]) -> bool:
        """Take back the members of which all linked servers have long had an older record. Return whether any were.

        `reported` are the member lists of all sessions. The device's own record is then from a lost history, and no
        merge would replace it. Raises DiskFull, JournalFailed.
        """
        ctx, identity = self._ctx, self._ctx.store.identity
        known = identity.members()
        # RULE: no member is given up this way, so a server that is only cut off cannot hide the others
        listed = (record for record in join_members({}, reported).values() if record.state == MEMBER)
        older = [record for record in listed if _is_contradicted(known.get(record.node, record), record)]
        self._contradicted_at = {record.node: self._contradicted_at.get(record.node, ctx.now) for record in older}
        due = {one.node: one for one in older if ctx.now >= self._contradicted_at[one.node] + EVICTED_PATIENCE}
        if not due:
            return False
        identity.follow(identity.cluster())
        ctx.replica.merge_members((known | due).values())
        ctx.counters["restores_followed"] += 1
        log.warning("%s: its servers were rolled back, so it uses %s again", ctx.store.node, ", ".join(sorted(due)))
        return True

    def follow(self, server: str, cluster: int) -> None:
        """Move to a server's cluster, without any members. Raises DiskFull, JournalFailed."""
        ctx, saved, before = self._ctx, self._holdings.saved, self._ctx.store.identity.cluster()
        if cluster != before:
            saved.former_clusters = [*saved.former_clusters, before][-FORMER_MAX:]
            if not self._holdings.save():
                saved.former_clusters.pop()
                raise DiskFull("This edge node could not record that it moves to a restored cluster.")
        ctx.store.identity.follow(cluster)
        ctx.counters["restores_followed"] += 1
        log.warning("%s: %s was restored or rolled back, and is now sent what it lacks", ctx.store.node, server)

    def opened(self) -> None:
        """Note that a session has opened."""
        self._evicted_met_at = NEVER


def _is_older(record: MemberRecord, known: MemberRecord) -> bool:
    """Return whether a record precedes the known one in a way that decides if, or for what, a device uses that node."""
    differs = (record.epoch, record.state, record.holding) != (known.epoch, known.state, known.holding)
    return differs and record.version() < known.version()


def _is_contradicted(known: MemberRecord, record: MemberRecord) -> bool:
    """The same, or at another address. A server whose clock is set back starts a lower incarnation after a rollback."""
    return _is_older(record, known) or (record.address != known.address and record.version() < known.version())
