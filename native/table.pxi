# Encoding and reading the row table's entries: checksummed rows, log entries and tombstone marks.
#
# The format is specified in docs/reference/store-format.md, "Row table".

cdef enum:
    PLAIN_MAX = 506
    PREFIX = 4
    KEY_MAX = 511  # LMDB's limit
    LOG_KEY = 16
    ENTRY_HEAD = 6  # bytes of the two lengths before a packed entry
    # Rows that are gathered with the GIL, in about a millisecond, and then encoded without it. Smaller slices would spend
    # most of their time waiting to get the GIL back.
    SLICE_ROWS = 12000
    # Less work keeps the GIL, because getting it back from a busy thread takes far longer.
    ROWS_WITHOUT_GIL = 2000
    BYTES_WITHOUT_GIL = 1 << 20


cdef struct DirtyRow:
    # A row to encode, as owned references to bytes. NULL: there is none.
    PyObject* rowkey
    PyObject* image
    PyObject* old
    PyObject* long_key  # the physical key, if the row key is too long to be part of it


def table_rows(uint32_t number, dict rows not None, dict origin not None, changes, physical):
    """Add the changes that store `rows` in bucket `number`. `origin` has the versions now in the table.

    `changes` is a TableChanges, and `physical` returns the physical key for a row key that is too long. Returns the
    change in the number of rows, the change in the number of tombstones, the bytes of keys and rows written, and the
    change in the digest modulo 2^128. `rows` must not change meanwhile; it releases the GIL.
    """
    cdef _RowEncoder encoder = _RowEncoder(number, changes)
    cdef Py_ssize_t position = 0, total = PyDict_GET_SIZE(rows)
    while encoder.gather(rows, &position):
        encoder.complete(origin, physical)
        if encoder.count >= ROWS_WITHOUT_GIL or encoder.gathered_bytes >= BYTES_WITHOUT_GIL:
            with nogil:
                encoder.encode_all()
        else:
            encoder.encode_all()
        encoder.release()
        if PyDict_GET_SIZE(rows) != total:
            raise RuntimeError("dictionary changed size during iteration")
        PyErr_CheckSignals()
    return encoder.more, encoder.tombstones, encoder.size, encoder.digest()


@cython.final
@cython.internal
cdef class _RowEncoder:
    # One call of `table_rows`. It owns the rows of the current slice, whatever other threads do with the dicts.
    cdef uint32_t number
    cdef Entries put, log, marks, gone, stale, alive
    cdef DirtyRow* rows
    cdef Py_ssize_t count, gathered_bytes
    cdef long long more, tombstones, size
    cdef Hash added, taken_away
    cdef Buffer hashed

    def __cinit__(self, uint32_t number, changes):
        open_buffer(&self.hashed)
        self.number = number
        self.put, self.log, self.marks = <Entries?>changes[0], <Entries?>changes[1], <Entries?>changes[2]
        self.gone, self.stale, self.alive = <Entries?>changes[3], <Entries?>changes[4], <Entries?>changes[5]
        self.rows = <DirtyRow*>PyMem_RawMalloc(SLICE_ROWS * sizeof(DirtyRow))
        if self.rows == NULL:
            raise MemoryError

    def __dealloc__(self):
        self.release()
        close_buffer(&self.hashed)
        PyMem_RawFree(self.rows)

    cdef int gather(self, dict rows, Py_ssize_t* position) except -1:
        """Take the next slice of a dict. Returns False at its end."""
        cdef PyObject* key
        cdef PyObject* image
        cdef Py_ssize_t ahead = position[0], at
        cdef DirtyRow* row
        self.gathered_bytes = 0
        for at in range(-DICT_PROBES, SLICE_ROWS):
            if PyDict_Next(rows, &ahead, &key, &image):  # so that the cache misses overlap
                hint(key)
                hint(image)
            if at < 0:
                continue
            if not PyDict_Next(rows, position, &key, &image):
                break
            if <object>key is None:
                raise TypeError("row key must be bytes")
            row = &self.rows[at]
            row.rowkey = row.image = row.old = row.long_key = NULL
            self.count += 1
            self.own(&row.rowkey, <object>key)
            self.own(&row.image, <object>image)
        return self.count > 0

    cdef int complete(self, dict origin, physical) except -1:
        """Add the rows' old versions and long keys."""
        cdef Py_ssize_t at
        cdef DirtyRow* row
        for at in range(self.count):
            row = &self.rows[at]
            if PyDict_GET_SIZE(origin):
                if at % DICT_PROBES == 0:
                    self.hint_origins(origin, at)
                self.own(&row.old, origin.get(<object>row.rowkey))
            if text_in(row.rowkey).size > PLAIN_MAX:
                self.own(&row.long_key, self.long_key_of(<object>row.rowkey, physical))
        return 0

    cdef bytes long_key_of(self, bytes rowkey, physical):
        cdef bytes long_key = physical(self.number, rowkey)
        if not PREFIX <= len(long_key) <= KEY_MAX:
            raise ValueError("a physical key has 4 to 511 bytes")
        return long_key

    cdef int hint_origins(self, dict origin, Py_ssize_t first) except -1:
        """Prefetch the entries in `origin` of the next rows."""
        cdef Py_hash_t hashes[DICT_PROBES]
        cdef unsigned char which[DICT_PROBES]
        cdef const dict_entry* entries[DICT_PROBES]
        cdef Py_ssize_t at, count = min(<Py_ssize_t>DICT_PROBES, self.count - first)
        for at in range(count):
            hashes[at], which[at] = hash(<object>self.rows[first + at].rowkey), <unsigned char>at
        dict_probe(<PyObject*>origin, hashes, which, count, entries)
        return 0

    cdef inline int own(self, PyObject** place, data) except -1:
        if data is None:
            return 0
        if type(data) is not bytes:
            raise TypeError("row keys and rows must be bytes")
        Py_INCREF(data)
        place[0] = <PyObject*>data
        self.gathered_bytes += PyBytes_GET_SIZE(data)
        return 0

    cdef void release(self) noexcept:
        cdef Py_ssize_t at
        for at in range(self.count):
            self.hint_row(at + DICT_PROBES)
            Py_XDECREF(self.rows[at].rowkey)
            Py_XDECREF(self.rows[at].image)
            Py_XDECREF(self.rows[at].old)
            Py_XDECREF(self.rows[at].long_key)
        self.count = 0

    cdef inline void hint_row(self, Py_ssize_t at) noexcept nogil:
        if at < self.count:
            hint(self.rows[at].rowkey)
            hint_object(self.rows[at].image)
            hint(self.rows[at].old)

    cdef int encode_all(self) except -1 nogil:
        cdef Py_ssize_t at
        cdef const DirtyRow* row
        for at in range(self.count):
            self.hint_row(at + 2 * AHEAD)
            if at + AHEAD < self.count:
                hint_start(text_in(self.rows[at + AHEAD].image))
                hint_start(text_in(self.rows[at + AHEAD].old))
            row = &self.rows[at]
            self.encode(text_in(row.rowkey), text_in(row.image), text_in(row.old), text_in(row.long_key))
        return 0

    cdef int encode(self, BlockText rowkey, BlockText image, BlockText old, BlockText long_key) except -1 nogil:
        cdef Key key
        cdef Image new_row, old_row
        cdef bint is_dead = False, was_dead = False
        make_key(&key, self.number, rowkey, long_key)
        empty_image(&new_row, PRESENCE)
        empty_image(&old_row, PRESENCE)
        if image.data != NULL:
            parse_at(image.data, image.size, &new_row)
            is_dead = dead(&new_row)
            if not is_dead:
                add_row_hash(&self.added, &self.hashed, rowkey, &new_row)
            self.more += 1
            self.size += rowkey.size + image.size
        if old.data != NULL:
            parse_at(old.data, old.size, &old_row)
            was_dead = dead(&old_row)
            if not was_dead:
                add_row_hash(&self.taken_away, &self.hashed, rowkey, &old_row)
            self.more -= 1
            add_log_entries(&old_row, &new_row, &key, False, self.stale)
        if image.data != NULL:
            put_row(self.put, &key, rowkey, image)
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


cdef extern from "Python.h":  # a bytes object never changes, so its owner may read it without the GIL
    bint is_owned_bytes "PyBytes_CheckExact"(PyObject* data) nogil
    const char* owned_bytes_data "PyBytes_AS_STRING"(PyObject* data) nogil
    Py_ssize_t owned_bytes_size "PyBytes_GET_SIZE"(PyObject* data) nogil


cdef inline BlockText text_in(PyObject* data) noexcept nogil:
    """Return the content of a bytes object. For NULL, its `data` is NULL."""
    cdef BlockText text
    text.data, text.size = NULL, 0
    if data != NULL:
        text.data, text.size = <const unsigned char*>owned_bytes_data(data), owned_bytes_size(data)
    return text


cdef inline void hint_start(BlockText text) noexcept nogil:
    """Prefetch the first cache lines of a text. The processor foresees the others."""
    cdef size_t at
    for at in range(0, min(text.size, <size_t>512), 64):
        hint(text.data + at + 63)


cdef struct Key:
    # The physical key of a row in the table.
    unsigned char data[KEY_MAX]
    Py_ssize_t size


cdef void make_key(Key* key, uint32_t number, BlockText rowkey, BlockText long_key) noexcept nogil:
    if long_key.data != NULL:
        key.size = long_key.size
        memcpy(key.data, long_key.data, key.size)
        return
    key.size = PREFIX + rowkey.size
    big32(key.data, number)
    memcpy(key.data + PREFIX, rowkey.data, rowkey.size)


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
    """Take up to `most` pairs, stopping once they total `size` bytes. Also returns whether there may be more."""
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
    """Concatenate the entries at indexes range(start, stop), each after its lengths. Raises ValueError."""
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
        entries.hint_ahead(number)
        at[0] = entry.key & 0xFF
        at[1] = entry.key >> 8
        set32(at + 2, entry.value)
        size = <Py_ssize_t>entry.key + entry.value
        memcpy(at + ENTRY_HEAD, entries.data + entry.at, size)
        at += ENTRY_HEAD + size
    return packed


def entries_unpack(bytes packed not None, Entries entries not None):
    """Add the output of `entries_pack` to `entries`. Raises ValueError."""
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
    """Decode pairs of the row table, append them to `rows`, and return their number.

    Stops at the first pair that is corrupt, or whose key has `most` bytes or more.
    """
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


cdef inline list untracked(list items):
    """Hide a long list of bytes or of `row_pair`s from the garbage collector, which would read every item."""
    PyObject_GC_UnTrack(<void*>items)
    return items


def row_read(uint32_t number, bytes rowkey not None, bytes value not None):
    """Return the encoded row in a table value of bucket `number`, or None if it is corrupt or has a long key."""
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
    """Append the row keys that entries of the table's log point to, and return their number.

    Stops at the first entry that is corrupt, or points to a physical key of `most` bytes or more.
    """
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
