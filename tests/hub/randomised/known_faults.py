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
DELETED_KEY = (
    "A copy that becomes two-way has a new row under the key of a record that was deleted long ago. With shared "
    "keys, the hub examines only recent deletions. It takes the row for the old record's, and deletes and saves it."
)
FALSE_LOSS = (
    "A table without a key is copied again after a restore of the hub. A dead letter says that edits of the copies "
    "were left out, although the source had got them all."
)
EDITS_DURING_COPY = (
    "A table without a key gets a reference to local ids, and is copied again. A two-way copy's edits in those "
    "seconds become dead letters, and stay only in its saved table."
)


def expected(reason, *, strict=True):
    """Only a seed on servers may pass by luck, since its timing differs from run to run."""
    return pytest.mark.xfail(strict=strict, raises=AssertionError, reason=reason)
