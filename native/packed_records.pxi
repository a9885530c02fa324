# All fields of a new record as one row. Contract: crdtsync/kernels/pure/packed_records.py.

cdef enum:
    PACKED_RECORD = 4
    RECORDS_WITHOUT_GIL = 1000  # fewer keep the GIL; see ROWS_WITHOUT_GIL

cdef uint64_t NUMBER_LIMIT = <uint64_t>1 << 63


cdef struct Fields:
    # A walk over the fields of a packed record.
    const unsigned char* at
    const unsigned char* end
    BlockText prefix
    uint64_t actor
    uint64_t left  # fields after the current one
    size_t fixed  # bytes of each field's row besides its seq and its payload
    Field field


cdef int fail_record() except -1 with gil:
    raise ValueError("a packed record is malformed")


cdef int walk_fields(BlockText prefix, BlockText record, Fields* walk) except -1 nogil:
    if record.size == 0 or record.data[0] != PACKED_RECORD:
        return fail_record()
    walk.at, walk.end, walk.prefix = record.data + 1, record.data + record.size, prefix
    if not (
        try_varint(&walk.at, walk.end, &walk.actor) and try_varint(&walk.at, walk.end, &walk.field.seq)
        and try_varint(&walk.at, walk.end, &walk.field.stamp) and try_varint(&walk.at, walk.end, &walk.left)
    ):
        return fail_record()
    if walk.actor > ACTOR_MAX or walk.field.seq == 0 or walk.left == 0 or walk.field.seq + walk.left >= NUMBER_LIMIT:
        return fail_record()
    walk.field.seq -= 1
    walk.fixed = 3 + 2 * varint_size(walk.actor) + varint_size(walk.field.stamp)
    return 0


cdef inline int next_field(Fields* walk) except -1 nogil:
    """Move to the next field, and return whether there is one."""
    if walk.left == 0:
        return 0 if walk.at == walk.end else fail_record()
    if not (take_text(&walk.at, walk.end, &walk.field.name) and take_text(&walk.at, walk.end, &walk.field.payload)):
        return fail_record()
    if walk.prefix.size + walk.field.name.size + 2 > FIELD_KEY_MAX:
        return fail_record()
    walk.field.seq += 1
    walk.left -= 1
    return True


cdef inline size_t field_row_size(const Fields* walk) noexcept nogil:
    """Like `register_size`, for the current field."""
    return walk.fixed + 2 * varint_size(walk.field.seq) + varint_size(walk.field.payload.size) + walk.field.payload.size


cdef inline int fields_of(prefix, record, Fields* walk) except -1:
    if type(prefix) is not bytes or type(record) is not bytes:
        raise TypeError("prefixes and packed records must be bytes")
    return walk_fields(block_text(<bytes>prefix), block_text(<bytes>record), walk)


cdef inline bytes field_key(const Fields* walk):
    cdef bytes key = PyBytes_FromStringAndSize(NULL, walk.prefix.size + walk.field.name.size + 2)
    set_field_key(<unsigned char*>PyBytes_AS_STRING(key), walk.prefix, walk.field.name)
    return key


cdef inline bytes field_row(const Fields* walk):
    cdef bytes image = PyBytes_FromStringAndSize(NULL, field_row_size(walk))
    set_register(<unsigned char*>PyBytes_AS_STRING(image), walk.actor, &walk.field)
    return image


cdef bytes record_pack(bytes prefix, uint64_t actor, uint64_t first, uint64_t stamp, Rows each, Py_ssize_t* count):
    """Return the packed record for the argument of a record operation, and set `count`. None: it cannot be packed."""
    cdef Rows counted = each
    cdef Buffer out
    if stamp >= NUMBER_LIMIT or first >= NUMBER_LIMIT // 2:
        return None
    count[0] = 0
    while next_row(&counted):
        count[0] += 1
    open_buffer(&out)
    try:
        reserve(&out, 1 + 4 * VARINT_MAX + (each.end - each.at))  # a field takes less than in the argument
        put_byte(&out, PACKED_RECORD)
        put(&out, actor)
        put(&out, first)
        put(&out, stamp)
        put(&out, <uint64_t>count[0])
        while next_row(&each):
            if PyBytes_GET_SIZE(prefix) + each.tail_size > FIELD_KEY_MAX:
                return None
            put(&out, <uint64_t>(each.tail_size - 2))
            put_short(&out, each.tail, each.tail_size - 2)
            put(&out, <uint64_t>each.image_size)
            put_short(&out, each.image, each.image_size)
        return taken(&out)
    finally:
        close_buffer(&out)


def records_rows(dict records not None):
    cdef list keys = [], images = []
    cdef Fields walk
    for prefix, record in records.items():
        fields_of(prefix, record, &walk)
        while next_field(&walk):
            keys.append(field_key(&walk))
            images.append(field_row(&walk))
    return keys, images


def records_keys(list keys not None, dict records not None):
    cdef list found = []
    cdef Fields walk
    for key in keys:
        record = records.get(key)
        if record is None:
            found.append(key)
            continue
        fields_of(key, record, &walk)
        while next_field(&walk):
            found.append(field_key(&walk))
    return found


def records_size(dict records not None):
    cdef Py_ssize_t count = 0, more = 0
    cdef Fields walk
    for prefix, record in records.items():
        fields_of(prefix, record, &walk)
        more -= logged_size(walk.prefix.size) + logged_size(PyBytes_GET_SIZE(record))
        while next_field(&walk):
            count += 1
            more += logged_size(walk.prefix.size + walk.field.name.size + 2)
            more += logged_size(field_row_size(&walk))
    return count, more


cdef inline Py_ssize_t logged_size(size_t size) noexcept nogil:
    return size + (2 if size < 1 << 8 else 3 if size < 1 << 16 else 5)


def table_records(uint32_t number, dict records not None, Entries rows not None, Entries log not None):
    cdef _RecordEncoder encoder = _RecordEncoder(number, records, rows, log)
    if encoder.count >= RECORDS_WITHOUT_GIL or encoder.record_bytes >= BYTES_WITHOUT_GIL:
        with nogil:
            encoder.encode_all()
    else:
        encoder.encode_all()
    return encoder.fields, encoder.size, <object>encoder.digest.high << 64 | <object>encoder.digest.low


@cython.final
@cython.internal
cdef class _RecordEncoder:
    # One call of `table_records`. It owns the records, whatever other threads do with their dict.
    cdef uint32_t number
    cdef dict owned
    cdef Entries rows, log
    cdef Fields* walks
    cdef Py_ssize_t count, fields
    cdef size_t record_bytes, prefix_bytes, size
    cdef Hash digest
    cdef Buffer hashed
    cdef Buffer written  # the fields of the current record, in the order of their events
    cdef Field* ordered  # the same by name
    cdef Py_ssize_t* order  # their places in `written`, which usually suit the next record too
    cdef Py_ssize_t order_count
    cdef size_t ordered_room, order_room

    def __cinit__(self, uint32_t number, dict records, Entries rows, Entries log):
        open_buffer(&self.hashed)
        open_buffer(&self.written)
        self.number, self.owned, self.rows, self.log = number, records.copy(), rows, log
        self.walks = <Fields*>PyMem_RawMalloc(len(self.owned) * sizeof(Fields) + 1)
        if self.walks == NULL:
            raise MemoryError
        for prefix, record in self.owned.items():
            fields_of(prefix, record, &self.walks[self.count])
            self.record_bytes += PyBytes_GET_SIZE(record)
            self.prefix_bytes += PyBytes_GET_SIZE(prefix)
            self.count += 1

    def __dealloc__(self):
        close_buffer(&self.hashed)
        close_buffer(&self.written)
        PyMem_RawFree(self.walks)
        PyMem_RawFree(self.ordered)
        PyMem_RawFree(self.order)

    cdef int encode_all(self) except -1 nogil:
        cdef Py_ssize_t at
        cdef size_t size = self.record_bytes + self.record_bytes // 4 + self.prefix_bytes + 32 * self.count
        if self.count:  # pages that stay unused cost nothing
            self.rows.expect(self.count, size)
            self.log.expect(self.count, size)
        for at in range(self.count):
            if at + 4 < self.count:
                hint(self.walks[at + 4].at)
                hint(self.walks[at + 4].at + 64)
                hint(self.walks[at + 4].prefix.data)
            self.encode(&self.walks[at])
        return 0

    cdef int encode(self, Fields* walk) except -1 nogil:
        cdef unsigned char[FIELD_KEY_MAX] key
        cdef size_t key_size
        cdef Image row
        cdef Owner owner
        cdef Py_ssize_t count = 0
        empty_image(&row, LATEST)
        row.latest.expiry = self.written.size = 0
        while next_field(walk):
            reserve(&self.written, sizeof(Field))
            put_bytes(&self.written, <const unsigned char*>&walk.field, sizeof(Field))
            count += 1
            key_size = set_field_key(key, walk.prefix, walk.field.name)
            row.size = field_row_size(walk)
            row.latest.seq, row.latest.stamp = walk.field.seq, walk.field.stamp
            row.latest.payload, row.latest.length = walk.field.payload.data, walk.field.payload.size
            add_row_hash(&self.digest, &self.hashed, text_from(key, key_size), &row)
            self.size += key_size + row.size
        self.fields += count
        owner.kind, owner.bucket, owner.actor, owner.stem = OF_LOG, self.number, walk.actor, walk.prefix
        put_portions(self.log, &owner, <const Field*>self.written.data, count)
        self.sort(<const Field*>self.written.data, count)
        owner.kind = OF_ROWS
        return put_portions(self.rows, &owner, self.ordered, count)

    cdef int sort(self, const Field* fields, Py_ssize_t count) except -1 nogil:
        """Fill `ordered`."""
        cdef Py_ssize_t at = 0
        make_room(<void**>&self.ordered, &self.ordered_room, count * sizeof(Field))
        while count == self.order_count and at < count:
            self.ordered[at] = fields[self.order[at]]
            if at and by_name(&self.ordered[at - 1], &self.ordered[at]) >= 0:
                break
            at += 1
        if at == count:
            return 0
        memcpy(self.ordered, fields, count * sizeof(Field))
        qsort(self.ordered, count, sizeof(Field), by_name)
        make_room(<void**>&self.order, &self.order_room, count * sizeof(Py_ssize_t))
        for at in range(count):
            self.order[at] = self.ordered[at].seq - fields[0].seq
        self.order_count = count
        return 0


cdef int by_name(const void* x, const void* y) noexcept nogil:
    return name_order((<const Field*>x).name, (<const Field*>y).name)


cdef int put_portions(Entries out, const Owner* owner, const Field* fields, Py_ssize_t count) except -1 nogil:
    cdef Py_ssize_t some
    while count:
        some = portion_of(fields, count, owner.kind)
        put_packed(out, owner, fields, some)
        fields, count = fields + some, count - some
    return 0
