# Frames that hold one small push. Building and reading protobuf objects would take longer than applying the push.
#
# If a function returns None, `transport/wire.py` uses protobuf, which otherwise gives the same results.

cdef enum:  # protobuf tags, which are (field number << 3 | wire type); see proto/replication.proto
    FRAME_MESSAGE = 0x0A
    MESSAGE_PART = 0x42
    PART_TRANSFER = 0x08
    PART_BUCKET = 0x12
    PART_PUSH = 0x18
    PART_NODE = 0x22
    PART_START = 0x28
    PART_BASE = 0x3A
    PART_ROWS = 0x42
    PART_LAST = 0x48
    PART_TARGET = 0x52
    PART_FLOOR = 0x5A
    PART_STAMP_FLOOR = 0x60
    CLOCK_ACTORS = 0x0A
    CLOCK_SEQS = 0x12
    ROWS_ACTORS = 0x0A
    ROWS_COUNT = 0x10
    ROWS_KEYS = 0x1A
    ROWS_IMAGES = 0x22

cdef enum:
    FRAME_BUCKET_BYTES = 64
    FRAME_NODE_BYTES = 255


def push_pack(
    transfer, str bucket not None, str node not None, start, dict base not None, dict target not None,
    dict floor not None, stamp_floor, tuple actors not None, count, bytes keys not None, bytes images not None,
):
    """Return the frame of a push with these fields of Part and PackedRows, and no others.

    Raises TypeError, ValueError or OverflowError if a value does not fit its field.
    """
    cdef Buffer out
    cdef Py_ssize_t message, part, rows
    open_buffer(&out)
    try:
        message = frame_open(&out, FRAME_MESSAGE)
        part = frame_open(&out, MESSAGE_PART)
        frame_put_number(&out, PART_TRANSFER, u64(transfer))
        frame_put_bytes(&out, PART_BUCKET, bucket.encode())
        frame_put_number(&out, PART_PUSH, 1)
        frame_put_bytes(&out, PART_NODE, node.encode())
        frame_put_number(&out, PART_START, u64(start))
        frame_put_clock(&out, PART_BASE, base)
        frame_put_number(&out, PART_LAST, 1)
        frame_put_clock(&out, PART_TARGET, target)
        frame_put_clock(&out, PART_FLOOR, floor)
        frame_put_number(&out, PART_STAMP_FLOOR, u64(stamp_floor))
        rows = frame_open(&out, PART_ROWS)
        frame_put_actors(&out, ROWS_ACTORS, actors)
        frame_put_number(&out, ROWS_COUNT, u64(count))
        frame_put_bytes(&out, ROWS_KEYS, keys)
        frame_put_bytes(&out, ROWS_IMAGES, images)
        frame_close(&out, rows)
        frame_close(&out, part)
        frame_close(&out, message)
        return taken(&out)
    finally:
        close_buffer(&out)


def push_unpack(bytes frame not None, Py_ssize_t actors_max):
    """Return the arguments with which `push_pack` made a frame.

    Return None for a frame with other fields or another order, for a push without rows, and for anything invalid.
    """
    cdef Cursor whole = over(frame, 0), message, part, rows
    cdef uint64_t start, count
    try:
        if not frame_enter(&whole, FRAME_MESSAGE, &message) or not frame_enter(&message, MESSAGE_PART, &part):
            return None
        transfer = frame_take_number(&part, PART_TRANSFER)
        bucket = frame_take_name(&part, PART_BUCKET, FRAME_BUCKET_BYTES)
        if frame_take_number(&part, PART_PUSH) != 1:
            return None
        node = frame_take_name(&part, PART_NODE, FRAME_NODE_BYTES)
        start = frame_take_number(&part, PART_START)
        base = frame_take_clock(&part, PART_BASE, actors_max)
        if start >> 63 or frame_take_number(&part, PART_LAST) != 1:
            return None
        target = frame_take_clock(&part, PART_TARGET, actors_max)
        floor = frame_take_clock(&part, PART_FLOOR, actors_max)
        stamp_floor = frame_take_number(&part, PART_STAMP_FLOOR)
        if not frame_enter(&part, PART_ROWS, &rows):
            return None
        actors = frame_take_actors(&rows, actors_max)
        count = frame_take_number(&rows, ROWS_COUNT)
        keys = frame_take_bytes(&rows, ROWS_KEYS)
        images = frame_take_bytes(&rows, ROWS_IMAGES)
    except ValueError:
        return None
    if rows.at != whole.end or not 0 < count <= <uint64_t>len(keys) // 2:  # each cursor ends within the one around it
        return None
    return transfer, bucket, node, start, base, target, floor, stamp_floor, actors, count, keys, images


cdef Py_ssize_t frame_open(Buffer* out, unsigned char tag) except -1:
    """Begin a field whose length is not known yet. Return the argument for `frame_close`."""
    reserve(out, 1 + VARINT_MAX)
    put_byte(out, tag)
    out.size += VARINT_MAX
    return out.size


cdef void frame_close(Buffer* out, Py_ssize_t content) noexcept:
    set_count(out, content - VARINT_MAX, VARINT_MAX, out.size - content)


cdef int frame_put_number(Buffer* out, unsigned char tag, uint64_t number) except -1:
    if number:
        reserve(out, 1 + VARINT_MAX)
        put_byte(out, tag)
        put(out, number)
    return 0


cdef int frame_put_bytes(Buffer* out, unsigned char tag, bytes data) except -1:
    cdef Py_ssize_t size = PyBytes_GET_SIZE(data)
    reserve(out, 1 + VARINT_MAX + size)
    put_byte(out, tag)
    put(out, size)
    put_bytes(out, <const unsigned char*>PyBytes_AS_STRING(data), size)
    return 0


cdef int frame_put_actors(Buffer* out, unsigned char tag, object actors) except -1:
    """Write actor ids as a packed field of fixed64."""
    cdef Py_ssize_t field
    cdef uint64_t number
    cdef int i
    if actors:
        field = frame_open(out, tag)
        for actor in actors:
            number = u64(actor)
            reserve(out, 8)
            for i in range(8):
                put_byte(out, number >> 8 * i & 0xFF)
        frame_close(out, field)
    return 0


cdef int frame_put_clock(Buffer* out, unsigned char tag, dict clock) except -1:
    cdef Py_ssize_t field, seqs
    if clock:
        field = frame_open(out, tag)
        frame_put_actors(out, CLOCK_ACTORS, clock)
        seqs = frame_open(out, CLOCK_SEQS)
        for seq in clock.values():
            reserve(out, VARINT_MAX)
            put(out, u64(seq))
        frame_close(out, seqs)
        frame_close(out, field)
    return 0


cdef int frame_enter(Cursor* outer, unsigned char tag, Cursor* inner) except -1:
    """Point `inner` at the content of the next field and pass over it, if it has this tag. Return whether it has."""
    cdef uint64_t size
    inner.data, inner.at, inner.end = outer.data, outer.at, outer.at
    if outer.at == outer.end or outer.data[outer.at] != tag:
        return False
    outer.at += 1
    take(outer, &size)
    if size > <uint64_t>(outer.end - outer.at):
        fail(b"field is cut off", outer.at)
    inner.at = outer.at
    inner.end = outer.at = outer.at + <Py_ssize_t>size
    return True


cdef uint64_t frame_take_number(Cursor* cursor, unsigned char tag) except? 0:
    cdef uint64_t number = 0
    if cursor.at < cursor.end and cursor.data[cursor.at] == tag:
        cursor.at += 1
        take(cursor, &number)
    return number


cdef bytes frame_take_bytes(Cursor* cursor, unsigned char tag):
    cdef Cursor field
    frame_enter(cursor, tag, &field)
    return PyBytes_FromStringAndSize(<const char*>field.data + field.at, field.end - field.at)


cdef str frame_take_name(Cursor* cursor, unsigned char tag, Py_ssize_t bytes_max):
    cdef Cursor field
    frame_enter(cursor, tag, &field)
    if not 0 < field.end - field.at <= bytes_max or memchr(field.data + field.at, 0, field.end - field.at) != NULL:
        fail(b"invalid name", field.at)
    return PyUnicode_DecodeUTF8(<const char*>field.data + field.at, field.end - field.at, NULL)


cdef int frame_enter_actors(Cursor* outer, unsigned char tag, Cursor* actors, Py_ssize_t actors_max) except -1:
    frame_enter(outer, tag, actors)
    if (actors.end - actors.at) % 8 or (actors.end - actors.at) // 8 > actors_max:
        fail(b"invalid list of actors", actors.at)
    return 0


cdef uint64_t frame_next_actor(Cursor* actors) noexcept:
    cdef uint64_t actor = 0
    cdef int i
    for i in range(8):
        actor |= <uint64_t>actors.data[actors.at + i] << 8 * i
    actors.at += 8
    return actor


cdef tuple frame_take_actors(Cursor* rows, Py_ssize_t actors_max):
    """Read a chunk's actor table, which must ascend."""
    cdef Cursor actors
    cdef uint64_t actor, before = 0
    cdef list found = []
    frame_enter_actors(rows, ROWS_ACTORS, &actors, actors_max)
    while actors.at < actors.end:
        actor = frame_next_actor(&actors)
        if actor <= before:
            fail(b"actors do not ascend", actors.at)
        found.append(actor)
        before = actor
    return tuple(found)


cdef dict frame_take_clock(Cursor* part, unsigned char tag, Py_ssize_t actors_max):
    cdef Cursor field, actors, seqs
    cdef uint64_t actor, seq
    cdef Py_ssize_t entries = 0
    cdef dict clock = {}
    frame_enter(part, tag, &field)
    frame_enter_actors(&field, CLOCK_ACTORS, &actors, actors_max)
    frame_enter(&field, CLOCK_SEQS, &seqs)
    while actors.at < actors.end:
        actor = frame_next_actor(&actors)
        take(&seqs, &seq)
        if actor == 0 or seq == 0 or seq >> 63:
            fail(b"event is out of range", seqs.at)
        clock[actor] = seq
        entries += 1
    if len(clock) != entries or seqs.at != seqs.end or field.at != field.end:
        fail(b"invalid version vector", field.at)
    return clock
