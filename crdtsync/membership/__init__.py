"""Member records and eviction votes, as pure values."""
