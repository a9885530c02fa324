# The digest of live rows. It is a sum of hashes, so it is order-independent and can be updated incrementally.
#
# A row's hash covers (varint length, key without a cell's actor, content). The content omits actors and the context,
# because converged replicas have different actor indexes and may know different events that changed nothing.
#
#     PRESENCE  varint n, seqs of the live dots, ascending
#     VALUES    varint n, n x (seq, len, payload), ascending by (seq, payload)
#     LATEST    stamp, seq, expiry, len, payload
#     CELL      seq, p, n, base_p, base_n


def rows_digest(list rows not None):
    """Return the sum of xxh3_128 over the live rows, modulo 2^128. None and tombstones count as 0."""
    cdef Buffer out
    cdef Image row
    cdef bytes key, image
    cdef Hash total
    total.low = total.high = 0
    open_buffer(&out)
    try:
        for key, image in rows:
            if image is None:
                continue
            parse(image, &row)
            if dead(&row):
                continue
            if key is None:
                raise TypeError("row key must be bytes")
            add_row_hash(&total, &out, block_text(key), &row)
    finally:
        close_buffer(&out)
    return <object>total.high << 64 | <object>total.low


cdef inline int add_row_hash(Hash* total, Buffer* scratch, BlockText key, const Image* row) except -1 nogil:
    """Add the hash of a live row to `total`."""
    cdef Hash hash
    put_hashed(scratch, key, row)
    if scratch.size >= HASHED_LEAST:
        hash = xxh3_128(scratch.data, <uint64_t>scratch.size)
    else:
        hash_by_library(scratch, &hash)
    add_hash(total, hash)
    return 0


cdef inline void add_hash(Hash* total, Hash hash) noexcept nogil:
    total.low += hash.low
    total.high += hash.high + (total.low < hash.low)


cdef int hash_by_library(const Buffer* content, Hash* hash) except -1 with gil:
    cdef bytes hashed = _xxh3_128_digest(PyBytes_FromStringAndSize(<char*>content.data, content.size))
    hash.low = big_endian(hashed, 8)
    hash.high = big_endian(hashed, 0)
    return 0


cdef int fail_short_key() except -1 with gil:
    raise ValueError("row key of a cell is too short")


cdef inline uint64_t big_endian(bytes data, Py_ssize_t at) noexcept:
    cdef const unsigned char* byte = <const unsigned char*>PyBytes_AS_STRING(data) + at
    cdef uint64_t value = 0
    cdef int number
    for number in range(8):
        value = value << 8 | byte[number]
    return value


cdef int put_hashed(Buffer* out, BlockText key, const Image* row) except -1 nogil:
    """Write the hash input of one row: its key without a cell's actor, and its content."""
    cdef Py_ssize_t size = key.size
    if row.kind == CELL:
        if size < TAIL:
            return fail_short_key()
        size -= TAIL
    out.size = 0
    reserve(out, size + row.size + 6 * VARINT_MAX)
    put(out, <uint64_t>size)
    put_short(out, key.data, size)
    if row.kind == CELL:
        put(out, row.cell.seq)
        put(out, row.cell.p)
        put(out, row.cell.n)
        put(out, row.cell.base_p)
        put(out, row.cell.base_n)
    elif row.kind == LATEST:
        put(out, row.latest.stamp)
        put(out, row.latest.seq)
        put(out, row.latest.expiry)
        put(out, <uint64_t>row.latest.length)
        put_short(out, row.latest.payload, row.latest.length)
    else:
        put_dots(out, row)
    return 0


cdef int put_dots(Buffer* out, const Image* row) except -1 nogil:
    cdef Dots dots
    cdef Dot* dot
    cdef Py_ssize_t number
    collect_dots(&dots, walk_live(row))
    sort_dots(&dots, by_meaning)
    put(out, <uint64_t>dots.size)
    for number in range(dots.size):
        dot = &dots.items[number]
        put(out, dot.seq)
        if row.kind == VALUES:
            put(out, <uint64_t>dot.length)
            put_bytes(out, dot.payload, dot.length)
    free_dots(&dots)
    return 0
