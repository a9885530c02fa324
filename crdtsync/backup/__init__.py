"""Backups: online, consistent, checksummed, portable, and incremental by token.

- `writer` turns a snapshot of an open store into a byte stream or a file (`Node.backup`, `Node.backup_stream`).
- `verifier` reads and validates every byte of one or more backups.
- `restorer` builds a store in an empty directory from a chain of backups.
- `workers` finds the files that the workers of a node add to its backup.
- `framing`, `content`, `reader` and `chain` implement the file format, docs/reference/backup-format.md.

A backup is a delta stored in a file: rows read from one state, together with that state's version vector. An
incremental backup may also have to record which rows are gone; see "Sections" in the format document. To merge a backup
into a running node, use `Node.restore`.
"""

from __future__ import annotations

from crdtsync.backup.content import Summary
from crdtsync.backup.reader import read_summary
from crdtsync.backup.restorer import Restored, restore
from crdtsync.backup.verifier import Report, verify

__all__ = ["Report", "Restored", "Summary", "read_summary", "restore", "verify"]
