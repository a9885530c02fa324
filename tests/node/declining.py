"""Stand-ins for two fast paths that decline everything, so that a test can compare with the slow path."""

from unittest import mock

NO_RECORDS = mock.Mock(
    **{f"{name}.return_value": None for name in ("operations", "record_operation", "record_operations")}, expanded=list
)


class NoDraft:
    def __init__(self, *containers):
        pass

    def run_page(self, operations):
        return 0, None

    def run(self, operations, first):
        return first

    def scan(self, prefix, after, limit):
        return None
