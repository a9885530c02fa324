"""Denial-of-service tests: floods, idle connections and slow senders on every port of a node subprocess."""
