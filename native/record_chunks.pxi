# Packed records in the chunks of a snapshot, which spare both nodes a Python object for each field.
#
# The sender reads a *listing*: Entries of rows in key order, in which a (prefix, packed record) pair may take the place
# of adjacent fields. The `records` column of a chunk holds such pairs by ascending prefix:
#
#     the prefix, encoded like a key of the `keys` column; varint length; the packed record
#
# In the column, a record's actor is a position in the chunk's actor table. The *unpacked size* of a packed record is
# the bytes of the keys and rows that it stands for. Limits count that size, since a reader may unpack the record.

cdef enum:
    SENT_FIELDS_MAX = 256


cdef inline size_t map_prefix_size(BlockText key) noexcept:
    """Return the size of the prefix of the top-level map that a key belongs to, or 0 if there is none."""
    cdef const unsigned char* end = <const unsigned char*>memchr(key.data, 0, key.size)
    if end == NULL or end == key.data or end + 2 > key.data + key.size or end[1] != c"m":
        return 0
    return end + 2 - key.data


cdef inline BlockText pair_text(pair, Py_ssize_t column) except *:
    """Return the key (0) or the row (1) of a pair, which keeps owning it."""
    if type(pair) is not tuple or len(<tuple>pair) != 2 or not is_owned_bytes(PyTuple_GET_ITEM(pair, column)):
        raise TypeError("a listing must have pairs of bytes")
    return text_in(PyTuple_GET_ITEM(pair, column))


cdef inline bint open_listed(BlockText key, BlockText image, Fields* walk) except -1:
    """Return whether a pair is a packed record. If so, begin a walk over its fields."""
    if image.size == 0 or image.data[0] != PACKED_RECORD:
        return False
    walk_fields(key, image, walk)
    return True


cdef inline Py_ssize_t unpacked_size(Entries listing, Py_ssize_t number) except -1:
    cdef Fields walk
    cdef Py_ssize_t size = 0
    cdef BlockText key = key_in(listing, number), image = value_in(listing, number)
    if not open_listed(key, image, &walk):
        return key.size + image.size
    while next_field(&walk):
        size += walk.prefix.size + walk.field.name.size + 2 + field_row_size(&walk)
    return size


cdef tuple record_of_fields(BlockText prefix, uint64_t actor, const Field* fields, Py_ssize_t count):
    """Return the prefix and the packed record of 1 to SENT_FIELDS_MAX fields, or None unless one write made them."""
    cdef const Field* by_event[SENT_FIELDS_MAX]
    cdef const Field* field
    cdef uint64_t first = fields[0].seq, stamp = fields[0].stamp
    cdef Py_ssize_t number
    for number in range(count):
        first, by_event[number] = min(first, fields[number].seq), NULL
    if actor > ACTOR_MAX or not 0 < first < NUMBER_LIMIT - count or stamp >= NUMBER_LIMIT:
        return None
    cdef size_t size = 1 + varint_size(actor) + varint_size(first) + varint_size(stamp) + varint_size(count)
    for number in range(count):
        field = &fields[number]
        if field.stamp != stamp or field.seq - first >= <uint64_t>count or by_event[field.seq - first] != NULL:
            return None
        if prefix.size + field.name.size + 2 > FIELD_KEY_MAX:
            return None
        by_event[field.seq - first] = field
        size += varint_size(field.name.size) + field.name.size + varint_size(field.payload.size) + field.payload.size
    cdef bytes record = PyBytes_FromStringAndSize(NULL, size)
    cdef unsigned char* at = <unsigned char*>PyBytes_AS_STRING(record)
    at[0] = PACKED_RECORD
    at = set_varint(set_varint(set_varint(set_varint(at + 1, actor), first), stamp), count)
    for number in range(count):
        field = by_event[number]
        at = set_text(set_varint(at, field.name.size), field.name)
        at = set_text(set_varint(at, field.payload.size), field.payload)
    return row_pair(block_bytes(prefix), record)


cdef tuple record_of_entry(const Opened* opened):
    """Like `record_of_fields`, for a packed entry of the row table. Requires `has_intact_rows`."""
    cdef BlockText key = opened.item.key
    cdef BlockText stem = text_from(key.data + PREFIX, key.size - PREFIX - opened.fields[opened.count - 1].name.size - 2)
    if stem.size == 0 or map_prefix_size(stem) != stem.size:
        return None
    return record_of_fields(stem, opened.actor, opened.fields, opened.count)


cdef tuple record_of_rows(BlockText prefix, list rows):
    """Like `record_of_fields`, for rows whose keys start with `prefix`."""
    cdef Field fields[SENT_FIELDS_MAX]
    cdef Field* field = fields
    cdef Owner owner
    cdef Image row
    cdef BlockText image
    cdef uint64_t actor = 0
    if len(rows) > SENT_FIELDS_MAX:
        return None
    for pair in rows:
        if not split_field_key(pair_text(pair, 0), &owner, field) or owner.stem.size != prefix.size:
            return None
        image = pair_text(pair, 1)
        parse_register(image.data, image.size, &row)
        if row.kind != LATEST or row.latest.deleted or (field != fields and row.latest.actor != actor):
            return None
        actor, field.seq, field.stamp = row.latest.actor, row.latest.seq, row.latest.stamp
        field.payload = text_from(row.latest.payload, row.latest.length)
        if image.size != register_size(actor, field) or context_of(&row, actor) != field.seq:
            return None  # it has an expiry, or other events in its context
        field += 1
    return record_of_fields(prefix, actor, fields, len(rows))


cpdef list listing_rows(pairs):
    """Return the rows that some consecutive pairs of a listing stand for, in key order."""
    cdef list rows = [], fields
    cdef Fields walk
    for pair in pairs:
        if not open_listed(pair_text(pair, 0), pair_text(pair, 1), &walk):
            rows.append(pair)
            continue
        fields = []
        while next_field(&walk):
            fields.append(row_pair(field_key(&walk), field_row(&walk)))
        fields.sort()
        rows += fields
    return rows


def listing_gather(Entries listing not None):
    """Return the same rows, with each map as one packed record if that is possible, and otherwise as rows only."""
    cdef Entries gathered = Entries()
    cdef list rows
    cdef Py_ssize_t start = 0, stop, number
    cdef BlockText prefix, key
    cdef Fields walk
    gathered.expect(listing.size, listing.used)
    while start < listing.size:
        prefix, stop = key_in(listing, start), start + 1
        prefix.size = map_prefix_size(prefix)
        while prefix.size and stop < listing.size:
            key = key_in(listing, stop)
            if not starts_with(key.data, key.size, prefix.data, prefix.size):
                break
            stop += 1
        if prefix.size == 0 or (
            stop == start + 1 and open_listed(key_in(listing, start), value_in(listing, start), &walk)
            and walk.left <= SENT_FIELDS_MAX
        ):
            gathered.copy(listing, start, stop)
        else:
            rows = listing_rows([listing.pair(number) for number in range(start, stop)])
            record = record_of_rows(prefix, rows)
            gathered.add(rows if record is None else [record])
        start = stop
    return gathered


def listing_reach(Entries listing not None, Py_ssize_t size):
    """Return how many of the first pairs it takes to reach an unpacked size, or all, and the size that they have."""
    cdef Py_ssize_t count = 0, total = 0
    while count < listing.size and total < size:
        total += unpacked_size(listing, count)
        count += 1
    return count, total


def listing_split(Entries listing not None):
    """Return the ordinary rows of a listing, its packed records, and the actors of those records."""
    cdef Entries rows = Entries(), records = Entries()
    cdef set actors = set()
    cdef Fields walk
    cdef Py_ssize_t number
    rows.expect(listing.size, listing.used)
    for number in range(listing.size):
        if open_listed(key_in(listing, number), value_in(listing, number), &walk):
            records.copy(listing, number, number + 1)
            actors.add(walk.actor)
        else:
            rows.copy(listing, number, number + 1)
    return rows, records, actors


cdef inline size_t record_size_with(const Fields* walk, uint64_t actor) noexcept:
    """Return the bytes that `set_record_with` writes."""
    cdef size_t head = 1 + varint_size(actor) + varint_size(walk.field.seq + 1) + varint_size(walk.field.stamp)
    return head + varint_size(walk.left) + (walk.end - walk.at)


cdef inline void set_record_with(unsigned char* at, const Fields* walk, uint64_t actor) noexcept:
    """Write the packed record of a walk that has just begun, with another actor."""
    at[0] = PACKED_RECORD
    at = set_varint(set_varint(set_varint(set_varint(at + 1, actor), walk.field.seq + 1), walk.field.stamp), walk.left)
    memcpy(at, walk.at, walk.end - walk.at)


def records_pack(records not None, dict positions not None):
    """Return the `records` column, with actors mapped to positions, and the number of rows that it stands for."""
    cdef Buffer column
    cdef Fields walk
    cdef Entries entries = as_entries(records)
    cdef BlockText prefix, previous = text_from(NULL, 0)
    cdef Py_ssize_t number
    cdef uint64_t place, count = 0
    cdef size_t size
    open_buffer(&column)
    try:
        for number in range(entries.size):
            prefix = key_in(entries, number)
            walk_fields(prefix, value_in(entries, number), &walk)
            position(positions, walk.actor, &place)
            append_key(&column, previous.data, previous.size, prefix.data, prefix.size)
            size = record_size_with(&walk, place)
            reserve(&column, VARINT_MAX + size)
            put(&column, size)
            set_record_with(column.data + column.size, &walk, place)
            column.size += size
            previous, count = prefix, count + walk.left
        return taken(&column), count
    finally:
        close_buffer(&column)


def records_unpack(bytes column not None, list mapping not None):
    """Return the packed records of a validated column in their order, with actor positions mapped to local indexes."""
    cdef _ColumnRecords each = _ColumnRecords(column)
    cdef dict records = {}
    cdef Fields walk
    cdef uint64_t place
    while each.advance(&walk):
        position(mapping, walk.actor, &place)
        record = PyBytes_FromStringAndSize(NULL, record_size_with(&walk, place))
        set_record_with(<unsigned char*>PyBytes_AS_STRING(record), &walk, place)
        records[block_bytes(walk.prefix)] = record
    return records


@cython.final
@cython.internal
cdef class _ColumnRecords:
    # A pass over a `records` column, which the caller keeps alive.
    cdef Cursor cursor
    cdef Buffer prefix

    def __cinit__(self, bytes column):
        open_buffer(&self.prefix)
        self.cursor = over(column, 0)

    def __dealloc__(self):
        close_buffer(&self.prefix)

    cdef int advance(self, Fields* walk) except -1:
        """Begin a walk over the fields of the next record, and return whether there is one."""
        cdef uint64_t size
        if self.cursor.at == self.cursor.end:
            return False
        cdef bint ascends = follow_key(&self.cursor, &self.prefix)
        take(&self.cursor, &size)
        if not ascends or size > <uint64_t>(self.cursor.end - self.cursor.at):
            return fail_record()
        walk_fields(text_from(self.prefix.data, self.prefix.size), text_from(self.cursor.data + self.cursor.at, size), walk)
        self.cursor.at += size
        return True
