"""Shipments, cancellations and notes: writes to a shop that cannot be taken back."""
