"""Long-lived readers of the row table, which must be closed before LMDB can grow its file."""

from __future__ import annotations

from typing import Protocol
from weakref import WeakSet

from crdtsync.errors import BackupExpired, Closed, CrdtsyncError


class DeltaView(Protocol):
    def close(self) -> None: ...


class BackupReader(Protocol):
    @property
    def closed(self) -> bool: ...
    def end(self, reason: CrdtsyncError) -> None: ...
    def expire(self) -> None: ...


class OpenReaders:
    """The table snapshots that backups and streamed deltas hold. Guarded by the store's lock."""

    def __init__(self) -> None:
        self.backups: list[BackupReader] = []
        self.views: WeakSet[DeltaView] = WeakSet()

    def add_backup(self, backup: BackupReader) -> None:
        self.backups = [*(held for held in self.backups if not held.closed), backup]

    def expire_backups(self) -> None:
        """End the backups that are older than `backup_time_max`. Needs no lock."""
        for backup in list(self.backups):
            backup.expire()

    def close_for_growth(self) -> None:
        """Close every reader so that the table can grow: writers take priority over readers."""
        hint = "Run the backup again. If this happens often, raise map_bytes."
        for backup in self.backups:
            backup.end(BackupExpired("The row table had to grow while a backup was reading it.", hint=hint))
        self.backups = []
        for view in list(self.views):
            view.close()

    def close_backups(self) -> None:
        """End all backups because the store is closing."""
        for backup in self.backups:
            backup.end(Closed("The store has been closed."))
        self.backups = []
