"""Receiving a chunk (`part`): validating it in one pass, remapping its actors, and merging it with local rows."""

from __future__ import annotations

from collections.abc import Sequence

from crdtsync.kernels.pure.columns import rows_remap, rows_size, rows_unpack
from crdtsync.kernels.pure.joins import row_conflict, row_join
from crdtsync.kernels.pure.keys import EXTENSIONS, NAME_MAX, TAIL
from crdtsync.kernels.pure.packed_records import MALFORMED, record_fields
from crdtsync.kernels.pure.record_chunks import SENT_FIELDS_MAX, column_records, listing_rows, map_prefix
from crdtsync.kernels.pure.row_codec import CELL, LATEST, PRESENCE, VALUES, Image, decode, decode_context
from crdtsync.kernels.pure.rows import row_log_dots
from crdtsync.kernels.pure.varint import varint_decode

Clock = dict[int, int]
Images = list[bytes | None]


def part_check(
    count: int, keys: bytes, images: bytes, actors: int, stamp_last: int, depth_max: int, bytes_max: int
) -> tuple[list[int], list[int], bytes, bytes, bool]:
    """Validate every byte of a chunk like `rows_unpack`. Raises ValueError.

    Returns:

    - for each actor in the chunk's table, the highest seq in any row (0 if none);
    - the indexes of the rows that need a full check, because the kernel cannot confirm that values and elements are
      canonical, that a G-Counter only grows, or that timestamps (`stamp_last`), nesting (`depth_max`) and sizes
      (`bytes_max`) are within their limits;
    - the first and the last row key, without a cell's actor;
    - whether the keys are strictly ascending, which rules out duplicates.
    """
    rows = rows_unpack(count, keys, images, actors)
    last, unclear, ascending, before = [0] * actors, [], True, b""
    for number, (key, image) in enumerate(rows):
        for actor, seq in decode_context(image)[0].items():
            last[actor] = max(last[actor], seq)
        if not _needs_no_full_check(key, decode(image), stamp_last, depth_max, bytes_max):
            unclear.append(number)
        ascending &= before < key
        before = key
    first, final = (_key_without_actor(*rows[0]), _key_without_actor(*rows[-1])) if rows else (b"", b"")
    return last, unclear, first, final, ascending


def records_check(
    column: bytes, actors: int, stamp_last: int, bytes_max: int
) -> tuple[list[int], list[bytes], int, int]:
    """Like `part_check`, for the `records` column. Raises ValueError.

    Returns the highest seq of each actor, the values that need a full check, and the number and the unpacked size of
    the rows that the records stand for.
    """
    last, unclear, count, size = [0] * actors, list[bytes](), 0, 0
    for prefix, record in column_records(column):
        actor, fields = record_fields(prefix, record)
        names = {field.name for field in fields}
        if actor >= actors or fields[0].stamp > stamp_last or not len(names) == len(fields) <= SENT_FIELDS_MAX:
            raise ValueError(MALFORMED)
        if map_prefix(prefix) != prefix or not all(map(_is_name, [prefix[:-2], *names])):
            raise ValueError(MALFORMED)
        last[actor] = max(last[actor], fields[-1].seq)
        unclear += [field.payload for field in fields if not is_plain(field.payload, bytes_max)]
        count, size = count + len(fields), size + rows_size(listing_rows([(prefix, record)]))
    return last, unclear, count, size


def _is_name(name: bytes) -> bool:
    return len(name) <= NAME_MAX and 0 not in name and _is_text(name)


def part_distinct(count: int, images: bytes, records: bytes = b"") -> bool:
    """Return whether no dot belongs to more than one row, given these columns of a validated chunk."""
    dots, at = list[tuple[int, int]](), 0
    for _ in range(count):
        start = at
        length, at = varint_decode(images, at)
        if length > len(images) - at:
            raise ValueError(f"image is cut off at offset {start}")
        dots += row_log_dots(images[at : at + length])
        at += length
    for _, image in listing_rows(list(column_records(records))):
        dots += row_log_dots(image)
    return len(set(dots)) == len(dots)


def _key_without_actor(key: bytes, image: bytes) -> bytes:
    return key[:-TAIL] if image[0] == CELL else key


def _needs_no_full_check(key: bytes, image: Image, stamp_last: int, depth_max: int, bytes_max: int) -> bool:
    at, fields = key.index(0) + 1, 0
    while key[at] == ord("m"):
        at, fields = key.index(0, at + 1) + 1, fields + 1
    if fields > depth_max or key[at] in EXTENSIONS:
        return False
    if image.kind == PRESENCE:
        return key[at] == ord("f") or is_plain(key[at + 1 :], bytes_max)
    if image.kind == VALUES:
        return all(is_plain(payload, bytes_max) for _, payload in image.live.values())
    if image.kind == LATEST:
        latest = image.latest
        return latest.stamp <= stamp_last and (latest.payload is None or is_plain(latest.payload, bytes_max))
    return key[at] == ord("p") or image.cell.n == 0


def is_plain(value: bytes, bytes_max: int) -> bool:
    """Return whether `value` is canonical MessagePack for None, a bool, a number, a string or bytes."""
    if not 0 < len(value) <= bytes_max:
        return False
    tag, size = value[0], len(value) - 1
    if tag < 0x80 or tag >= 0xE0 or tag in (0xC0, 0xC2, 0xC3):
        return size == 0
    if 0xA0 <= tag <= 0xBF:
        return size == tag - 0xA0 and _is_text(value[1:])
    if tag in _TEXTS or tag in _BINARIES:
        width, least = (_TEXTS if tag in _TEXTS else _BINARIES)[tag]
        length = int.from_bytes(value[1 : 1 + width], "big")
        if size < width or size - width != length or length < least:
            return False
        return tag in _BINARIES or _is_text(value[1 + width :])
    if tag in _UNSIGNED:
        width, least = _UNSIGNED[tag]
        return size == width and int.from_bytes(value[1:], "big") >= least
    if tag in _SIGNED:
        width, most = _SIGNED[tag]
        return size == width and int.from_bytes(value[1:], "big", signed=True) < most
    if tag == 0xCB and size == 8:
        bits = int.from_bytes(value[1:], "big")
        return bits != 1 << 63 and bits & (1 << 63) - 1 <= 0x7FF << 52  # neither -0.0 nor a NaN
    return False


# Lead byte -> (width of the length or number, the value closest to zero that needs this width).
_TEXTS = {0xD9: (1, 32), 0xDA: (2, 1 << 8), 0xDB: (4, 1 << 16)}
_BINARIES = {0xC4: (1, 0), 0xC5: (2, 1 << 8), 0xC6: (4, 1 << 16)}
_UNSIGNED = {0xCC: (1, 1 << 7), 0xCD: (2, 1 << 8), 0xCE: (4, 1 << 16), 0xCF: (8, 1 << 32)}
_SIGNED = {0xD0: (1, -(1 << 5)), 0xD1: (2, -(1 << 7)), 0xD2: (4, -(1 << 15)), 0xD3: (8, -(1 << 31))}


def _is_text(data: bytes) -> bool:
    try:
        data.decode()
    except UnicodeDecodeError:
        return False
    return True


def part_rows(count: int, keys: bytes, images: bytes, mapping: list[int]) -> tuple[list[bytes], list[bytes]]:
    """Return the keys and rows of a validated chunk, with actor positions remapped to local indexes."""
    rows = rows_remap(rows_unpack(count, keys, images, len(mapping)), mapping)
    return [key for key, _ in rows], [image for _, image in rows]


def rows_merge(
    keys: list[bytes], current: Images, incoming: list[bytes], clock: Clock, ids: Sequence[int], alarm: int
) -> tuple[list[bytes], list[bytes], Images, int, list[int], list[int]]:
    """Apply `row_join` to columns of rows.

    Returns:

    - the keys, new versions and previous versions of the rows that change, which may be the arguments themselves;
    - how many of those are registers whose incoming timestamp exceeds `alarm`;
    - the input indexes of changed registers with a conflict (`row_conflict`);
    - the input indexes of changed rows that suggest equivocation: one dot with two contents, or an actor that
      regresses.
    """
    if not len(keys) == len(current) == len(incoming):
        raise ValueError("lists differ in length")
    changed, images, before = list[bytes](), list[bytes](), Images()
    skewed, conflicts, suspects = 0, list[int](), list[int]()
    for number, (key, old, image) in enumerate(zip(keys, current, incoming, strict=True)):
        new = row_join(old, image, clock, ids)
        if new is None:
            continue
        changed.append(key)
        images.append(new)
        before.append(old)
        inc = decode(image)
        skewed += inc.kind == LATEST and inc.latest.stamp > alarm
        if old is not None:
            if row_conflict(old, image):
                conflicts.append(number)
            if _is_suspect(decode(old), inc):
                suspects.append(number)
    return changed, images, before, skewed, conflicts, suspects


def _is_suspect(mine: Image, theirs: Image) -> bool:
    if mine.kind == LATEST:
        one, other = sorted((mine.latest, theirs.latest), key=lambda latest: latest.seq)
        if one.actor != other.actor:
            return False
        return one != other if one.seq == other.seq else one.stamp >= other.stamp
    if mine.kind == CELL:
        older, newer = sorted((mine.cell, theirs.cell), key=lambda cell: cell.seq)
        if older.seq == newer.seq and (older.start, older.p, older.n) != (newer.start, newer.p, newer.n):
            return True
        if older.start == newer.start and (newer.p < older.p or newer.n < older.n):
            return True
        bases = (older.base_p, older.base_n) != (newer.base_p, newer.base_n)
        return older.base_seq > 0 and older.base_seq == newer.base_seq and bases
    if mine.kind == VALUES:
        dots = [{actor: seq for actor, (seq, _) in image.live.items()} for image in (mine, theirs)]
        return dots[0] == dots[1] and mine.live != theirs.live
    return False


def pairs_pack(
    keys: list[bytes], images: Images, head: bytes = b"", records: dict[bytes, bytes] | None = None
) -> bytes:
    """Append key, row, key, row, ... to `head` as MessagePack array items. None marks a row that was removed.

    Packed `records` follow the rows, in the same form.
    """
    if len(keys) != len(images):
        raise ValueError("lists differ in length")
    pairs = [*zip(keys, images, strict=True), *(records or {}).items()]
    return head + b"".join(_binary(item) for pair in pairs for item in pair)


def _binary(data: bytes | None) -> bytes:
    if data is None:
        return b"\xc0"
    size = len(data)
    if size < 1 << 8:
        return b"\xc4" + size.to_bytes(1, "big") + data
    return (b"\xc5" + size.to_bytes(2, "big") if size < 1 << 16 else b"\xc6" + size.to_bytes(4, "big")) + data
