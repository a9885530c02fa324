# Scanning a range of a bucket: the rows of the table, merged with those of the memtables, go to a sink.
#
# A sink gets each row in place, so one that only counts or sums needs no Python object for a row.


cdef class RowSink:
    """What a scan gives its rows to, in order and including tombstones."""
    cdef readonly Py_ssize_t scanned  # rows that scans have given it

    cdef int take(self, BlockText rowkey, BlockText image) except -1:
        """Take a row that may lie in LMDB's mapping, and so must not be read after any Python code has run."""
        raise NotImplementedError

    cdef int take_row(self, tuple row) except -1:
        return self.take(block_text(<bytes>row[0]), block_text(<bytes>row[1]))

    def feed(self, list rows not None):
        """Take the rows of a list."""
        cdef Py_ssize_t at
        for at in range(len(rows)):
            self.take_row((row_part(rows, at, 0), row_part(rows, at, 1)))


@cython.final
cdef class RowList(RowSink):
    """A sink that keeps its rows."""
    cdef readonly list rows

    def __cinit__(self):
        self.rows = []

    cdef int take(self, BlockText rowkey, BlockText image) except -1:
        return self.take_row(row_pair(block_bytes(rowkey), block_bytes(image)))

    cdef int take_row(self, tuple row) except -1:
        self.rows.append(row)
        return 0


@cython.final
cdef class LiveCount(RowSink):
    """A sink that counts the rows that are no tombstones."""
    cdef readonly Py_ssize_t live

    cdef int take(self, BlockText rowkey, BlockText image) except -1:
        self.live += is_live_at(image.data, image.size)
        return 0


def range_scan(
    BucketState bucket not None, RowSink sink not None, bytes start not None, bytes stop, list layered not None,
    bytes horizon, Py_ssize_t limit, Py_ssize_t room,
):
    """Give a sink the rows with start <= row key < stop, until it has `limit` of them or `room` bytes.

    `layered` has the memtables' rows of the range, the newest last. They are complete up to the row key `horizon`, if
    there is one. Returns the last row key that the scan has covered, or None at the end of the range. Needs the store's
    lock.
    """
    cdef _TableRows table = _TableRows.__new__(_TableRows)
    cdef list recent = [], listing
    cdef Py_ssize_t at = 0
    cdef BlockText rowkey
    cdef bint in_table
    cdef int order
    for listing in layered:
        recent = merge_two(recent, listing) if recent else listing
    try:
        in_table = bucket.table_dirty and table.first(bucket, start, stop, limit)
        while in_table or at < len(recent):
            order = -1
            if at < len(recent):
                rowkey = block_text(row_part(recent, at, 0))
                order = text_order(table.rowkey, rowkey) if in_table else 1
            if order < 0:
                rowkey = table.rowkey
            if horizon is not None and text_order(rowkey, block_text(horizon)) > 0:
                break
            if order < 0:
                table.give(sink)
                sink.scanned, limit = sink.scanned + 1, limit - 1
                room -= <Py_ssize_t>(rowkey.size + table.image.size)
            elif (<tuple>recent[at])[1] is not None:  # else garbage collection has removed the row
                room -= <Py_ssize_t>rowkey.size + len(row_part(recent, at, 1))
                sink.take_row(<tuple>recent[at])
                sink.scanned, limit = sink.scanned + 1, limit - 1
            if limit <= 0 or room <= 0:
                return block_bytes(rowkey)
            at += order >= 0
            if order <= 0:
                in_table = table.next()
        return horizon
    finally:
        table.close()


@cython.final
@cython.internal
cdef class _TableRows:
    # The table's rows in a range. It reads them in their blocks, with the cursor of the object cache. From a long
    # key or any corruption on, and in a table without blocks, it gets them from `Bucket.table_rows`.
    cdef BucketState bucket
    cdef bytes start, stop
    cdef Py_ssize_t limit, from_blocks
    cdef BlockCursor cursor  # None: the rows come from `rest`
    cdef object rest
    cdef tuple row  # the current one of those
    cdef BlockText rowkey, image  # the current row
    cdef unsigned char[BLOCK_KEY_MAX] key
    cdef Buffer field  # the image of a packed entry's field

    def __cinit__(self):
        open_buffer(&self.field)

    def __dealloc__(self):
        close_buffer(&self.field)

    cdef bint first(self, BucketState bucket, bytes start, bytes stop, Py_ssize_t limit) except -1:
        """Move to the first row, and return whether there is one."""
        cdef ObjectCache objects = bucket.objects
        self.bucket, self.start, self.stop, self.limit = bucket, start, stop, limit
        if objects.loading or PREFIX + max(len(start), len(stop or b"")) >= ORDERED_KEY_MAX:
            return self.leave_blocks()
        try:
            if type(objects.table_cursor(bucket)) is not BlockCursor:
                return self.leave_blocks()
            objects.loading, self.cursor = True, objects.cursor
            self.cursor.seek(table_key(bucket.number, start))
        except objects.table_error:  # `table_rows` hits the error again and reports it
            return self.leave_blocks()
        self.cursor.stop = table_key(bucket.number + 1, b"") if stop is None else table_key(bucket.number, stop)
        return self.next()

    cdef bint next(self) except -1:
        """Move to the next row, and return whether there is one."""
        if self.cursor is None:
            self.row = next(self.rest, None)
            if self.row is not None:
                self.rowkey, self.image = block_text(<bytes?>self.row[0]), block_text(<bytes?>self.row[1])
            return self.row is not None
        try:
            if not self.cursor.current():
                return False
            if self.read_entry():
                return True
        except self.bucket.objects.table_error:
            pass
        return self.leave_blocks()

    cdef inline bint read_entry(self) except -1:
        """Read the cursor's entry and move past it. False: it has a long key, or is corrupt."""
        cdef BlockItem item
        cdef Opened* opened = &self.cursor.opened
        if self.cursor.is_packed():
            item.key = self.cursor.inner_key(self.key)
            if not has_intact_rows(opened):
                return False
            self.image.size = register_size(opened.actor, &opened.fields[self.cursor.inner])
            reserve(&self.field, self.image.size)
            set_register(self.field.data, opened.actor, &opened.fields[self.cursor.inner])
            self.image.data = self.field.data
        elif self.cursor.read_stored(self.key, &item) and is_plain_row(item.key, item.value):
            self.image = text_from(item.value.data + 5, item.value.size - 5)
        else:
            return False
        if not PREFIX <= item.key.size < ORDERED_KEY_MAX:
            return False
        self.rowkey = text_from(item.key.data + PREFIX, item.key.size - PREFIX)
        self.cursor.advance()
        self.from_blocks += 1
        return True

    cdef bint leave_blocks(self) except -1:
        """Like `next`, and read all further rows through Python."""
        self.close()
        self.rest = _islice((<object>self.bucket).table_rows(self.start, self.stop, self.limit), self.from_blocks, None)
        return self.next()

    cdef inline int give(self, RowSink sink) except -1:
        if self.cursor is None:
            return sink.take_row(self.row)
        self.cursor.check_open()
        return sink.take(self.rowkey, self.image)

    cdef void close(self) noexcept:
        if self.cursor is not None:
            self.bucket.objects.loading, self.cursor = False, None


cdef bytes table_key(uint64_t number, bytes rowkey):
    """Return the physical key of a row key that is not long, in the bucket `number`."""
    cdef bytes key = PyBytes_FromStringAndSize(NULL, PREFIX + PyBytes_GET_SIZE(rowkey))
    big32(<unsigned char*>PyBytes_AS_STRING(key), <uint32_t>number)
    memcpy(PyBytes_AS_STRING(key) + PREFIX, text_of(rowkey), PyBytes_GET_SIZE(rowkey))
    return key
