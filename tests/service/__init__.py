"""Tests of a node's gRPC Data and Admin services."""
