"""Connections to peers: dialing, handshake, heartbeats and failure detection."""
