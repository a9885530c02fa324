"""Cluster membership: bootstrap, joins, leaves and evictions."""
