"""The store's side of replication: reading, validating and applying deltas and snapshots."""
