"""Checks of what a bucket derives from its rows in memory: the index of deadlines and the summaries of ledgers."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.datatypes import expiry, ledger
from crdtsync.devtools.sim.world import Violation
from crdtsync.rows.packed import Row
from crdtsync.rows.txn import rows_below
from crdtsync.storage.bucket import Bucket


def check_deadlines(bucket: Bucket, where: str) -> None:
    """Check that the deadline index holds exactly the live deadline rows."""
    stored = {
        rowkey[len(expiry.HEAD) :]: deadline
        for rowkey, image in rows_below(bucket, expiry.HEAD)
        if not rowkey.startswith(expiry.RESERVED) and (deadline := expiry.deadline_of(image)) is not None
    }
    indexed = {scope: deadline for scopes in bucket.deadlines.by_name.values() for scope, deadline in scopes.items()}
    if indexed != stored:
        raise Violation(f"index: {where} has the deadlines {indexed}, its rows say {stored}")


def check_summary(bucket: Bucket, prefix: bytes, rows: Sequence[Row], where: str) -> None:
    """Check that a ledger's incrementally maintained summary gives the same level as its rows."""
    entries = ledger.dump(rows, len(prefix))
    count = next((entry for entry in entries if "level" in entry), None)
    later = (entry.get("amount", 0) for entry in entries if count is None or entry["at"] > count["at"])
    expected = (count["level"] if count else 0) + sum(later)
    found = ledger.value(bucket.summarized(prefix), len(prefix))
    if found != expected:
        raise Violation(f"index: {where} reads {found} from the ledger {prefix!r}, its rows say {expected}")
