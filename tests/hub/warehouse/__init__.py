"""Delta Lake as a target.  Polars reads what the hub has written."""
