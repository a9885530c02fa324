"""Reads the state of a gRPC channel without the thread that the public API would need."""

from __future__ import annotations

from typing import Any

READY, TRANSIENT_FAILURE = 2, 3  # values of grpc.ChannelConnectivity


def connected(channel: Any) -> bool:
    """Return whether a synchronous channel is connected. A lost connection is only re-established by the next call."""
    return state_of(channel) == READY


def state_of(channel: Any) -> int | None:
    """Return a channel's state, or None if it is closed."""
    try:
        return int(channel._channel.check_connectivity_state(False))
    except ValueError:
        return None
