"""The node's HTTP endpoints."""
