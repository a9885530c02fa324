"""Brings the hub and its systems in step again where the logs cannot say how they came to be as they are."""
