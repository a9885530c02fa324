"""Runs the production sweeper on simulated members, checks each step, and reports its removals to the audit."""

from __future__ import annotations

from functools import partial
from typing import cast

from crdtsync.datatypes.expiry import HEAD
from crdtsync.datatypes.registry import everything_under
from crdtsync.devtools.sim import models
from crdtsync.devtools.sim.mirror import Mirror
from crdtsync.devtools.sim.node import SimNode
from crdtsync.devtools.sim.renewals import Removal, RenewalAudit, dots_of
from crdtsync.devtools.sim.target import Target
from crdtsync.devtools.sim.workload import Operation, RecordingTxn
from crdtsync.kernels import row_context
from crdtsync.replication.peers import MEMBER
from crdtsync.rows.keys import Place
from crdtsync.storage.sweeper import Sweeper
from crdtsync.storage.txn import Txn

STEPS_MAX = 4  # in one sweep


class Sweeps:
    """Keeps a sweeper for each member and bucket."""

    def __init__(self, cluster: Target, audit: RenewalAudit) -> None:
        self._cluster, self._audit = cluster, audit
        self._sweepers: dict[tuple[str, str], Sweeper] = {}
        self._mirrors: dict[tuple[str, str], Mirror] = {}

    def sweep(self, node: SimNode, bucket: str) -> None:
        """Do what one round of a node's background thread does."""
        self._follow(node, bucket)
        for _ in range(STEPS_MAX):
            if node.edge or not node.accepts(bucket) or node.state() != MEMBER:
                return
            held, sweeper = node.store.buckets.get(bucket), self._sweepers.get((node.name, bucket))
            if held is None or not held.deadlines.has_work():
                return
            if sweeper is None or sweeper.bucket is not held:
                sweeper = self._sweepers[node.name, bucket] = Sweeper(node.store.core, held)
            step = Operation(
                "sweep", everything_under("*"), None, partial(self._step, node, sweeper), self_checking=True
            )
            if (written := self._cluster.write(node, bucket, [step])) is None:
                sweeper.reset()
            if written is None or not written.rows:
                return

    def finish(self, until_ms: int) -> str:
        """Sweep everywhere. Return "" once nothing is left that had expired at a time, or else what is left."""
        left = ""
        for node in self._cluster.writable():
            for bucket in self._cluster.plan.buckets:
                self.sweep(node, bucket)
                if node.up and (held := node.store.buckets.get(bucket)) is not None:
                    found = ((scope, it) for scopes in held.expiring.values() for scope, it in scopes.items())
                    if scopes := [scope for scope, it in found if it.due <= 1000 * until_ms]:
                        left = f"{scopes} in {bucket} at {node.name}"
                    elif not node.edge and held.deadlines.changed:
                        left = f"revivals in {bucket} at {node.name}"
        return left

    def check_mirrors(self) -> None:
        """Check that the readers of the feed have ended with the objects that their nodes have."""
        for node in self._cluster.writable():
            for bucket in self._cluster.plan.buckets:
                if mirror := self._follow(node, bucket):
                    mirror.check(f"{bucket} at {node.name}")

    def _follow(self, node: SimNode, bucket: str) -> Mirror | None:
        if not node.holds(bucket) or node.disk.flipped or (held := node.store.buckets.get(bucket)) is None:
            return None
        mirror = self._mirrors.get((node.name, bucket))
        if mirror is None or mirror.bucket is not held or not mirror.follow():
            mirror = self._mirrors[node.name, bucket] = Mirror(node.store, held)
        return mirror

    def _step(self, node: SimNode, sweeper: Sweeper, recording: RecordingTxn, place: Place, nothing: None) -> None:
        txn, held = cast(Txn, recording.txn), sweeper.bucket
        due = models.due_among(txn, [scope for scopes in held.expiring.values() for scope in scopes])
        demanded, seen = set(held.deadlines.demanded), node.replica.clock(held.name)
        sweeper.step(txn, node.member.gc.holders_of(held.name))
        written = sorted(
            cast(dict[bytes, bytes], txn.rows).items(), key=lambda row: dict(row_context(row[1]))[txn.actor]
        )
        recording.changes += [(rowkey, txn.before[rowkey], image) for rowkey, image in written]
        models.check_sweep(recording, due)
        holders = {node.identity, *node.member.ctx.replica.counted(held.name)}
        for scope in due.keys() - demanded:
            removed = (before for rowkey, before, _ in recording.changes if rowkey.startswith(scope))
            if _is_reaped(txn, scope, due) and (contents := dots_of(node, removed)):
                self._cluster.world.count("expired key removed")
                removal = Removal(node, seen, due[scope], contents, holders, self._leased(holders))
                self._audit.removals[held.name, scope].append(removal)

    def _leased(self, holders: set[str]) -> dict[str, int]:
        servers = (node for node in self._cluster.nodes.values() if node.up and node.identity in holders)
        names = (name for server in servers for name in server.member.ctx.replica.leases.table)
        return {name: self._cluster.regained.get(name, 0) for name in names}


def _is_reaped(txn: Txn, scope: bytes, due: dict[bytes, int]) -> bool:
    """Return whether a step has removed rows for this scope's deadline, and not for one around or within it."""
    is_nested = any(other != scope and (other.startswith(scope) or scope.startswith(other)) for other in due)
    return not is_nested or HEAD + scope in txn.rows
