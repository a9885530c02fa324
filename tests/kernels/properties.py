"""What must hold for the kernels on any bytes, valid or not. The property tests and the fuzz targets share this.

A row is valid if `row_dead` accepts it. test_codec.py lists what that must refuse, and `check_row` shows that all which
it accepts is canonical.
"""

import pytest

from crdtsync import kernels
from crdtsync.kernels import CELL, LATEST, PRESENCE, VALUES
from crdtsync.rows.images import COUNT_MAX, Image, Latest, decode, encode
from tests.kernels.encodings import raw
from tests.kernels.merging import merged, remapped

KEY = b"k\0p\0\0\0\1"  # long enough for a row of any kind


class Ids:
    """A different id for every actor index, in an order that differs from theirs."""

    def __getitem__(self, actor):
        return actor * 0x9E3779B97F4A7C15 % 2**64


def or_refusal(kernel, *arguments):
    """Return a kernel's result, or None if it raises one of the two errors that are allowed for bad input."""
    try:
        return kernel(*arguments)
    except (ValueError, OverflowError):
        return None


def is_valid(image):
    return or_refusal(kernels.row_dead, image) is not None


def covers(clock, dots):
    return all(seq <= clock.get(actor, 0) for actor, seq in dots)


def check_refusal(kernel, *arguments):
    with pytest.raises(ValueError):
        kernel(*arguments)


def check_row(image, clock):
    """All readers refuse an invalid row, and agree about a valid one."""
    rows = [(KEY, image)]
    assert kernels.rows_size(rows) == len(KEY + image)
    if (context := or_refusal(kernels.row_context, image)) is None:  # these read only the context
        check_refusal(kernels.row_covered, image, clock)
        check_refusal(kernels.rows_actors, rows)
        check_refusal(kernels.rows_beyond, rows, clock)
    else:
        assert kernels.row_covered(image, clock) == covers(clock, context) == (kernels.rows_beyond(rows, clock) < 0)
        assert kernels.rows_actors(rows) == set(dict(context)) and kernels.row_kind(image) == image[0]
    readers = {VALUES: kernels.row_payloads, LATEST: kernels.row_latest, CELL: kernels.row_cell_value}
    if not is_valid(image):
        for reader in (kernels.row_log_dots, kernels.row_live_dots, kernels.row_cell, *readers.values()):
            check_refusal(reader, image)
        check_refusal(kernels.rows_digest, rows)
        check_refusal(kernels.rows_newer, rows, clock)
        check_refusal(kernels.rows_pack, rows, dict(enumerate(range(9))))
        return
    row, live = decode(image), kernels.row_live_dots(image)
    assert encode(row) == image and covers(row.context, live)
    for kind, reader in readers.items():
        assert (or_refusal(reader, image) is not None) == (kind == row.kind)
    cell = row.cell
    assert row.kind != CELL or kernels.row_cell_value(image) == cell.p - cell.n - cell.base_p + cell.base_n
    assert row.kind != VALUES or kernels.row_payloads(image) == sorted(payload for _, payload in row.live.values())
    is_dead = {LATEST: row.latest.payload is None, CELL: cell.base_seq == cell.seq}.get(row.kind, not live)
    assert kernels.row_dead(image) == is_dead == (kernels.rows_digest(rows) == 0)
    logged = live if row.kind == LATEST else context
    assert kernels.row_log_dots(image) == logged
    assert kernels.rows_newer(rows, clock) == ([] if covers(clock, logged) else rows)


def check_operations(image):
    """An operation refuses a row that it cannot follow, and otherwise adds its event and replaces the body."""
    row = decode(image) if is_valid(image) else Image(-1, {})
    cell = row.cell
    for actor, seq in ((0, 900), (1, 2), (3, 900)):
        context = {**row.context, actor: seq}
        own_seq = seq if actor == cell.owner else cell.seq
        reset = cell._replace(seq=own_seq, base_seq=own_seq, base_p=cell.p, base_n=cell.n)
        expiring, deleted = Latest(2**64 - 1, actor, seq, b"", 2**63), Latest(5, actor, seq, None, 0)
        operations = [
            (kernels.presence_add, (), Image(PRESENCE, context, {actor: (seq, b"")})),
            (kernels.presence_remove, (), Image(PRESENCE, context)),
            (kernels.values_set, (b"v",), Image(VALUES, context, {actor: (seq, b"v")})),
            (kernels.values_set, (None,), Image(VALUES, context)),
            (kernels.latest_set, (2**64 - 1, b"", 2**63), Image(LATEST, context, latest=expiring)),
            (kernels.latest_set, (5, None), Image(LATEST, context, latest=deleted)),
            (kernels.cell_reset, (), Image(CELL, context, cell=reset)),
        ]
        for up, down in ((COUNT_MAX, 1), (3, 2**62)):
            added = cell._replace(seq=seq, p=cell.p + up, n=cell.n + down)
            is_allowed = actor == cell.owner and max(added.p, added.n) <= COUNT_MAX
            operations.append((kernels.cell_add, (up, down), Image(CELL, context, cell=added) if is_allowed else None))
        for operation, arguments, after in operations:
            follows = after is not None and after.kind == row.kind and seq > row.context.get(actor, 0)
            assert or_refusal(operation, image, actor, seq, *arguments) == (encode(after) if follows else None)


def check_joins(x, y, clock):
    """Invalid and mismatched rows do not join. Others give a valid row that has seen the events of both."""
    ids = Ids()
    if not (is_valid(x) and is_valid(y)):
        check_refusal(kernels.row_conflict, x, y)
    if not (is_valid(x) and is_valid(y) and x[0] == y[0] and decode(x).cell.owner == decode(y).cell.owner):
        check_refusal(kernels.row_repair, x, y, ids)
        check_refusal(kernels.row_join, x, y, {}, ids)
        check_refusal(merged, [x], [y], {}, ids, 5)
        assert or_refusal(kernels.row_join, x, y, clock, ids) is None
        return
    joined, mine, theirs = kernels.row_repair(x, y, ids), decode(x), decode(y)
    assert decode(joined).context == dict(sorted([*mine.context.items(), *theirs.context.items()]))
    assert kernels.row_repair(x, x, ids) == kernels.row_repair(None, x, ids) == x
    assert kernels.row_repair(joined, y, ids) == joined == (kernels.row_join(x, y, {}, ids) or x)
    # Invented rows may give one dot two payloads, of which each side keeps its own.
    swapped = kernels.row_repair(y, x, ids)
    assert kernels.row_live_dots(swapped) == kernels.row_live_dots(joined)
    assert swapped == joined or x[0] in (VALUES, LATEST)
    has_seen = covers(mine.context, kernels.row_live_dots(y)) or covers(theirs.context, kernels.row_live_dots(x))
    assert kernels.row_conflict(x, y) == (x[0] == LATEST and not has_seen)
    current, incoming = [x, None, y], [y, y, x]
    each = [kernels.row_join(*pair, clock, ids) for pair in zip(current, incoming, strict=True)]
    assert merged(current, incoming, clock, ids, 5)[1] == [image for image in each if image]
    assert all(is_valid(image) for image in each if image)
    assert not covers(clock, theirs.context.items()) or each[:2] == [None, None]


def check_columns(count, keys, images, actors):
    """Return a chunk's rows, or None if it is refused. Both of its validators agree, and it holds only valid rows."""
    rows = or_refusal(kernels.rows_unpack, count, keys, images, actors)
    checked = or_refusal(kernels.part_check, count, keys, images, actors, 4, 1, 100)
    only_keys = or_refusal(kernels.keys_unpack, count, keys, actors)
    assert (rows is None) == (checked is None)
    if rows is None:
        return None
    assert only_keys == [key for key, _ in rows]
    assert raw(*(raw(len(image), image) for _, image in rows)) == images
    contexts = [decode(image).context for _, image in rows]
    assert all(actor < actors for context in contexts for actor in context)
    assert checked[0] == [max((context.get(actor, 0) for context in contexts), default=0) for actor in range(actors)]
    assert checked[4] == (only_keys == sorted(set(only_keys)))
    dots = [dot for _, image in rows for dot in kernels.row_log_dots(image)]
    assert kernels.part_distinct(count, images) == (len(set(dots)) == len(dots))
    mapping = list(range(actors, 0, -1))
    moved = remapped(rows, mapping)
    assert list(kernels.part_rows(count, keys, images, mapping).pairs()) == moved
    assert kernels.keys_remap(only_keys, mapping) == [key for key, _ in moved]
    assert kernels.rows_digest(moved) == kernels.rows_digest(rows)
    repacked = kernels.rows_pack(moved, {actor: position for position, actor in enumerate(mapping)})
    assert kernels.rows_unpack(count, *repacked, actors) == rows
    return rows
