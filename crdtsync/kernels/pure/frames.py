"""Frames that hold one small push. Building and reading protobuf objects would take longer than applying the push.

These are fast paths: the versions here return None, and `transport/wire.py` then uses protobuf. The compiled ones give
the same results as that path does.
"""

from __future__ import annotations

Clock = dict[int, int]
# The arguments of `push_pack`.
PushFields = tuple[int, str, str, int, Clock, Clock, Clock, int, tuple[int, ...], int, bytes, bytes]


def push_pack(
    transfer: int, bucket: str, node: str, start: int, base: Clock, target: Clock, floor: Clock, stamp_floor: int,
    actors: tuple[int, ...], count: int, keys: bytes, images: bytes,
) -> bytes | None:  # fmt: skip
    """Return the frame of a push with these fields of Part and PackedRows, and no others.

    Raises TypeError, ValueError or OverflowError if a value does not fit its field.
    """
    return None


def push_unpack(frame: bytes, actors_max: int) -> PushFields | None:
    """Return the arguments with which `push_pack` made a frame.

    Return None for a frame with other fields or another order, for a push without rows, and for anything invalid.
    """
    return None
