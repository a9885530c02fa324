# Reading a database of blocks. blocks.pxi describes them.


@cython.final
cdef class BlockCursor:
    """Reads the entries of a database of blocks, with the method names of py-lmdb's cursor.

    It keeps the last block that it read, so nearby keys cost no call to LMDB. It reads that block in LMDB's mapping,
    without a copy.
    """
    cdef object cursor, move, value, fault, correct
    cdef bytearray snapshot_closed, file_closed
    cdef object view  # owns the block's memory, or refers to LMDB's mapping
    cdef bytes stop
    cdef Block block
    cdef bint loaded
    cdef size_t at  # the current item
    cdef Py_ssize_t inner  # if that is packed, the current one of its entries
    cdef Opened opened  # the packed item number `opened_at`
    cdef Py_ssize_t opened_at  # -1: none
    cdef unsigned char[BLOCK_KEY_MAX] opened_key

    def __cinit__(self, cursor, tuple closed not None, fault, correct=bytes):
        """`cursor` is py-lmdb's. One of the two `closed` bytes must be set before its transaction or file is closed.

        `fault` returns the exception to raise for a problem. `correct` returns what to read instead of a corrupt block.
        """
        self.snapshot_closed, self.file_closed = closed
        if len(self.snapshot_closed) != 1 or len(self.file_closed) != 1:
            raise ValueError("each flag must be one byte")
        self.cursor, self.move, self.value, self.fault = cursor, cursor.set_range, cursor.value, fault
        self.correct, self.opened_at = correct, -1

    def get(self, bytes key not None):
        """Return the value of a key, or None. It moves the cursor."""
        return self.value_bytes() if self.seek(key) else None

    def set_range(self, bytes start not None, bytes stop=None):
        """Move to the first key with start <= key < stop, and return whether there is one."""
        self.seek(start)
        self.stop = stop
        return self.current()

    def key(self):
        """Return the current key, or b"" at the end."""
        return self.full_key() if self.current() else b""

    def rows(self, Py_ssize_t most, Py_ssize_t size, Py_ssize_t key_max, bint packed=False, dict clock=None):
        """Move over up to `most` entries, stopping once they total `size` bytes, and return them decoded as rows.

        Like `table_read`, it stops at an entry that is corrupt, or whose key has `key_max` bytes or more. With
        `packed`, it returns a listing (see record_chunks.pxi), with a packed record for each entry that allows it. With
        `clock`, it passes over the rows that `rows_newer` would drop, which count for neither limit. It still returns
        the last of every PASSED_MAX consecutive ones, which bounds the time of a call.
        """
        cdef list found = []
        cdef Entries listing = Entries() if packed else None
        cdef unsigned char[BLOCK_KEY_MAX] room
        cdef BlockItem item
        cdef BlockText rowkey, image
        cdef bytes field
        cdef Py_ssize_t passed = 0
        cdef bint may_pass
        cdef Known known
        open_known(&known, clock)
        while most > 0 and size > 0 and self.current():
            if packed and (record := self.take_record(key_max)) is not None:
                listing.put(record[0], record[1])
                most, size = most - 1, size - unpacked_size(listing, listing.size - 1)
                continue
            may_pass, field, image = clock is not None and passed + 1 < PASSED_MAX, None, text_from(NULL, 0)
            if self.is_packed():
                item.key = self.inner_key(room)
                if not has_intact_rows(&self.opened):
                    break
                if not (may_pass and knows(&known, self.opened.actor, self.opened.fields[self.inner].seq)):
                    field = field_image(&self.opened, self.inner)
                    image = block_text(field)
            elif not (self.read_stored(room, &item) and is_plain_row(item.key, item.value)):
                break
            elif not may_pass or is_newer(&known, item.value.data + 5, item.value.size - 5):
                image = text_from(item.value.data + 5, item.value.size - 5)
            if <Py_ssize_t>item.key.size >= key_max:
                break
            self.advance()
            if image.data == NULL:
                passed += 1
                continue
            passed, most, size = 0, most - 1, size - <Py_ssize_t>(item.key.size + 5 + image.size)
            rowkey = text_from(item.key.data + PREFIX, item.key.size - PREFIX)
            if packed:
                put_pair(listing, rowkey, image)
            else:
                found.append(row_pair(block_bytes(rowkey), block_bytes(image) if field is None else field))
        return listing if packed else found

    cdef tuple take_record(self, Py_ssize_t key_max):
        """Move past the current item and return it, if it is unread, in range and can be a packed record."""
        if self.inner or not self.is_packed() or key_max <= PREFIX + FIELD_KEY_MAX:
            return None
        self.open_item()
        if self.stop is not None and text_order(self.opened.item.key, block_text(self.stop)) >= 0:
            return None
        record = record_of_entry(&self.opened) if has_intact_rows(&self.opened) else None
        self.at += record is not None
        return record

    def iternext(self):
        """Return an iterator over the pairs from the current one on, which is the cursor itself."""
        return self

    def __iter__(self):
        return self

    def __next__(self):
        if not self.current():
            raise StopIteration
        cdef bytes key = self.full_key(), value = self.value_bytes()
        self.advance()
        return key, value

    cdef inline int check_open(self) except -1:
        """Call it before reading the block, and again after anything that lets another thread run."""
        if PyByteArray_AS_STRING(self.snapshot_closed)[0] or PyByteArray_AS_STRING(self.file_closed)[0]:
            raise self.fault("its snapshot is closed")
        return 0

    cdef inline bint read_stored(self, unsigned char* room, BlockItem* item) noexcept:
        """Read the current item as it is stored, and write its key to `room`. False: the key is too long."""
        cdef BlockText prefix = block_string(&self.block, PREFIX_STRING)
        cdef BlockText suffix = block_string(&self.block, KEY_STRINGS + self.at)
        if prefix.size + suffix.size > BLOCK_KEY_MAX:
            return False
        memcpy(room, prefix.data, prefix.size)
        memcpy(room + prefix.size, suffix.data, suffix.size)
        item.key = text_from(room, prefix.size + suffix.size)
        item.value = block_string(&self.block, KEY_STRINGS + self.block.count + self.at)
        item.shape, item.fresh, item.source, item.place = block_shape(&self.block, self.at), False, 0, 0
        return True

    cdef inline bint is_packed(self) noexcept:
        return block_shape(&self.block, self.at).size > 0

    cdef int open_item(self) except -1:
        """Fill `opened` from the current item, which is packed."""
        cdef BlockItem item
        self.opened_at = -1
        if not (self.read_stored(self.opened_key, &item) and open_packed(&item, &self.opened)):
            raise self.fault(BLOCK_MALFORMED)
        self.opened_at = self.at
        return 0

    cdef inline BlockText inner_key(self, unsigned char* room) except *:
        """Return the key of the current entry, which is packed, and write it to `room`. This fills `opened`."""
        if self.opened_at != <Py_ssize_t>self.at:
            self.open_item()
        return text_from(room, set_entry_key(room, &self.opened.item, self.opened.fields, self.opened.count, self.inner))

    cdef inline void advance(self) noexcept:
        """Move past the current entry, which has been read."""
        if self.opened_at == <Py_ssize_t>self.at and self.inner + 1 < self.opened.count:
            self.inner += 1
        else:
            self.at, self.inner = self.at + 1, 0

    cdef bytes value_bytes(self):
        cdef unsigned char[BLOCK_KEY_MAX] room
        if not self.is_packed():
            return block_bytes(block_string(&self.block, KEY_STRINGS + self.block.count + self.at))
        cdef BlockText key = self.inner_key(room)
        cdef size_t size = entry_size(&self.opened, self.inner)
        cdef bytes value = PyBytes_FromStringAndSize(NULL, size)
        set_entry_value(<unsigned char*>PyBytes_AS_STRING(value), size, &self.opened, self.inner, key)
        return value

    cdef bytes full_key(self):
        cdef unsigned char[BLOCK_KEY_MAX] room
        if self.is_packed():
            return block_bytes(self.inner_key(room))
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
        self.inner = 0
        while self.at < end:
            middle = (self.at + end) // 2
            order = text_order(block_string(&self.block, KEY_STRINGS + middle), text)
            if order == 0:
                self.at = middle
                return self.seek_inside(key) if self.is_packed() else True
            if order < 0:
                self.at = middle + 1
            else:
                end = middle
        return self.at < self.block.count and self.is_packed() and self.seek_inside(key)

    cdef bint seek_inside(self, bytes key) except -1:
        """Continue `seek` in the current item, which is packed. Its last entry is not below the key."""
        cdef unsigned char[BLOCK_KEY_MAX] room
        cdef int order
        while (order := text_order(self.inner_key(room), block_text(key))) < 0:
            self.inner += 1
        return order == 0

    cdef bint has_more_than(self, size_t most, bytes prefix) except -1:
        """Return True only if over `most` entries from the current one on start with `prefix`; else stay where it is.

        It counts whole blocks, and reads none of their entries. The current key must not be below `prefix`.
        """
        cdef size_t count = 0
        cdef BlockText high
        cdef bytes key = None
        for _ in range(BLOCKS_AHEAD_MAX):
            high = block_string(&self.block, HIGH_STRING)
            if not starts_with(high.data, high.size, text_of(prefix), PyBytes_GET_SIZE(prefix)):
                break
            count += self.block.count - self.at
            if count > most:
                return True
            if key is None:
                key = self.full_key()
            self.load_next()
            self.loaded, self.at, self.inner = True, 0, 0
        if key is not None:
            self.seek(key)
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
        self.opened_at = -1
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
        cdef unsigned char[BLOCK_KEY_MAX] room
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
        if order > 0 if order else text_order(block_string(&self.block, KEY_STRINGS + self.at), stop) < 0:
            return True
        return self.is_packed() and text_order(self.inner_key(room), block_text(self.stop)) < 0


cdef inline bytes field_image(const Opened* opened, Py_ssize_t number):
    """Return the encoded row of a field. Requires `has_intact_rows`."""
    cdef bytes image = PyBytes_FromStringAndSize(NULL, register_size(opened.actor, &opened.fields[number]))
    set_register(<unsigned char*>PyBytes_AS_STRING(image), opened.actor, &opened.fields[number])
    return image
