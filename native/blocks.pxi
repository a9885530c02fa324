# Adjacent entries of the row table, packed into one LMDB value. Contract: crdtsync/kernels/pure/blocks.py.

cdef enum:
    BLOCK_HEAD = 6
    BLOCK_FIXED = 12
    BLOCK_KEY_MAX = 511
    BLOCK_PREFETCH = 768  # the usual size of a block's offsets and keys
    MERGED_WITHOUT_GIL = 256 << 10  # bytes; less work keeps the GIL, since getting it back takes longer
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


cdef inline int text_order(BlockText x, BlockText y) noexcept nogil:
    return compared(x.data, x.size, y.data, y.size)


cdef inline BlockText block_string(const Block* block, size_t number) noexcept nogil:
    cdef BlockText found
    cdef const unsigned char* at = block.data + BLOCK_HEAD + 2 * number
    found.data = block.data + get16(at)
    found.size = (block.size if number == 2 + 2 * block.count else get16(at + 2)) - get16(at)
    return found


cdef bint block_open(Block* block, const unsigned char* data, size_t size) noexcept nogil:
    """Return whether a block is intact. If so, all its strings lie inside it."""
    cdef size_t count, number, covered, disorder = 0
    cdef const unsigned char* offsets = data + BLOCK_HEAD
    if size < BLOCK_FIXED:
        return False
    count = get16(data + 4)
    if size < BLOCK_FIXED + 4 * count or get16(offsets) != BLOCK_FIXED + 4 * count:
        return False
    for number in range(2 + 2 * count):
        disorder |= get16(offsets + 2 * number) > get16(offsets + 2 * number + 2)
    if disorder or get16(offsets + 4 + 4 * count) > size:
        return False
    covered = get16(offsets + 2 * (KEY_STRINGS + count)) if count else size
    block.data, block.size, block.count = data, size, count
    return get32(data) == crc32(0, data + 4, covered - 4)


def block_head(bytes block not None):
    cdef Block held
    if not block_open(&held, block_text(block).data, PyBytes_GET_SIZE(block)):
        raise ValueError(BLOCK_MALFORMED)
    return block_bytes(block_string(&held, LOW_STRING)), block_bytes(block_string(&held, HIGH_STRING)), held.count


@cython.final
cdef class BlockCursor:
    cdef object cursor, move, value, fault, correct
    cdef bytearray snapshot_closed, file_closed
    cdef object view  # owns the block's memory, or refers to LMDB's mapping
    cdef bytes stop
    cdef Block block
    cdef bint loaded
    cdef size_t at

    def __cinit__(self, cursor, tuple closed not None, fault, correct=bytes):
        self.snapshot_closed, self.file_closed = closed
        if len(self.snapshot_closed) != 1 or len(self.file_closed) != 1:
            raise ValueError("each flag must be one byte")
        self.cursor, self.move, self.value, self.fault = cursor, cursor.set_range, cursor.value, fault
        self.correct = correct

    def get(self, bytes key not None):
        if not self.seek(key):
            return None
        return block_bytes(block_string(&self.block, KEY_STRINGS + self.block.count + self.at))

    def set_range(self, bytes start not None, bytes stop=None):
        self.seek(start)
        self.stop = stop
        return self.current()

    def key(self):
        return self.full_key() if self.current() else b""

    def rows(self, Py_ssize_t most, Py_ssize_t size, Py_ssize_t key_max):
        cdef list found = []
        cdef unsigned char[BLOCK_KEY_MAX] key
        cdef BlockText prefix, suffix, value
        cdef Py_ssize_t length
        while PyList_GET_SIZE(found) < most and size > 0 and self.current():
            prefix, suffix = block_string(&self.block, PREFIX_STRING), block_string(&self.block, KEY_STRINGS + self.at)
            value = block_string(&self.block, KEY_STRINGS + self.block.count + self.at)
            length = prefix.size + suffix.size
            if length < PREFIX or length >= key_max or length > BLOCK_KEY_MAX or value.size < 6 or value.data[4] != 0:
                break
            memcpy(key, prefix.data, prefix.size)
            memcpy(key + prefix.size, suffix.data, suffix.size)
            if get32(value.data) != crc32(crc32(0, key, length), value.data + 4, value.size - 4):
                break
            self.at += 1
            size -= length + <Py_ssize_t>value.size
            found.append(row_pair(
                PyBytes_FromStringAndSize(<const char*>key + PREFIX, length - PREFIX),
                PyBytes_FromStringAndSize(<const char*>value.data + 5, value.size - 5),
            ))
        return found

    def iternext(self):
        return self

    def __iter__(self):
        return self

    def __next__(self):
        if not self.current():
            raise StopIteration
        cdef bytes key = self.full_key()
        cdef bytes value = block_bytes(block_string(&self.block, KEY_STRINGS + self.block.count + self.at))
        self.at += 1
        return key, value

    cdef inline int check_open(self) except -1:
        """Call it before reading the block, and again after anything that lets another thread run."""
        if PyByteArray_AS_STRING(self.snapshot_closed)[0] or PyByteArray_AS_STRING(self.file_closed)[0]:
            raise self.fault("its snapshot is closed")
        return 0

    cdef bytes full_key(self):
        cdef BlockText prefix = block_string(&self.block, PREFIX_STRING)
        cdef BlockText suffix = block_string(&self.block, KEY_STRINGS + self.at)
        cdef bytes key = PyBytes_FromStringAndSize(NULL, prefix.size + suffix.size)
        memcpy(PyBytes_AS_STRING(key), prefix.data, prefix.size)
        memcpy(PyBytes_AS_STRING(key) + prefix.size, suffix.data, suffix.size)
        return key

    cdef inline bint holds(self, BlockText key) noexcept:
        cdef BlockText low = block_string(&self.block, LOW_STRING), high = block_string(&self.block, HIGH_STRING)
        return (not low.size or text_order(key, low) > 0) and (not high.size or text_order(key, high) <= 0)

    cdef inline int beside_prefix(self, BlockText* key) noexcept:
        """Compare a key with all keys of the block. If it has their prefix, remove that from it and return 0."""
        cdef BlockText prefix = block_string(&self.block, PREFIX_STRING)
        cdef int order = compared(key.data, min(key.size, prefix.size), prefix.data, prefix.size)
        if order == 0:
            key.data, key.size = key.data + prefix.size, key.size - prefix.size
        return order

    cdef bint seek(self, bytes key) except -1:
        """Move to where the key is or would be in its block. Return whether it is there."""
        cdef BlockText text = block_text(key)
        cdef size_t end, middle
        cdef int order
        self.check_open()
        if not (self.loaded and self.holds(text)):
            self.find_block(key)
        order = self.beside_prefix(&text)
        self.at, end = self.block.count if order > 0 else 0, 0 if order else self.block.count
        while self.at < end:
            middle = (self.at + end) // 2
            order = text_order(block_string(&self.block, KEY_STRINGS + middle), text)
            if order == 0:
                self.at = middle
                return True
            if order < 0:
                self.at = middle + 1
            else:
                end = middle
        return False

    cdef int find_block(self, bytes key) except -1:
        cdef bytes stem = key if PyBytes_GET_SIZE(key) <= BLOCK_KEY_MAX else key[:BLOCK_KEY_MAX]
        self.loaded = False
        if self.move(stem):
            self.load()
            if stem is not key and not text_order(block_string(&self.block, HIGH_STRING), block_text(stem)):
                self.load_next()
        elif self.cursor.first():
            raise self.fault(BLOCK_MISPLACED)
        else:
            self.block.data, self.block.size, self.block.count = block_text(BLOCK_EMPTY).data, 0, 0
        if not self.holds(block_text(key)):
            raise self.fault(BLOCK_MISPLACED)
        self.loaded = True
        return 0

    cdef int load(self) except -1:
        cdef Py_buffer* buffer
        cdef Py_ssize_t at
        self.view = self.value()
        self.check_open()
        if type(self.view) is not memoryview:
            self.view = memoryview(self.view)
        buffer = PyMemoryView_GET_BUFFER(self.view)
        for at in range(64, min(buffer.len, BLOCK_PREFETCH), 64):
            hint(<const char*>buffer.buf + at)
        if block_open(&self.block, <const unsigned char*>buffer.buf, buffer.len):
            return 0
        cdef bytes copy = bytes(self.correct(PyBytes_FromStringAndSize(<const char*>buffer.buf, buffer.len)))
        self.view = copy
        if not block_open(&self.block, block_text(copy).data, PyBytes_GET_SIZE(copy)):
            raise self.fault(BLOCK_MALFORMED)
        return 0

    cdef int load_next(self) except -1:
        cdef bytes high = block_bytes(block_string(&self.block, HIGH_STRING))
        self.loaded = False
        if not self.cursor.next():
            raise self.fault(BLOCK_MISPLACED)
        self.load()
        if text_order(block_string(&self.block, LOW_STRING), block_text(high)):
            raise self.fault(BLOCK_MISPLACED)
        return 0

    cdef bint current(self) except -1:
        """Return whether the cursor is at an entry, after moving past the end of a block."""
        cdef BlockText high, stop
        cdef int order
        self.check_open()
        if not self.loaded:
            return False
        while self.at == self.block.count:
            high = block_string(&self.block, HIGH_STRING)
            if not high.size or (self.stop is not None and text_order(block_text(self.stop), high) <= 0):
                return False
            self.load_next()
            self.loaded, self.at = True, 0
        if self.stop is None:
            return True
        stop = block_text(self.stop)
        order = self.beside_prefix(&stop)
        return order > 0 if order else text_order(block_string(&self.block, KEY_STRINGS + self.at), stop) < 0
