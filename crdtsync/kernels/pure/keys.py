"""The grammar of row keys, and the keys column of a chunk.

    rowkey := name 0x00 object | 0x00 extension      name: 1..255 bytes of UTF-8 without NUL
    object := 'm' field 0x00 object                  field: 0..255 bytes, same rules
            | type tail | extension
    type   := g p (cells) | s o f (presence) | l (latest) | v (values)
    tail   := g p: 4-byte big-endian actor | s o: element bytes, at least one | f l v: empty
    extension := 'A'..'Z' kind bytes                 kind: the row kind, one byte; a cell's last 4 bytes are its actor

An extension key states its own row kind, so the kernels need no change for a new type. Its type validates the rest.

The column is prefix-compressed. Each key is a varint length of the prefix shared with the previous key (at most 255), a
varint length of the rest, and the rest. Without the cap, a few hostile bytes per row could unpack into megabytes.
"""

from __future__ import annotations

from typing import Any

from crdtsync.kernels.pure.row_codec import ACTOR_MAX, CELL, LATEST, PRESENCE, VALUES
from crdtsync.kernels.pure.varint import varint_decode, varint_encode

ROW_KEY_MAX = 65_536 + 1024
NAME_MAX = 255
SHARED_MAX = 255
TAIL = 4  # bytes of a cell's actor
EXTENSIONS = range(ord("A"), ord("Z") + 1)
KIND_OF_TYPE = {
    ord("g"): CELL, ord("p"): CELL, ord("s"): PRESENCE, ord("o"): PRESENCE, ord("f"): PRESENCE,
    ord("l"): LATEST, ord("v"): VALUES,
}  # fmt: skip

Positions = dict[int, int] | list[int]


def name_prefix(name: object, code: bytes, most: int) -> bytes | None:
    """Return the prefix of an object's row keys: `name` in UTF-8, NUL and `code`.

    Returns None unless `name` is a str of 1 to `most` bytes without NUL or lone surrogates.
    """
    try:
        text = name.encode() if type(name) is str else b""
    except UnicodeEncodeError:
        return None
    return text + b"\0" + code if 1 <= len(text) <= most and 0 not in text else None


def check_key(key: bytes) -> int:
    """Validate a row key and return the kind that its row must have. Raises ValueError."""
    if len(key) > ROW_KEY_MAX:
        raise ValueError("row key is too long")
    at = 1 if len(key) > 1 and key[0] == 0 and key[1] in EXTENSIONS else _check_name(key, 0, 1)
    while at < len(key) and key[at] == ord("m"):
        at = _check_name(key, at + 1, 0)
    if at >= len(key):
        raise ValueError(f"row key has no type at offset {at}")
    if key[at] in EXTENSIONS:
        tail = len(key) - at - 2
        if tail < 0 or key[at + 1] > CELL or (key[at + 1] == CELL and tail < TAIL):
            raise ValueError(f"row key has a wrong tail at offset {at + 1}")
        return key[at + 1]
    if key[at] not in KIND_OF_TYPE:
        raise ValueError(f"row key has unknown type {key[at]} at offset {at}")
    kind, tail = KIND_OF_TYPE[key[at]], len(key) - at - 1
    if kind == CELL:
        fits = tail == TAIL
    elif key[at] in b"so":
        fits = tail >= 1
    else:
        fits = tail == 0
    if not fits:
        raise ValueError(f"row key has a wrong tail at offset {at + 1}")
    return kind


def _check_name(key: bytes, at: int, least: int) -> int:
    """Validate the name or field at `at`, and return the offset after its NUL."""
    end = key.find(b"\0", at)
    if end < 0 or not least <= end - at <= NAME_MAX:
        raise ValueError(f"row key has a bad name at offset {at}")
    try:
        key[at:end].decode("utf-8")
    except UnicodeDecodeError:
        raise ValueError(f"row key has a bad name at offset {at}") from None
    return end + 1


def cell_tail(key: bytes) -> int:
    """Return the actor in a cell's row key."""
    if len(key) < TAIL:
        raise ValueError("row key of a cell is too short")
    return int.from_bytes(key[-TAIL:], "big")


def with_tail(key: bytes, actor: int) -> bytes:
    """Return a cell's row key with its actor replaced."""
    return key[:-TAIL] + actor.to_bytes(TAIL, "big")


def position(positions: Positions, actor: int) -> int:
    """Return the position that `actor` maps to. Raises ValueError if it has none."""
    try:
        place = positions[actor]
    except LookupError:
        raise ValueError(f"actor {actor} has no position") from None
    if not 0 <= place <= ACTOR_MAX:
        raise OverflowError("actor does not fit in 32 bits")
    return place


def append_key(column: bytearray, previous: bytes, key: bytes) -> None:
    """Append one key to the column, after `previous`."""
    most = min(len(previous), len(key), SHARED_MAX)
    shared = 0
    while shared < most and previous[shared] == key[shared]:
        shared += 1
    column += varint_encode(shared) + varint_encode(len(key) - shared) + key[shared:]


def next_key(column: bytes, at: int, previous: bytes) -> tuple[bytes, int]:
    """Return the unvalidated key at `at`, and the offset after it."""
    start = at
    shared, at = varint_decode(column, at)
    if shared > len(previous) or shared > SHARED_MAX:
        raise ValueError(f"shared prefix is too long at offset {start}")
    rest, at = varint_decode(column, at)
    if rest > len(column) - at:
        raise ValueError(f"row key is cut off at offset {start}")
    if shared + rest > ROW_KEY_MAX:
        raise ValueError(f"row key is too long at offset {start}")
    return previous[:shared] + column[at : at + rest], at + rest


def keys_pack(keys: list[bytes], positions: dict[int, int]) -> bytes:
    """Pack only a keys column, with the actors of cells mapped to positions."""
    column, previous = bytearray(), b""
    for key in keys:
        moved = _remap_key(key, positions)
        append_key(column, previous, moved)
        previous = moved
    return bytes(column)


def keys_unpack(count: int, keys: bytes, actors: int) -> list[bytes]:
    """Validate and unpack a keys column that has no rows, with actor positions unchanged."""
    if not isinstance(keys, bytes):
        raise TypeError("column must be bytes")
    out, at, previous = [], 0, b""
    for _ in range(count):
        previous, at = next_key(keys, at, previous)
        if check_key(previous) == CELL and cell_tail(previous) >= actors:
            raise ValueError(f"actor {cell_tail(previous)} is not in the table")
        out.append(previous)
    if at != len(keys):
        raise ValueError(f"trailing bytes at offset {at}")
    return out


def keys_remap(keys: list[bytes], mapping: list[int]) -> list[bytes]:
    """Map the actor positions in the row keys of cells to local indexes."""
    return [_remap_key(key, mapping) for key in keys]


def keys_named(keys: list[bytes], names: dict[bytes, Any]) -> list[int]:
    """Return the indexes of the row keys whose name is empty or in `names` (UTF-8)."""
    return [number for number, key in enumerate(keys) if not (name := key.partition(b"\0")[0]) or name in names]


def keys_between(keys: list[bytes], first: int, start: bytes, stop: bytes, most: int) -> list[bytes]:
    """Return the first `most` keys from index `first` on with start <= key < stop."""
    return [key for key in keys[max(first, 0) :] if start <= key < stop][: max(most, 0)]


def keys_bounds(keys: list[bytes], first: int, size: int) -> list[tuple[bytes, bytes]]:
    """Return the least and the greatest of each full group of `size` keys from index `first` on."""
    if first < 0 or size < 1:
        raise ValueError("first must not be negative, and size must be positive")
    groups = (keys[start : start + size] for start in range(first, len(keys) - size + 1, size))
    return [(min(group), max(group)) for group in groups]


def _remap_key(key: bytes, positions: Positions) -> bytes:
    return with_tail(key, position(positions, cell_tail(key))) if check_key(key) == CELL else key
