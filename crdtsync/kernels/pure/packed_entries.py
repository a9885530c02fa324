"""Packed entries: adjacent entries of the row table that belong to the fields of one map, stored as one.

A packed entry is only an encoding. Readers get the entries that it stands for, byte for byte, and no other entry lies
between them. It has the key of the last of them, a *shape* that names the fields, and a value:

    shape := u8 kind; n x (field name, NUL)
    value := u32 crc of (key, shape, body); body

A field's row key is a *stem* (the map's prefix), its name, NUL and `l`. There are two kinds:

    1  Rows: live registers that one actor has written, in key order. The stem is taken from the key.
       body := varint actor, seq, stamp; n x (varint more seq, varint more stamp, varint len, payload)
    2  Event log: consecutive events of one actor.
       body := the stem

Each number is below 2^63. If a value fails its checksum, every entry that it stands for fails its own, and so is
quarantined like any corrupt row. Their keys are not lost, because the block's checksum covers the shape.

A commit can put a packed entry as it is. Its value is then `u32 length of the shape; 0xff; shape; value`, which no row
and no log entry can be. No other change of that commit may have a key from its first to its last.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import groupby, pairwise
from typing import NamedTuple

from crdtsync.kernels.pure.entries import Entries
from crdtsync.kernels.pure.table import LENGTH, LOG_KEY, NUMBER, PLAIN, PREFIX, Pairs, encode_log, encode_row
from crdtsync.kernels.pure.varint import varint_decode, varint_encode

OF_ROWS, OF_LOG = 1, 2
FIELDS_MAX = 64
WEIGHT_MAX = 1300  # of names and payloads, unless there is one field: three such entries fit in a block
FIELD_WEIGHT = 4  # what a field counts besides
ROW_KEY_MAX = 490  # longer row keys are not in order in the table
KEY_MAX = 511
NUMBER_LIMIT = 1 << 63
SHAPE_MAX = 2048
REGISTER = b"\0l"  # follows the field's name in its row key
PACKED_PUT = b"\xff"
LOST = b"\0"  # the value of each entry of a corrupt packed entry; it fails every checksum
MALFORMED = "a block of entries fails its checksum"


class Item(NamedTuple):
    """An entry as a block stores it. It is packed if it has a shape."""

    key: bytes
    value: bytes
    shape: bytes = b""


class Field(NamedTuple):
    """A field's row, or with only a name and a seq, its entry in the event log."""

    name: bytes
    seq: int
    stamp: int = 0
    payload: bytes = b""


class Owner(NamedTuple):
    """What the fields of a packed entry have in common."""

    kind: int
    bucket: int
    actor: int
    stem: bytes


def register_of(actor: int, field: Field) -> bytes:
    """Return the encoded row of a live register that only one actor has written."""
    dot = varint_encode(actor) + varint_encode(field.seq)
    rest = varint_encode(field.stamp) + b"\0" + varint_encode(len(field.payload))
    return b"\2\1" + dot + dot + rest + field.payload


# -- packing


def packed_items(owner: Owner, fields: list[Field]) -> Iterator[Item]:
    """Yield the packed entries of adjacent fields."""
    return (_pack(owner, some) for some in _portions(fields))


def _portions(fields: list[Field]) -> Iterator[list[Field]]:
    first = weight = 0
    for number, field in enumerate(fields):
        more = FIELD_WEIGHT + len(field.name) + len(field.payload)
        if number > first and (number - first == FIELDS_MAX or weight + more > WEIGHT_MAX):
            yield fields[first:number]
            first, weight = number, 0
        weight += more
    yield fields[first:]


def _pack(owner: Owner, fields: list[Field]) -> Item:
    shape = bytes([owner.kind]) + b"".join(field.name + b"\0" for field in fields)
    if owner.kind == OF_LOG:
        key, body = LOG_KEY.pack(owner.bucket, owner.actor, fields[-1].seq), owner.stem
    else:
        key = NUMBER.pack(owner.bucket) + owner.stem + fields[-1].name + REGISTER
        seq, stamp = min(field.seq for field in fields), min(field.stamp for field in fields)
        body = _varints(owner.actor, seq, stamp) + b"".join(
            _varints(field.seq - seq, field.stamp - stamp, len(field.payload)) + field.payload for field in fields
        )
    return Item(key, LENGTH.pack(zlib.crc32(key + shape + body)) + body, shape)


def _varints(*numbers: int) -> bytes:
    return b"".join(map(varint_encode, numbers))


def items_pack(items: list[Item], fresh: set[bytes]) -> list[Item]:
    """Return sorted items with each run of two or more fields packed, among those whose keys are in `fresh`."""
    found = [_field_of(item) if item.key in fresh and not item.shape else None for item in items]

    def run_of(number: int) -> tuple[Owner, int] | None:
        each = found[number]
        return None if each is None else (each[0], each[1].seq - number if each[0].kind == OF_LOG else 0)

    packed: list[Item] = []
    for run, group in groupby(range(len(items)), run_of):
        numbers = list(group)
        if run is None:
            packed += (items[number] for number in numbers)
            continue
        at = numbers[0]
        for some in _portions([each[1] for number in numbers if (each := found[number])]):
            packed.append(_pack(run[0], some) if len(some) > 1 else items[at])
            at += len(some)
    return packed


def _field_of(item: Item) -> tuple[Owner, Field] | None:
    """Return the parts of an intact entry that can be packed, or None."""
    key, value = item.key, item.value
    if (split := _split(key[PREFIX:])) and value[4:7] == PLAIN + b"\2\1":
        with suppress(ValueError):
            (actor, seq, _, _, stamp, _, _), at = _numbers(value, 7, 7)
            field = Field(split[1], seq, stamp, value[at:])
            if value == encode_row(key, b"", register_of(actor, field)):
                return Owner(OF_ROWS, NUMBER.unpack_from(key)[0], actor, split[0]), field
    if len(key) == LOG_KEY.size and (split := _split(value[4:])) and value == encode_log(key, key[:PREFIX] + value[4:]):
        bucket, actor, seq = LOG_KEY.unpack(key)
        return Owner(OF_LOG, bucket, actor, split[0]), Field(split[1], seq)
    return None


def _split(rowkey: bytes) -> tuple[bytes, bytes] | None:
    """Return the stem and the field's name, if this is the row key of a register in a map."""
    at = rowkey.rfind(0, 0, -2) + 2
    is_field = at > 1 and rowkey[at - 1 : at] == b"m" and rowkey.endswith(REGISTER) and len(rowkey) <= ROW_KEY_MAX
    return (rowkey[:at], rowkey[at:-2]) if is_field else None


def _numbers(data: bytes, at: int, count: int) -> tuple[list[int], int]:
    numbers = []
    for _ in range(count):
        number, at = varint_decode(data, at)
        if number >= NUMBER_LIMIT:
            raise ValueError("a number is too large")
        numbers.append(number)
    return numbers, at


# -- unpacking


def item_keys(item: Item) -> list[bytes]:
    """Return the keys of the entries that an item stands for. Raises ValueError for an impossible shape."""
    if not item.shape:
        return [item.key]
    kind, names, keys = item.shape[0], _names(item), []
    if kind == OF_LOG and len(item.key) == LOG_KEY.size:
        bucket, actor, last = LOG_KEY.unpack(item.key)
        keys = [LOG_KEY.pack(bucket, actor, seq) for seq in range(max(last + 1 - len(names), 0), last + 1)]
    elif kind == OF_ROWS and names and item.key[PREFIX:].endswith(names[-1] + REGISTER):
        keys = [item.key[: -len(names[-1] + REGISTER)] + name + REGISTER for name in names]
    fits = 0 < len(keys) == len(names) <= FIELDS_MAX and max(map(len, keys)) <= KEY_MAX
    if not fits or item.shape[-1] or any(one >= other for one, other in pairwise(keys)):
        raise ValueError(MALFORMED)
    return keys


def _names(item: Item) -> list[bytes]:
    return item.shape[1:].split(b"\0")[:-1]


def is_intact(item: Item) -> bool:
    """Return whether a packed entry passes its checksum."""
    return item.value[:4] == LENGTH.pack(zlib.crc32(item.key + item.shape + item.value[4:]))


def item_pairs(item: Item) -> Pairs:
    """Return the entries that an item stands for. Raises ValueError for an impossible shape."""
    if not item.shape:
        return [(item.key, item.value)]
    keys, body = item_keys(item), item.value[4:]
    if is_intact(item) and item.shape[0] == OF_LOG:
        rows = (item.key[:PREFIX] + body + name + REGISTER for name in _names(item))
        return [(key, encode_log(key, row)) for key, row in zip(keys, rows, strict=True)]
    if is_intact(item):
        with suppress(ValueError):
            return [(key, encode_row(key, b"", row)) for key, row in zip(keys, _rows(body, len(keys)), strict=True)]
    return [(key, LOST) for key in keys]


def _rows(body: bytes, count: int) -> list[bytes]:
    (actor, seq, stamp), at = _numbers(body, 0, 3)
    rows = []
    for _ in range(count):
        (more_seq, more_stamp, size), start = _numbers(body, at, 3)
        at = start + size
        rows.append(register_of(actor, Field(b"", seq + more_seq, stamp + more_stamp, body[start:at])))
    if at != len(body):
        raise ValueError("the fields do not fill their entry")
    return rows


# -- puts


def as_puts(items: Iterable[Item]) -> Pairs:
    """Return the puts of packed entries."""
    return [(item.key, LENGTH.pack(len(item.shape)) + PACKED_PUT + item.shape + item.value) for item in items]


def item_of_put(key: bytes, value: bytes) -> Item:
    """Return the item that a put stands for. Its checksum has only just been computed, and is left to its readers."""
    if value[4:5] == PACKED_PUT and 0 < (size := LENGTH.unpack_from(value)[0]) <= SHAPE_MAX:
        item = Item(key, value[5 + size :], value[5 : 5 + size])
        with suppress(ValueError):
            if len(item.value) >= LENGTH.size and item_keys(item):
                return item
    return Item(key, value)


def puts_overlap(puts: Entries) -> bool:
    """Return whether one of the sorted puts has a key from the first to the last key of another."""
    items = (item_of_put(*pair) for pair in puts.pairs(0, len(puts)))
    return any(one.key >= item_keys(other)[0] for one, other in pairwise(items))


def puts_unpack(puts: Entries) -> Entries:
    """Return the puts in the same order, with each packed entry replaced by the entries that it stands for."""
    unpacked = Entries()
    for key, value in puts.pairs(0, len(puts)):
        unpacked.add(item_pairs(item_of_put(key, value)))
    return unpacked
