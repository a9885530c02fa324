"""Detecting, quarantining and repairing corrupt data."""
