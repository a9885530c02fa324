"""Knows which system answers at an address, and whether the hub's own state is older than what the systems have seen."""
