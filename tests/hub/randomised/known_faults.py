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


def expected(reason):
    return pytest.mark.xfail(strict=True, raises=AssertionError, reason=reason)
