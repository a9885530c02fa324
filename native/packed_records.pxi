# Packed records: all fields of a new record as one row, in the write-ahead log, the memtable and snapshots.
#
# Its key is the map's prefix, `name NUL m`, which is no row key. It stands for n live registers that one actor has
# written with consecutive events and one timestamp:
#
#     u8 4; varint actor, first seq, stamp, n; n x (varint len, field name, varint len, payload)
#
# The fields are in the order of their events. Functions take `records` as {prefix: packed record}. A malformed one
# raises ValueError. Those from a peer must pass `records_check` first, which also looks at their names and values.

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


cdef int fail_record_type() except -1 with gil:
    raise TypeError("prefixes and packed records must be bytes")


cdef inline int walk_fields(BlockText prefix, BlockText record, Fields* walk) except -1 nogil:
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
        return fail_record_type()
    return walk_fields(block_text(<bytes>prefix), block_text(<bytes>record), walk)


cdef inline bytes field_key(const Fields* walk):
    cdef bytes key = PyBytes_FromStringAndSize(NULL, walk.prefix.size + walk.field.name.size + 2)
    set_field_key(<unsigned char*>PyBytes_AS_STRING(key), walk.prefix, walk.field.name)
    return key


cdef inline bytes field_row(const Fields* walk):
    cdef bytes image = PyBytes_FromStringAndSize(NULL, field_row_size(walk))
    set_register(<unsigned char*>PyBytes_AS_STRING(image), walk.actor, &walk.field)
    return image


cdef struct Packing:
    # What packed records stand for.
    Py_ssize_t rows
    Py_ssize_t saved_bytes  # that those would add to a WAL record


cdef struct NewRecord:
    # A packed record that is being made. It is given its fields one by one.
    Buffer fields
    size_t stem  # the size of its prefix
    uint64_t actor, first, stamp, count
    size_t fixed  # as in `Fields`
    Py_ssize_t unpacked  # bytes of the fields' rows in a WAL record


cdef inline bint begin_record(NewRecord* made, bytes prefix, uint64_t actor, uint64_t first, uint64_t stamp) noexcept:
    """Return False if it cannot be packed. `made.fields` must be open."""
    made.stem, made.actor, made.first, made.stamp = PyBytes_GET_SIZE(prefix), actor, first, stamp
    made.fields.size = made.count = made.unpacked = 0
    made.fixed = 3 + 2 * varint_size(actor) + varint_size(stamp)
    return stamp < NUMBER_LIMIT and first < NUMBER_LIMIT // 2


cdef inline bint pack_field(NewRecord* made, BlockText name, BlockText payload) except -1:
    """Return False if the record cannot be packed."""
    cdef size_t key = made.stem + name.size + 2
    cdef size_t row = made.fixed + 2 * varint_size(made.first + made.count) + varint_size(payload.size) + payload.size
    if key > FIELD_KEY_MAX:
        return False
    reserve(&made.fields, 2 * VARINT_MAX + name.size + payload.size)
    cdef unsigned char* at = set_text(set_varint(made.fields.data + made.fields.size, name.size), name)
    made.fields.size = set_text(set_varint(at, payload.size), payload) - made.fields.data
    made.unpacked += logged_size(key) + logged_size(row)
    made.count += 1
    return True


cdef inline bytes finish_record(const NewRecord* made, Packing* total):
    """Return the packed record, and add it to `total`."""
    cdef size_t head = 1 + varint_size(made.actor) + varint_size(made.first) + varint_size(made.stamp) + varint_size(made.count)
    cdef bytes record = PyBytes_FromStringAndSize(NULL, head + made.fields.size)
    cdef unsigned char* at = <unsigned char*>PyBytes_AS_STRING(record)
    at[0] = PACKED_RECORD
    at = set_varint(set_varint(set_varint(set_varint(at + 1, made.actor), made.first), made.stamp), made.count)
    memcpy(at, made.fields.data, made.fields.size)
    total.rows += made.count
    total.saved_bytes += made.unpacked - logged_size(made.stem) - logged_size(PyBytes_GET_SIZE(record))
    return record


def records_rows(dict records not None):
    """Return the keys and the encoded rows of all fields."""
    cdef list keys = [], images = []
    cdef Fields walk
    for prefix, record in records.items():
        fields_of(prefix, record, &walk)
        while next_field(&walk):
            keys.append(field_key(&walk))
            images.append(field_row(&walk))
    return keys, images


def records_keys(list keys not None, dict records not None):
    """Return `keys`, with the row keys of each record's fields in the place of its prefix."""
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


cdef inline Py_ssize_t logged_size(size_t size) noexcept nogil:
    return size + (2 if size < 1 << 8 else 3 if size < 1 << 16 else 5)


def table_records(uint32_t number, dict records not None, Entries rows not None, Entries log not None):
    """Like `table_rows`, for records that replace no row: add their packed entries to a commit's puts.

    Returns the number of rows, their bytes with their keys, and their digest. It releases the GIL, and `records` must
    not change meanwhile.
    """
    cdef _RecordEncoder encoder = _RecordEncoder(number, records, rows, log)
    if encoder.is_large():
        with nogil:
            encoder.encode_all()
    else:
        encoder.encode_all()
    return encoder.fields, encoder.size, <object>encoder.digest.high << 64 | <object>encoder.digest.low


@cython.final
@cython.internal
cdef class _RecordEncoder:
    # One call of `table_records`. It borrows the records from their dict: owning them would cost two cache misses each.
    cdef uint32_t number
    cdef Entries rows, log
    cdef PyObject** borrowed  # prefix, record, prefix, record, ...
    cdef Py_ssize_t count, fields
    cdef size_t size
    cdef Hash digest
    cdef Buffer hashed
    cdef Buffer written  # the fields of the current record, in the order of their events
    cdef Field* ordered  # the same by name
    cdef Py_ssize_t* order  # their places in `written`, which usually suit the next record too
    cdef Py_ssize_t order_count
    cdef size_t ordered_room, order_room

    def __cinit__(self, uint32_t number, dict records, Entries rows, Entries log):
        cdef Py_ssize_t position = 0
        cdef PyObject* prefix
        cdef PyObject* record
        open_buffer(&self.hashed)
        open_buffer(&self.written)
        self.number, self.rows, self.log = number, rows, log
        self.borrowed = <PyObject**>PyMem_RawMalloc(2 * len(records) * sizeof(PyObject*) + 1)
        if self.borrowed == NULL:
            raise MemoryError
        while PyDict_Next(records, &position, &prefix, &record):
            self.borrowed[2 * self.count], self.borrowed[2 * self.count + 1] = prefix, record
            self.count += 1

    def __dealloc__(self):
        close_buffer(&self.hashed)
        close_buffer(&self.written)
        PyMem_RawFree(self.borrowed)
        PyMem_RawFree(self.ordered)
        PyMem_RawFree(self.order)

    cdef bint is_large(self) noexcept:
        """Return whether the work is worth releasing the GIL."""
        cdef size_t size = 0
        cdef Py_ssize_t at
        for at in range(self.count if self.count < RECORDS_WITHOUT_GIL else 0):
            size += text_in(self.borrowed[2 * at + 1]).size if is_owned_bytes(self.borrowed[2 * at + 1]) else 0
        return self.count >= RECORDS_WITHOUT_GIL or size >= BYTES_WITHOUT_GIL

    cdef int encode_all(self) except -1 nogil:
        cdef Py_ssize_t at
        cdef PyObject** pair
        cdef Fields walk
        for at in range(self.count):
            pair = self.borrowed + 2 * at
            if at + AHEAD < self.count:
                hint_object(pair[2 * AHEAD])
                hint_object(pair[2 * AHEAD + 1])
                hint(<const char*>pair[2 * AHEAD + 1] + 112)
            if not (is_owned_bytes(pair[0]) and is_owned_bytes(pair[1])):
                return fail_record_type()
            walk_fields(text_in(pair[0]), text_in(pair[1]), &walk)
            self.encode(&walk)
        return 0

    cdef int encode(self, Fields* walk) except -1 nogil:
        cdef Owner owner
        cdef Py_ssize_t count = 0
        cdef size_t size = 0
        self.written.size = 0
        reserve(&self.written, min(walk.left, <uint64_t>(walk.end - walk.at)) * sizeof(Field))
        cdef Field* fields = <Field*>self.written.data
        cdef size_t stored = walk.end - walk.at
        while next_field(walk):
            fields[count] = walk.field
            count += 1
            size += walk.prefix.size + walk.field.name.size + 2 + field_row_size(walk)
        self.fields += count
        self.size += size
        self.hashed.size = 0
        reserve(&self.hashed, stored + count * (walk.prefix.size + 2 + 5 * VARINT_MAX))
        add_field_hashes(&self.digest, self.hashed.data, walk.prefix, fields, count)
        owner.kind, owner.bucket, owner.actor, owner.stem = OF_LOG, self.number, walk.actor, walk.prefix
        put_portions(self.log, &owner, fields, count)
        self.sort(fields, count)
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


cdef void add_field_hashes(
    Hash* total, unsigned char* scratch, BlockText prefix, const Field* fields, Py_ssize_t count
) noexcept nogil:
    """Like `add_row_hash`, for the fields of a packed record, which share their stamp.

    It writes several inputs before it hashes the first, because the processor stalls on reading a word that has just
    been written in pieces.
    """
    cdef unsigned char[VARINT_MAX] stamp
    cdef size_t stamp_size = set_varint(stamp, fields[0].stamp) - <unsigned char*>stamp
    cdef unsigned char* starts[FIELDS_MAX + 1]
    cdef unsigned char* at
    cdef const Field* field
    cdef Py_ssize_t number, some
    while count:
        some, starts[0] = min(count, <Py_ssize_t>FIELDS_MAX), scratch
        for number in range(some):
            field = &fields[number]
            at = set_varint(starts[number], prefix.size + field.name.size + 2)
            at += set_field_key(at, prefix, field.name)
            memcpy(at, stamp, VARINT_MAX)
            at = set_varint(set_varint(at + stamp_size, field.seq), 0)  # no expiry
            starts[number + 1] = set_text(set_varint(at, field.payload.size), field.payload)
        for number in range(some):
            add_hash(total, xxh3_128(starts[number], starts[number + 1] - starts[number]))
        fields, count = fields + some, count - some


cdef int by_name(const void* x, const void* y) noexcept nogil:
    return name_order((<const Field*>x).name, (<const Field*>y).name)


cdef int put_portions(Entries out, const Owner* owner, const Field* fields, Py_ssize_t count) except -1 nogil:
    cdef Py_ssize_t some
    while count:
        some = portion_of(fields, count, owner.kind)
        put_packed(out, owner, fields, some)
        fields, count = fields + some, count - some
    return 0
