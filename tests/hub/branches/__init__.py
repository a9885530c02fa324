"""Rows between nodes that each run their own database."""
