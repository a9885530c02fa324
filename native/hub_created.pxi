# Holds the records that a backfill creates in the form in which they are committed, without a dict of updates or an
# object for the change log. The reference is `commit.rows.parts_of`, for the same records in `SettledRows.changed`.

cdef enum:
    LIST_HEAD = 5  # bytes of the head of a map or an array with a count of 32 bits
    STORED_OVERHEAD = 60  # bytes that the store counts for a row beside its key and its value, generously


@cython.final
cdef class CreatedBatch:
    """The records of one batch of the store."""

    cdef Buffer registers, records, log
    cdef Py_ssize_t stored_bytes  # an upper estimate
    cdef readonly Py_ssize_t count
    cdef readonly dict rows  # by key; empty unless `Created.keeps_rows`

    def __cinit__(self, Py_ssize_t bytes_max):
        open_buffer(&self.registers)
        open_buffer(&self.records)
        open_buffer(&self.log)
        self.rows = {}
        # Growing would copy them again and again. Pages that stay unused cost nothing.
        reserve(&self.registers, bytes_max // 3)
        reserve(&self.records, bytes_max // 4)
        reserve(&self.log, bytes_max // 4)

    def __dealloc__(self):
        close_buffer(&self.registers)
        close_buffer(&self.records)
        close_buffer(&self.log)

    def encoded_registers(self, dict other_rows not None):
        """For `write_encoded`: the records' rows, and others by their keys in the store."""
        cdef Py_ssize_t size = self.registers.size
        for key, packed in other_rows.items():
            put_text(&self.registers, key)
            put_binary(&self.registers, span_of(packed))
        encoded = with_head(0xDF, self.count + len(other_rows), &self.registers)
        self.registers.size = size
        return encoded

    def encoded_records(self):
        """For `write_encoded`: their maps."""
        return with_head(0xDF, self.count, &self.records)

    def packed_changes(self):
        """As a list of `change_log.Change`."""
        cdef Buffer out
        open_buffer(&out)
        try:
            put_container(&out, ARRAY, self.count)
            put_span(&out, Span(self.log.data, self.log.size))
            return taken(&out)
        finally:
            close_buffer(&out)


cdef bytes with_head(unsigned char kind, Py_ssize_t count, Buffer* items):
    cdef bytes packed = PyBytes_FromStringAndSize(NULL, LIST_HEAD + items.size)
    cdef unsigned char* data = <unsigned char*>PyBytes_AS_STRING(packed)
    data[0] = kind
    set_big_endian(data + 1, 4, count)
    memcpy(data + LIST_HEAD, items.data, items.size)
    return packed


cdef int put_binary(Buffer* out, Span data) except -1:
    reserve(out, HEAD_MAX + data.size)
    put_sized(out, 0xC4, data.size)
    put_bytes(out, data.data, data.size)
    return 0


cdef int put_joined(Buffer* out, Span first, Span second) except -1:
    """Write two pieces of UTF-8 as one text."""
    reserve(out, HEAD_MAX + first.size + second.size)
    if first.size + second.size < 32:
        put_byte(out, 0xA0 | (first.size + second.size))
    else:
        put_sized(out, 0xD9, first.size + second.size)
    put_bytes(out, first.data, first.size)
    put_bytes(out, second.data, second.size)
    return 0


@cython.final
cdef class Created:
    """The new records of one entity in a unit of work."""

    cdef bytes row_prefix, map_prefix
    cdef Py_ssize_t batch_bytes, log_bytes  # with which a batch is full
    cdef readonly str link  # the name of the link that has created them
    cdef readonly list batches
    cdef bint keeps_rows  # for a two-way flow, or because a key may come again
    cdef Buffer packed  # the row that is being added

    def __cinit__(
        self, str link not None, str row_prefix not None, str map_prefix not None, Py_ssize_t batch_bytes,
        Py_ssize_t log_bytes, bint keeps_rows,
    ):
        open_buffer(&self.packed)
        self.link, self.row_prefix, self.map_prefix = link, row_prefix.encode(), map_prefix.encode()
        self.batch_bytes, self.log_bytes, self.batches, self.keeps_rows = batch_bytes, log_bytes, [], keeps_rows

    def __dealloc__(self):
        close_buffer(&self.packed)

    cpdef bint has(self, key) except -1:
        for batch in self.batches:
            if key in (<CreatedBatch>batch).rows:
                return True
        return False

    cdef bint add(self, str key, Row row, Py_ssize_t row_bytes_max, Span change) except -1:
        """Returns false, and has changed nothing, if the record is too large or its map needs a dict."""
        cdef Span name
        self.packed.size = 0
        row.put(&self.packed)
        cdef Span packed = Span(self.packed.data, self.packed.size)
        cdef CreatedBatch batch = self.batches[len(self.batches) - 1] if self.batches else None
        name.data = <const unsigned char*>PyUnicode_AsUTF8AndSize(key, &name.size)
        cdef Py_ssize_t keys = (1 + row.field_count) * (STORED_OVERHEAD + len(self.row_prefix) + name.size)
        cdef Py_ssize_t size = keys + 3 * packed.size + change.size
        if packed.size > row_bytes_max or change.size > self.log_bytes or size > self.batch_bytes:
            return False
        if batch is None or batch.stored_bytes + size > self.batch_bytes or batch.log.size + change.size > self.log_bytes:
            batch = CreatedBatch(self.batch_bytes)
        cdef Py_ssize_t start = batch.records.size
        put_joined(&batch.records, span_of(self.map_prefix), name)
        if not put_canonical_values(&batch.records, row):
            batch.records.size = start
            return False
        put_joined(&batch.registers, span_of(self.row_prefix), name)
        put_binary(&batch.registers, packed)
        put_span(&batch.log, change)
        batch.stored_bytes += size
        if not batch.count:
            self.batches.append(batch)
        batch.count += 1
        if self.keeps_rows:
            batch.rows[key] = bytes_of(packed)
        return True
