# Blocks: adjacent entries of the row table, packed into one LMDB value.
#
#     u32 crc; u16 n; (3 + 2n) x u16 offset; shapes; low; high; prefix; n key suffixes; n values
#
# Each offset is where one of the strings starts. A string ends where the next one starts, and the last at the end of
# the block. The crc covers everything between itself and the values, which have checksums of their own.
#
# `shapes` is empty unless the block has a packed entry (see packed_entries.pxi). It then has n x u16, the offset of
# each entry's shape or 0, and each distinct shape once, after its length as u16. Only the kernels of blocks see packed
# entries: a merge packs the entries that it adds, and unpacks those among which a change falls, and a cursor reads them
# unpacked.
#
# A block holds all keys with low < key <= high. An empty `low` or `high` is no bound. Each block's `low` is the `high`
# of the one before it, so a lookup that arrives at the wrong block notices that, and does not report a key as missing.

cdef enum:
    BLOCK_HEAD = 6
    BLOCK_FIXED = 12
    BLOCK_KEY_MAX = 511
    BLOCK_PREFETCH = 768  # the usual size of a block's offsets and keys
    MERGED_WITHOUT_GIL = 256 << 10  # bytes; less work keeps the GIL, since getting it back takes longer
    PASSED_MAX = 32  # a scan for newer rows examines up to this many for each that it may return
    BLOCKS_AHEAD_MAX = 16  # the most blocks that a cursor counts the entries of
    BLOCK_SIZE_MIN = 256
    BLOCK_SIZE_MAX = 32768
    LOW_STRING = 0  # the numbers of a block's strings
    HIGH_STRING = 1
    PREFIX_STRING = 2
    KEY_STRINGS = 3

cdef str BLOCK_MALFORMED = "a block of entries fails its checksum"
cdef str BLOCK_MISPLACED = "a block of entries is missing or out of place"
cdef str BLOCK_DISORDERED = "a block's keys are out of order"
cdef bytes BLOCK_EMPTY = bytes(BLOCK_FIXED)  # as a block without entries or bounds: its strings are empty


cdef struct BlockText:
    const unsigned char* data
    size_t size


cdef struct Block:
    const unsigned char* data
    size_t size
    size_t count


cdef struct BlockItem:
    BlockText key
    BlockText value
    BlockText shape  # empty unless the entry is packed
    bint fresh  # the running merge has added or unpacked it
    int source  # if the running merge has unpacked it, the kind of the packed entry: its checksum needs no check
    size_t place  # while its block is built: where its shape is among the block's shapes


cdef inline size_t get16(const unsigned char* at) noexcept nogil:
    return <size_t>at[0] | <size_t>at[1] << 8


cdef inline void set16(unsigned char* at, size_t value) noexcept nogil:
    at[0] = value & 0xFF
    at[1] = value >> 8


cdef inline BlockText block_text(bytes text) noexcept:
    cdef BlockText found
    found.data, found.size = <const unsigned char*>PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text)
    return found


cdef inline bytes block_bytes(BlockText text):
    return PyBytes_FromStringAndSize(<const char*>text.data, text.size)


cdef inline BlockText key_in(Entries entries, Py_ssize_t number) noexcept:
    """Return the key of an entry. It is valid until the next entry is added."""
    return text_from(entries.data + entries.entries[number].at, entries.entries[number].key)


cdef inline BlockText value_in(Entries entries, Py_ssize_t number) noexcept:
    """Like `key_in`, for the value."""
    cdef const Entry* entry = &entries.entries[number]
    return text_from(entries.data + entry.at + entry.key, entry.value)


cdef inline int put_pair(Entries entries, BlockText key, BlockText value) except -1:
    cdef Fresh at
    entries.make(key.size, value.size, &at)
    memcpy(at.key, key.data, key.size)
    memcpy(at.value, value.data, value.size)
    return 0


cdef inline int text_order(BlockText x, BlockText y) noexcept nogil:
    return compared(x.data, x.size, y.data, y.size)


cdef inline BlockText block_string(const Block* block, size_t number) noexcept nogil:
    cdef BlockText found
    cdef const unsigned char* at = block.data + BLOCK_HEAD + 2 * number
    found.data = block.data + get16(at)
    found.size = (block.size if number == 2 + 2 * block.count else get16(at + 2)) - get16(at)
    return found


cdef inline bint has_shapes(const Block* block) noexcept nogil:
    return get16(block.data + BLOCK_HEAD) != BLOCK_FIXED + 4 * block.count


cdef inline BlockText block_shape(const Block* block, size_t number) noexcept nogil:
    cdef size_t at = get16(block.data + BLOCK_FIXED + 4 * block.count + 2 * number) if has_shapes(block) else 0
    return text_from(block.data + at + 2, get16(block.data + at) if at else 0)


cdef bint shapes_fit(const Block* block) noexcept nogil:
    """Return whether each shape lies between the offsets of the shapes and the strings."""
    cdef size_t first = BLOCK_FIXED + 6 * block.count, end = get16(block.data + BLOCK_HEAD), number, at, checked = 0
    if end < first:
        return False
    for number in range(block.count):
        at = get16(block.data + BLOCK_FIXED + 4 * block.count + 2 * number)
        if at and at != checked:
            if at < first or at + 2 > end or not 0 < get16(block.data + at) <= end - at - 2:
                return False
            checked = at
    return True


cdef bint block_open(Block* block, const unsigned char* data, size_t size) noexcept nogil:
    """Return whether a block is intact. If so, all its strings lie inside it."""
    cdef size_t count, number, covered, disorder = 0
    cdef const unsigned char* offsets = data + BLOCK_HEAD
    if size < BLOCK_FIXED:
        return False
    count = get16(data + 4)
    if size < BLOCK_FIXED + 4 * count or get16(offsets) < BLOCK_FIXED + 4 * count:
        return False
    for number in range(2 + 2 * count):
        disorder |= get16(offsets + 2 * number) > get16(offsets + 2 * number + 2)
    if disorder or get16(offsets + 4 + 4 * count) > size:
        return False
    covered = get16(offsets + 2 * (KEY_STRINGS + count)) if count else size
    block.data, block.size, block.count = data, size, count
    return get32(data) == crc32(0, data + 4, covered - 4) and (not has_shapes(block) or shapes_fit(block))


def block_head(bytes block not None):
    """Verify a block. Return its bounds and its number of entries, of which a packed one is one. Raises ValueError."""
    cdef Block held
    if not block_open(&held, block_text(block).data, PyBytes_GET_SIZE(block)):
        raise ValueError(BLOCK_MALFORMED)
    return block_bytes(block_string(&held, LOW_STRING)), block_bytes(block_string(&held, HIGH_STRING)), held.count
