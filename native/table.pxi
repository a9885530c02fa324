# Encoding and reading the row table's entries. Contract: crdtsync/kernels/pure/table.py.

cdef enum:
    PLAIN_MAX = 506
    PREFIX = 4
    KEY_MAX = 511  # LMDB's limit
    LOG_KEY = 16
    ENTRY_HEAD = 6  # bytes of the two lengths before a packed entry
    # Less work keeps the GIL, because getting it back from a busy thread takes far longer.
    ROWS_WITHOUT_GIL = 2000
    BYTES_WITHOUT_GIL = 1 << 20


cdef struct DirtyRow:
    # A row to encode. The `data` of an absent string is NULL.
    BlockText rowkey
    BlockText image
    BlockText old
    BlockText long_key  # the physical key, if the row key is too long to be part of it


def table_rows(uint32_t number, list rows not None, dict origin not None, changes, physical):
    cdef _RowEncoder encoder = _RowEncoder(number, changes)
    encoder.gather(rows, origin, physical)
    if encoder.count >= ROWS_WITHOUT_GIL or encoder.size >= BYTES_WITHOUT_GIL:
        with nogil:
            encoder.encode_all()
    else:
        encoder.encode_all()
    return encoder.more, encoder.tombstones, encoder.size, encoder.digest()


@cython.final
@cython.internal
cdef class _RowEncoder:
    # One call of `table_rows`. It owns all the bytes that it points to, whatever other threads do with the arguments.
    cdef uint32_t number
    cdef Entries put, log, marks, gone, stale, alive
    cdef list owned
    cdef DirtyRow* rows
    cdef Py_ssize_t count
    cdef long long more, tombstones, size
    cdef Hash added, taken_away
    cdef Buffer hashed

    def __cinit__(self, uint32_t number, changes):
        open_buffer(&self.hashed)
        self.number, self.owned = number, []
        self.put, self.log, self.marks = <Entries?>changes[0], <Entries?>changes[1], <Entries?>changes[2]
        self.gone, self.stale, self.alive = <Entries?>changes[3], <Entries?>changes[4], <Entries?>changes[5]

    def __dealloc__(self):
        close_buffer(&self.hashed)
        PyMem_RawFree(self.rows)

    cdef int gather(self, list rows, dict origin, physical) except -1:
        cdef Py_ssize_t at, count = PyList_GET_SIZE(rows)
        cdef bytes rowkey, image, long_key
        cdef DirtyRow* row
        self.rows = <DirtyRow*>PyMem_RawMalloc((count + 1) * sizeof(DirtyRow))
        if self.rows == NULL:
            raise MemoryError
        for at in range(count):
            if at % DICT_PROBES == 0 and PyDict_GET_SIZE(origin):
                hint_origins(origin, rows, at)
            rowkey, image = rows[at]
            if rowkey is None:
                raise TypeError("row key must be bytes")
            long_key = None
            if PyBytes_GET_SIZE(rowkey) > PLAIN_MAX:
                long_key = physical(self.number, rowkey)
                if not PREFIX <= len(long_key) <= KEY_MAX:
                    raise ValueError("a physical key has 4 to 511 bytes")
            row = &self.rows[at]
            self.own(&row.rowkey, rowkey)
            self.own(&row.image, image)
            self.own(&row.old, origin.get(rowkey) if PyDict_GET_SIZE(origin) else None)
            self.own(&row.long_key, long_key)
            if image is not None:
                self.size += row.rowkey.size + row.image.size
        self.count = count
        return 0

    cdef inline int own(self, BlockText* text, bytes data) except -1:
        text.data, text.size = NULL, 0
        if data is not None:
            self.owned.append(data)
            text[0] = block_text(data)
        return 0

    cdef int encode_all(self) except -1 nogil:
        cdef Py_ssize_t at
        for at in range(self.count):
            self.encode(&self.rows[at])
        return 0

    cdef int encode(self, const DirtyRow* row) except -1 nogil:
        cdef Key key
        cdef Image new_row, old_row
        cdef bint is_dead = False, was_dead = False
        make_key(&key, self.number, row)
        empty_image(&new_row, PRESENCE)
        empty_image(&old_row, PRESENCE)
        if row.image.data != NULL:
            parse_at(row.image.data, row.image.size, &new_row)
            is_dead = dead(&new_row)
            if not is_dead:
                add_row_hash(&self.added, &self.hashed, row.rowkey, &new_row)
            self.more += 1
        if row.old.data != NULL:
            parse_at(row.old.data, row.old.size, &old_row)
            was_dead = dead(&old_row)
            if not was_dead:
                add_row_hash(&self.taken_away, &self.hashed, row.rowkey, &old_row)
            self.more -= 1
            add_log_entries(&old_row, &new_row, &key, False, self.stale)
        if row.image.data != NULL:
            put_row(self.put, &key, row.rowkey, row.image)
            add_log_entries(&new_row, &old_row, &key, True, self.log)
        else:
            put_key(self.gone, &key)
        if is_dead and not was_dead:
            self.tombstones += 1
            put_key(self.marks, &key)
        elif was_dead and not is_dead:
            self.tombstones -= 1
            put_key(self.alive, &key)
        return 0

    cdef object digest(self):
        cdef uint64_t high = self.added.high - self.taken_away.high - (self.added.low < self.taken_away.low)
        cdef uint64_t low = self.added.low - self.taken_away.low
        return <object>high << 64 | <object>low


def table_slices(dict rows not None, Py_ssize_t size):
    cdef Py_ssize_t position = 0, count = 0, total = PyDict_GET_SIZE(rows)
    while count < total:
        if PyDict_GET_SIZE(rows) != total:
            raise RuntimeError("dictionary changed size during iteration")
        some = next_rows(rows, &position, max(size, 1))
        if not some:
            return
        count += len(some)
        yield some


cdef list next_rows(dict rows, Py_ssize_t* position, Py_ssize_t most):
    """Return the next items of a large dict. Their cache misses overlap, unlike those of its iterator."""
    cdef PyObject* key
    cdef PyObject* image
    cdef Py_ssize_t ahead = position[0], at
    cdef list found = []
    for at in range(-DICT_PROBES, most):
        if PyDict_Next(rows, &ahead, &key, &image):
            hint_object(key)
            hint_object(image)
        if at >= 0:
            if not PyDict_Next(rows, position, &key, &image):
                break
            found.append(row_pair(<object>key, <object>image))
    return found


cdef int hint_origins(dict origin, list rows, Py_ssize_t first) except -1:
    """Prefetch the entries in `origin` of the next rows."""
    cdef Py_hash_t hashes[DICT_PROBES]
    cdef unsigned char which[DICT_PROBES]
    cdef const dict_entry* entries[DICT_PROBES]
    cdef Py_ssize_t at, count = min(<Py_ssize_t>DICT_PROBES, PyList_GET_SIZE(rows) - first)
    for at in range(count):
        hashes[at], which[at] = hash(rows[first + at][0]), <unsigned char>at
    dict_probe(<PyObject*>origin, hashes, which, count, entries)
    return 0


cdef struct Key:
    # The physical key of a row in the table.
    unsigned char data[KEY_MAX]
    Py_ssize_t size


cdef void make_key(Key* key, uint32_t number, const DirtyRow* row) noexcept nogil:
    if row.long_key.data != NULL:
        key.size = row.long_key.size
        memcpy(key.data, row.long_key.data, key.size)
        return
    key.size = PREFIX + row.rowkey.size
    big32(key.data, number)
    memcpy(key.data + PREFIX, row.rowkey.data, row.rowkey.size)


cdef int put_key(Entries out, const Key* key) except -1 nogil:
    cdef Fresh at
    out.make(key.size, 0, &at)
    memcpy(at.key, key.data, key.size)
    return 0


cdef int put_row(Entries out, const Key* key, BlockText rowkey, BlockText image) except -1 nogil:
    """Add a row with its checksummed value."""
    cdef Fresh at
    cdef Py_ssize_t size = image.size, long = rowkey.size
    cdef Py_ssize_t head = 5 if long <= PLAIN_MAX else 9 + long
    out.make(key.size, head + size, &at)
    memcpy(at.key, key.data, key.size)
    at.value[4] = long > PLAIN_MAX
    if long > PLAIN_MAX:
        set32(at.value + 5, <uint32_t>long)
        memcpy(at.value + 9, rowkey.data, long)
    memcpy(at.value + head, image.data, size)
    set32(at.value, crc32(crc32(0, key.data, key.size), at.value + 4, head + size - 4))
    return 0


cdef inline uint64_t log_seq(const Image* row, uint64_t actor) noexcept nogil:
    """Return the seq under which an actor's log indexes a row, or 0."""
    if row.size == 0:
        return 0
    if row.kind == LATEST:
        return row.latest.seq if row.latest.actor == actor else 0
    return context_of(row, actor)


cdef int add_log_entries(
    const Image* row, const Image* other, const Key* key, bint with_value, Entries out
) except -1 nogil:
    """Add log keys for the maximal events of `row` that `other` lacks. `with_value` points them to `key`."""
    cdef Walk walk
    if row.kind == LATEST:
        if log_seq(other, row.latest.actor) != row.latest.seq:
            add_log_entry(row.latest.actor, row.latest.seq, key, with_value, out)
        return 0
    walk = walk_context(row)
    while step(&walk):
        if log_seq(other, walk.actor) != walk.seq:
            add_log_entry(walk.actor, walk.seq, key, with_value, out)
    return 0


cdef int add_log_entry(uint64_t actor, uint64_t seq, const Key* key, bint with_value, Entries out) except -1 nogil:
    cdef Fresh at
    out.make(LOG_KEY, key.size if with_value else 0, &at)  # the crc replaces the key's 4-byte bucket number
    memcpy(at.key, key.data, PREFIX)
    big32(at.key + 4, <uint32_t>actor)
    big32(at.key + 8, <uint32_t>(seq >> 32))
    big32(at.key + 12, <uint32_t>(seq & <uint64_t>0xFFFFFFFF))
    if with_value:
        set32(at.value, crc32(crc32(0, at.key, LOG_KEY), key.data, key.size))
        memcpy(at.value + 4, key.data + PREFIX, key.size - PREFIX)
    return 0


cdef inline void big32(unsigned char* at, uint32_t value) noexcept nogil:
    at[0] = value >> 24
    at[1] = value >> 16 & 0xFF
    at[2] = value >> 8 & 0xFF
    at[3] = value & 0xFF


def pairs_take(pairs not None, Py_ssize_t most, Py_ssize_t size):
    cdef list taken = []
    if most <= 0 or size <= 0:
        return taken, True
    for pair in pairs:
        key, value = pair
        taken.append(pair)
        most -= 1
        size -= len(key) + len(value)
        if most == 0 or size <= 0:
            return taken, True
    return taken, False


def entries_pack(Entries entries not None, Py_ssize_t start, Py_ssize_t stop):
    cdef Py_ssize_t number, size = 0
    cdef Entry* entry
    cdef unsigned char* at
    start, stop = max(start, 0), min(stop, entries.size)
    for number in range(start, stop):
        entry = &entries.entries[number]
        if entry.key > 0xFFFF:
            raise ValueError("a key is too long")
        size += ENTRY_HEAD + <Py_ssize_t>entry.key + entry.value
    packed = PyBytes_FromStringAndSize(NULL, size)
    at = <unsigned char*>PyBytes_AS_STRING(packed)
    for number in range(start, stop):
        entry = &entries.entries[number]
        at[0] = entry.key & 0xFF
        at[1] = entry.key >> 8
        set32(at + 2, entry.value)
        size = <Py_ssize_t>entry.key + entry.value
        memcpy(at + ENTRY_HEAD, entries.data + entry.at, size)
        at += ENTRY_HEAD + size
    return packed


def entries_unpack(bytes packed not None, Entries entries not None):
    cdef const unsigned char* at = <const unsigned char*>PyBytes_AS_STRING(packed)
    cdef Py_ssize_t left = PyBytes_GET_SIZE(packed), key, value
    cdef Fresh fresh
    while left:
        if left < ENTRY_HEAD:
            raise ValueError("an entry is truncated")
        key, value = at[0] | at[1] << 8, get32(at + 2)
        left -= ENTRY_HEAD + key + value
        if left < 0:
            raise ValueError("an entry is truncated")
        entries.make(key, value, &fresh)
        memcpy(fresh.key, at + ENTRY_HEAD, key + value)
        at += ENTRY_HEAD + key + value


def table_read(list pairs not None, Py_ssize_t most, list rows not None):
    cdef Py_ssize_t number = 0, size, length
    cdef bytes key, value
    cdef const unsigned char* at
    cdef const unsigned char* data
    for key, value in pairs:
        if key is None or value is None:
            raise TypeError("keys and values must be bytes")
        size, length = PyBytes_GET_SIZE(key), PyBytes_GET_SIZE(value)
        at, data = <const unsigned char*>PyBytes_AS_STRING(key), <const unsigned char*>PyBytes_AS_STRING(value)
        if length < 6 or size < PREFIX or size >= most or data[4] != 0:
            break
        if get32(data) != crc32(crc32(0, at, size), data + 4, length - 4):
            break
        rows.append(row_pair(
            PyBytes_FromStringAndSize(<const char*>at + PREFIX, size - PREFIX),
            PyBytes_FromStringAndSize(<const char*>data + 5, length - 5),
        ))
        number += 1
    return number


cdef inline tuple row_pair(bytes key, bytes image):
    """Return a (key, row) tuple that the garbage collector does not track: it holds only bytes, and there are many."""
    cdef tuple pair = (key, image)
    PyObject_GC_UnTrack(<void*>pair)
    return pair


def row_read(uint32_t number, bytes rowkey not None, bytes value not None):
    return checked_image(number, rowkey, value)


cdef bytes checked_image(uint32_t number, bytes rowkey, bytes value):
    """Return the encoded row in a table value, or None if it is corrupt or has a long key."""
    cdef unsigned char head[PREFIX]
    cdef Py_ssize_t length = PyBytes_GET_SIZE(value)
    cdef const unsigned char* data = <const unsigned char*>PyBytes_AS_STRING(value)
    cdef uint32_t crc
    if length < 6 or PyBytes_GET_SIZE(rowkey) > PLAIN_MAX or data[4] != 0:
        return None
    big32(head, number)
    crc = crc32(0, head, PREFIX)
    crc = crc32(crc, <const unsigned char*>PyBytes_AS_STRING(rowkey), PyBytes_GET_SIZE(rowkey))
    if get32(data) != crc32(crc, data + 4, length - 4):
        return None
    return PyBytes_FromStringAndSize(<const char*>data + 5, length - 5)


def log_read(list pairs not None, Py_ssize_t most, list rowkeys not None):
    cdef Py_ssize_t number = 0, size, length
    cdef bytes key, value
    cdef const unsigned char* at
    cdef const unsigned char* data
    for key, value in pairs:
        if key is None or value is None:
            raise TypeError("keys and values must be bytes")
        size, length = PyBytes_GET_SIZE(key), PyBytes_GET_SIZE(value)
        at, data = <const unsigned char*>PyBytes_AS_STRING(key), <const unsigned char*>PyBytes_AS_STRING(value)
        if size < PREFIX or length < 4 or length >= most:
            break
        # The row's physical key is the entry's bucket prefix plus the rest of the value. The crc covers both.
        if get32(data) != crc32(crc32(crc32(0, at, size), at, PREFIX), data + 4, length - 4):
            break
        rowkeys.append(PyBytes_FromStringAndSize(<const char*>data + 4, length - 4))
        number += 1
    return number
