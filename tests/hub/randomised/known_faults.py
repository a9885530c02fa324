"""The faults that seeds have found and the hub still has.  `test_findings.py`, or a seed, has a test of each."""

import pytest

ECHO_UNREAD = (
    "A database is restored before the hub has read the echo of a delivery. The hub repeats that delivery unasked, "
    "so the answer that all are to follow the restored database leaves the row out."
)


def expected(reason):
    return pytest.mark.xfail(strict=True, raises=AssertionError, reason=reason)
