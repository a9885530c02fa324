"""The fast path for several operations in one transaction. The pure version always defers to the slow path.

The compiled draft runs single-row operations, in map fields too, `lwwregister.assign` and record operations (see
records.py). It checks the types of fields against the key's rows from the object cache, overlaid with the transaction's
own rows. It stops at any other operation, at a key that has a deadline or is too large for the cache, and at anything
that would raise an error. It may stop inside a record operation, whose completed assignments are safe to repeat.
"""

from __future__ import annotations

from typing import Any

from crdtsync.kernels.pure.bulk import BulkRows

Images = dict[bytes, bytes | None]


class Draft:
    """Runs operations on a transaction's containers, which Python code may also add to between calls."""

    def __init__(
        self, bucket: Any, hybrid: Any, actor: int, first: int, rows: Images, before: Images, keys: list[bytes]
    ) -> None:
        """The arguments are the attributes of crdtsync.storage.txn.Txn."""

    def run_page(self, operations: list[Any]) -> tuple[int, BulkRows | None]:
        """Begin a transaction with a batch, for as long as it sets distinct top-level registers and flat records.

        Returns the index at which `run` has to continue. If that is the end, it also returns the rows, which it has not
        put into the dicts: nothing else may then run in the transaction. It reads the clock once for all rows. The
        fields of a new key are then a packed record, whose prefix takes the place of their row keys in `keys`.
        """
        return 0, None

    def run_encoded(self, backend: Any, registers: bytes, records: bytes) -> BulkRows | None:
        """Like `run_page` for a whole transaction, with the arguments of `write_encoded` and the limits of `backend`.

        Returns None, and has changed nothing, unless all is certainly valid and belongs in a page.
        """
        return None

    def run(self, operations: list[Any], first: int) -> int:
        """Run operations from index `first` on. Returns the index of the first one that needs the slow path."""
        return first

    def scan(self, prefix: bytes, after: bytes, limit: int) -> list[tuple[bytes, bytes]] | None:
        """Scan a prefix within a small key like `Txn.scan`. Returns None if the slow path is needed."""
        return None
