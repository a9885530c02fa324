"""The faults that seeds have found and the hub still has.  `test_findings.py`, or a seed, has a test of each."""

import pytest

ECHO_UNREAD = (
    "A database is restored before the hub has read the echo of a delivery. The hub repeats that delivery unasked, "
    "so the answer that all are to follow the restored database leaves the row out."
)
REUSED_ID = (
    "A restored branch uses the id of a row again, which it had entered after the backup and which has left its "
    "subset. The hub still pairs that id with the old record, so the new row is a dead letter."
)
FALSE_LOSS = (
    "A table without a key is copied again after a restore of the hub. A dead letter says that edits of the copies "
    "were left out, although the source had got them all."
)
FALSE_COUNTER = (
    "The nodes of two sites are restored, after only one site has changed a number. The hub says that several systems "
    "have changed it at once and that changes were lost, and asks whether the column is a counter."
)
REPLACED_BEFORE_GAP = (
    "A SQLite table is built again before the hub has read a REPLACE. The gap is noted first, so the logged row counts "
    "as loaded and loses its time. The hub then asks about its order with another site's earlier edit."
)
UNDONE_KEY_CHANGE = (
    "A one-way copy is restored to a time before a parent's key changed. The repair inserts the new key, which a "
    "unique column refuses, and cannot delete the old one, whose child waits for that insert. None is repaired."
)


def expected(reason):
    return pytest.mark.xfail(strict=True, raises=AssertionError, reason=reason)
