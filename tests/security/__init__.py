"""Tests of mutual TLS: certificate files, identities, failure diagnosis and clusters that use TLS."""

import crdtsync.security  # noqa: F401  silences gRPC's logging if imported first
