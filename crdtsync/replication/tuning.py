"""The engine's fixed sizes and times. They are an argument so that short simulations can reach them."""

from __future__ import annotations

from typing import NamedTuple

from crdtsync.config import MIB


class Tuning(NamedTuple):
    """A node always uses the defaults."""

    full_mesh_max: int = 8  # cluster size up to which every node pushes to every other
    fan_out: int = 3  # peers to which a node pushes in a larger cluster
    credit_parts: int = 4  # chunks of one transfer that may be in flight
    transfers_out_max: int = 8  # concurrent outgoing transfers; even at this limit, every peer can get one
    parked_bytes_max: int = 32 * MIB  # of pushes that have arrived before changes on which they depend
    joining_expiry: float = 600.0  # seconds after which the record of a node that has not finished joining expires


TUNING = Tuning()
