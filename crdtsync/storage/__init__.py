"""The storage engine of one replica: memtables over a write-ahead log (WAL) and an LMDB row table.

A write is appended to the WAL and put in its bucket's memtable, under one lock. A checkpoint later moves the memtables
into the row table and deletes the WAL segments that it covers. Opening a store reads the table and replays the WAL.

Start at `store.Store`, which opens a store and lists its parts. All parts share one `core.Core`.

    wal/        the write-ahead log
    table/      the row table and its encoding
    sync/       reading and applying deltas and snapshots, for replication
    feed/       what the change feed reads
    backup/     snapshots, restores and merges, for crdtsync.backup
    integrity/  finding, quarantining and repairing corrupt rows

The disk (`wal.disk`) and the ordered map (`table.kv`) are interfaces with a real and an in-memory implementation, so
the simulator runs this same code. docs/reference/store-format.md describes the bytes.
"""
