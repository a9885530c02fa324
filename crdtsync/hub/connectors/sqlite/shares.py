"""How SQLite finds the rows of one partition of the hub.  It runs in this process, so it can call `partition_of`."""

from __future__ import annotations

from crdtsync.hub.connectors.sql import quote
from crdtsync.hub.connectors.sql.share_filter import ALL_ROWS, condition_on, integer_hash, plain_key_columns
from crdtsync.hub.connectors.sqlite.database import Transaction
from crdtsync.hub.connectors.sqlite.layout import Layout
from crdtsync.hub.kit.shares import partition_of
from crdtsync.hub.kit.spelling import joined_key
from crdtsync.hub.spec import Flow
from crdtsync.hub.store.state import KEY_BYTES_MAX


def share_condition(db: Transaction, flow: Flow, layout: Layout) -> str:
    """SQL that is false only for rows of other partitions.  It works only in this transaction."""
    share, names = flow.own_keys, plain_key_columns(flow)
    if share is None or not names or any(name in layout.kinds for name in names):
        return ALL_ROWS
    encoding = db.one("PRAGMA encoding")

    def partition(*values: bytes) -> int | None:
        """None if the hub may not be able to read the key.  Text comes as bytes, since it need not be valid."""
        try:
            parts = [value.decode(encoding) for value in values]
        except UnicodeError:
            return None
        key = joined_key(parts)
        is_readable = all(parts) and "\0" not in key and len(key.encode()) <= KEY_BYTES_MAX
        return partition_of(key, share.partitions) if is_readable else None

    db.connection.create_function("crdtsync_partition", len(names), partition, deterministic=True)
    columns = [quote(name) for name in names]
    cases = [f"WHEN typeof({columns[0]}) = 'integer' THEN {integer_hash(columns[0])}"] if len(columns) == 1 else []
    are_known = " AND ".join(f"typeof({column}) IN ('integer', 'text')" for column in columns)
    arguments = ", ".join(f"CAST({column} AS BLOB)" for column in columns)
    cases.append(f"WHEN {are_known} THEN crdtsync_partition({arguments})")
    return condition_on(f"CASE {' '.join(cases)} END", share)
