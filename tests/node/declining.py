"""Stand-ins for two fast paths that decline everything, so that a test can compare with the slow path."""

from unittest import mock

from crdtsync.storage.writes import LocalWrites

NO_RECORDS = mock.Mock(
    **{f"{name}.return_value": None for name in ("assignment", "operations", "record_operation", "record_operations")},
    expanded=list,
)


class NoDraft:
    def run_page(self, operations):
        return 0, None

    def scan(self, prefix, after, limit):
        return None


def without_drafts():
    """Return a patch under which every operation of a transaction is run by its verb."""

    def declining(ops):
        def run(txn):
            txn._draft = NoDraft()
            return ops(txn)

        return run

    transact, once = LocalWrites.transact, LocalWrites.transact_once
    return mock.patch.multiple(
        LocalWrites,
        transact=lambda self, name, ops, *more, **named: transact(self, name, declining(ops), *more, **named),
        transact_once=lambda self, name, request, ops, *more: once(self, name, request, declining(ops), *more),
    )
