# Applies one commit's changes to an LMDB database of blocks. See blocks.pxi for the blocks themselves.
#
# A block's LMDB key is its upper bound, so the first LMDB key at or after a key leads to the block that holds it.

cdef bytes BLOCK_LAST = b"\xff" * BLOCK_KEY_MAX  # the LMDB key of the block that has no upper bound

cdef enum:
    # Runs of adjacent blocks after which a commit counts as scattered. One with fewer may append, so blocks stay full.
    SCATTERED_RUNS = 64
    EVEN_PERCENT = 54  # of two blocks' bytes, the limit for each when they are evened out; above half, so two suffice


def blocks_write(cursor, Entries puts not None, Entries deletes not None, tuple limits not None, correct):
    """Apply sorted changes through py-lmdb's cursor. Return the LMDB keys that were put, and those to be deleted.

    Adjacent blocks are repacked together, so they stay full. Each LMDB key is put once: py-lmdb's verifier rejects a
    value that shrank within a transaction.

    `limits` has the size that blocks are filled to, and then the most puts, bytes of puts and adjacent blocks that are
    merged at once. Raises ValueError for a corrupt block, and what the cursor raises.
    """
    return _BlockWriter(cursor, puts, deletes, limits, correct).write()


@cython.final
@cython.internal
cdef class _BlockWriter:
    # One call of `blocks_write`.
    cdef object cursor, correct
    cdef Entries puts, deletes
    cdef _BlockMerge merger
    cdef Py_ssize_t size, slice_puts, slice_bytes, run_blocks
    cdef Py_ssize_t put, delete  # how many of each have been applied
    cdef Py_ssize_t runs  # of adjacent blocks that have been finished
    cdef list highs, held  # adjacent blocks that have yet to be stored, and their upper bounds
    cdef set stale  # LMDB keys that were read and have not been put again
    cdef list written
    cdef bytes low, high, block  # the block that was read last

    def __cinit__(self, cursor, Entries puts, Entries deletes, tuple limits, correct):
        self.cursor, self.puts, self.deletes, self.correct = cursor, puts, deletes, correct
        self.size, self.slice_puts, self.slice_bytes, self.run_blocks = limits
        if not BLOCK_SIZE_MIN <= self.size <= BLOCK_SIZE_MAX:
            raise ValueError("the size of a block is out of range")
        self.merger = _BlockMerge(puts, deletes)
        self.highs, self.held, self.stale, self.written = [], [], set(), []

    cdef tuple write(self):
        cdef Py_ssize_t put = 0, delete = 0
        cdef bytes key, low, high, block
        cdef bint is_begun  # a packed put reaches from the held blocks into the next
        while put < self.puts.size or delete < self.deletes.size:
            key = self.least(put, delete)
            is_begun = len(self.held) > 0 and compare_keys(key, self.last_high()) <= 0
            if is_begun:
                self.read_next(self.last_high())
            else:
                self.find(key)
            low, high, block = self.low, self.high, self.block
            if self.held and low != self.last_high():
                self.finish_run()
            elif self.held and not is_begun and (len(self.held) >= self.run_blocks or len(block) > self.size):
                self.apply()
                self.store(len(self.held) - 1)
            self.highs.append(high)
            self.held.append(block)
            self.stale.add(high or BLOCK_LAST)
            put, delete = entries_past(self.puts, put, high), entries_past(self.deletes, delete, high)
            PyErr_CheckSignals()
        if self.held:
            self.finish_run()
        return self.written, sorted(self.stale)

    cdef inline bytes last_high(self):
        return self.highs[len(self.highs) - 1]

    cdef bytes least(self, Py_ssize_t put, Py_ssize_t delete):
        """Return the lowest key of a put and a delete, of which at least one exists."""
        cdef unsigned char[BLOCK_KEY_MAX] room
        cdef BlockText first
        cdef Shape shape
        shape.text.size = 0
        if put < self.puts.size:
            item_of_put(self.puts, put, &shape, room, &first)
            if delete >= self.deletes.size or text_order(first, item_at(self.deletes, delete).key) <= 0:
                return block_bytes(first)
        return block_bytes(item_at(self.deletes, delete).key)

    cdef int find(self, bytes key) except -1:
        """Read the block that a key belongs to."""
        if self.cursor.set_range(key if PyBytes_GET_SIZE(key) <= BLOCK_KEY_MAX else key[:BLOCK_KEY_MAX]):
            self.read()
            if compare_keys(self.low, key) < 0 and (not self.high or compare_keys(key, self.high) <= 0):
                return 0
        elif not self.cursor.first():  # a new database
            self.low = self.high = b""
            self.block = blocks_merge([], self.puts, self.deletes, (0, 0, 0, 0), self.size)[0][1]
            return 0
        raise ValueError(BLOCK_MISPLACED)

    cdef int read_next(self, bytes bound) except -1:
        """Read the block after the one with this upper bound."""
        if self.cursor.set_key(bound) and self.cursor.next():
            self.read()
            if self.low == bound:
                return 0
        raise ValueError(BLOCK_MISPLACED)

    cdef int read(self) except -1:
        cdef Block opened
        key, value = self.cursor.item()
        cdef bytes block = bytes(value)
        if not block_open(&opened, text_of(block), PyBytes_GET_SIZE(block)):
            block = bytes(self.correct(block))
            if not block_open(&opened, text_of(block), PyBytes_GET_SIZE(block)):
                raise ValueError(BLOCK_MALFORMED)
        self.low = block_bytes(block_string(&opened, LOW_STRING))
        self.high = block_bytes(block_string(&opened, HIGH_STRING))
        self.block = block
        if bytes(key) != (self.high or BLOCK_LAST):
            raise ValueError(BLOCK_MISPLACED)
        return 0

    cdef int apply(self) except -1:
        """Apply all changes that belong to the held blocks. At least the last block stays held."""
        cdef bytes high = self.last_high(), last
        cdef Py_ssize_t put_stop = entries_past(self.puts, self.put, high), stop, done
        cdef Py_ssize_t delete_stop = entries_past(self.deletes, self.delete, high)
        while True:
            stop = self.puts.reach(self.put, min(self.put + self.slice_puts, put_stop), self.slice_bytes)
            if stop >= put_stop:
                return self.merge(put_stop, delete_stop)
            if stop <= self.put:
                raise ValueError("a slice must hold an entry")
            last = block_bytes(item_at(self.puts, stop - 1).key)
            self.merge(stop, entries_past(self.deletes, self.delete, last))
            done = 0
            while done < len(self.held) - 1 and compare_keys(<bytes>self.highs[done], last) < 0:
                done += 1
            self.store(done)

    cdef int merge(self, Py_ssize_t put_stop, Py_ssize_t delete_stop) except -1:
        self.merger.take(self.held, False)
        self.merger.merge(self.put, put_stop, self.delete, delete_stop, self.size)
        self.put, self.delete = put_stop, delete_stop
        return self.hold_packed()

    cdef int hold_packed(self) except -1:
        """Replace the held blocks with those that the merger has made."""
        cdef Entries packed = self.merger.packed
        cdef Py_ssize_t number
        self.highs, self.held = [], []
        for number in range(packed.size):
            self.highs.append(block_bytes(item_at(packed, number).key))
            self.held.append(block_bytes(item_at(packed, number).value))
        return 0

    cdef int finish_run(self) except -1:
        """Change and store the held blocks. A small last one is evened out, or merged with the next if it fits."""
        self.apply()
        cdef bytes bound = self.last_high(), last = self.held[len(self.held) - 1]
        cdef bint is_small = len(bound) > 0 and len(last) < self.size // 2
        self.runs += 1
        if is_small and self.runs > SCATTERED_RUNS and len(self.held) > 1 and len(last) >= self.size // 8:
            self.even_out()
        elif is_small:
            self.read_next(bound)
            if len(last) + len(self.block) <= self.size or not get16(text_of(last) + 4):
                self.store(len(self.held) - 1)
                self.highs.append(self.high)
                self.held.append(self.block)
                self.merge(self.put, self.delete)
        return self.store(len(self.held))

    cdef int even_out(self) except -1:
        """Repack the last two blocks, which the last merge has made, into about equal ones.

        LMDB stores a block of under half a page in its leaf. Many such blocks multiply the leaves, and a scattered
        commit then copies one for nearly every block that it changes.
        """
        self.store(len(self.held) - 2)
        cdef Py_ssize_t both = len(<bytes>self.held[0]) + len(<bytes>self.held[1])
        cdef Py_ssize_t size = max(min(both * EVEN_PERCENT // 100, self.size), BLOCK_SIZE_MIN)
        self.merger.repack(self.held[0], self.held[1], size)
        return self.hold_packed()

    cdef int store(self, Py_ssize_t count) except -1:
        """Put the first `count` held blocks."""
        cdef Py_ssize_t number
        for number in range(count):
            key = self.highs[number] or BLOCK_LAST
            self.cursor.put(key, self.held[number])
            self.written.append(key)
            self.stale.discard(key)
        del self.highs[:count]
        del self.held[:count]
        return 0


cdef Py_ssize_t entries_past(Entries entries, Py_ssize_t start, bytes bound) noexcept:
    """Return the index of the first sorted entry from `start` on that is beyond `bound`. An empty bound is no bound.

    That entry is usually near, so the search begins with short strides.
    """
    cdef BlockText text = block_text(bound)
    cdef Py_ssize_t stride = 1, stop, middle
    if not text.size:
        return entries.size
    while start + stride <= entries.size and text_order(item_at(entries, start + stride - 1).key, text) <= 0:
        start += stride
        stride *= 2
    stop = min(start + stride - 1, entries.size)
    while start < stop:
        middle = (start + stop) // 2
        if text_order(item_at(entries, middle).key, text) > 0:
            stop = middle
        else:
            start = middle + 1
    return start
