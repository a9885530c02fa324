"""The store's side of backups: consistent snapshots, restores and merges."""
