"""The fast path of several operations in one transaction.  Here there is none: each takes the slow path.

The compiled draft runs verbs that put one row, in map fields too, and `lwwregister.assign`.  It checks the types of
fields against the key's rows from the object cache, with the transaction's own rows laid over them.  It stops at any
other verb, at a key that has a deadline or is too large for the cache, and at whatever would be refused.
"""

from __future__ import annotations

from typing import Any

Images = dict[bytes, bytes | None]


class Draft:
    """Works on the containers of a transaction, which Python code may add to between two calls."""

    def __init__(
        self, bucket: Any, hybrid: Any, actor: int, first: int, rows: Images, before: Images, keys: list[bytes]
    ) -> None:
        """The arguments are the attributes of crdtsync.storage.txn.Txn."""

    def run(self, operations: list[Any], first: int) -> int:
        """Run operations from number `first` on; returns the number of the first one that needs the slow path."""
        return first

    def scan(self, prefix: bytes, after: bytes, limit: int) -> list[tuple[bytes, bytes]] | None:
        """As Txn.scan, for a prefix within a small key.  None: take the slow path."""
        return None
