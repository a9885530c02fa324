"""Membership records: one (epoch, rank) per node. The greater record wins a merge."""

from __future__ import annotations

# Within one epoch, a node's rank only rises.
# RULE: EXPIRED ranks below MEMBER. A sponsor that is restored from a backup taken during a join expires the joiner. If
# expiry ranked like LEFT, that would remove a member that has written.
JOINING, EXPIRED, MEMBER, LEFT, EVICTED = range(5)
COUNTED = (JOINING, MEMBER)


def join_records(ours, theirs):
    """Merge two member lists {node: (epoch, rank)}.

    RULE: the greater (epoch, rank) wins. A stale list therefore cannot revive a node, and a node that returns does so
    at a higher epoch.
    """
    joined = dict(ours)
    for node, record in theirs.items():
        if record > joined.get(node, (0, 0)):
            joined[node] = record
    return joined


def counted(members):
    """RULE: garbage collection waits for members and joiners. Return their names, sorted."""
    return sorted(node for node, (_, rank) in members.items() if rank in COUNTED)


def is_counted(members, node):
    return members.get(node, (0, LEFT))[1] in COUNTED
