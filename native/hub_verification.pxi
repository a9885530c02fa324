# For the comparison of a system's rows with their records; see crdtsync/hub/operations/comparison.py.

cdef enum:
    HASH_SLOTS_MIN = 256  # a power of two


def packed_keys(ColumnReader columns not None, list events not None):
    """`Side.key` of each packed event. It is None for any other event, and where that would raise."""
    cdef list keys = []
    for event in events:
        data = slot_of(event, DATA)
        keys.append(columns.key_of_packed(data) if type(data) is bytes and not slot_of(event, ERROR) else None)
    return keys


@cython.final
cdef class Agreement:
    """Passes over the rows that plainly agree with their settled records. The reference is `Comparison._compare`.

    It may leave any row to the reference, but must never pass over one in which that would find something.
    tests/hub/test_agreement.py compares the two.

    `columns` is None if the flow needs Python code to read a row. `read_fields` takes a key and an event, and returns
    the packed fields as the hub would store them, or None. `may_differ`: the system need not have the record's values,
    but only those that the hub has last read from it.
    """

    cdef Row row
    cdef SharedLinks shared
    cdef ColumnReader columns
    cdef object read_fields
    cdef bytes link_name  # packed
    cdef int unclear_parts

    def __cinit__(self, Codec codec not None, unpack, str link not None, shared_links, ColumnReader columns,
                  read_fields, bint may_differ):
        self.row, self.shared, self.link_name = Row(codec, unpack), SharedLinks(codec, shared_links), codec.pack(link)
        self.columns, self.read_fields = columns, read_fields
        self.unclear_parts = PENDING if may_differ else PENDING | DIFFERS | LACKS

    def unclear(self, list records not None, list rows not None, list link_rows not None):
        """Return the other `records`, which are (key, event). The store has those rows of each and of its link."""
        cdef list unclear = []
        cdef Py_ssize_t number
        for number in range(len(records)):
            let_others_run(number)
            key, event = records[number]
            if rows[number] is None or link_rows[number] is not None or not self.agrees(key, event, rows[number]):
                unclear.append(records[number])
        return unclear

    cdef bint agrees(self, key, event, bytes stored) except -1:
        cdef int link = self.quiet_link(stored)
        cdef bytes fields = None if link < 0 else self.fields_of(key, event)
        return fields is not None and self.row.give(fields, None) and self.is_known(link)

    cdef int quiet_link(self, bytes stored) except -2:
        """Read a record. Return the index of the system's link, or -1 unless that has nothing under way."""
        cdef Row row = self.row
        if not row.read(stored) or (row.find_link(self.link_name) < 0 and not self.shared.add_to(row)):
            return -1
        cdef int link = row.find_link(self.link_name)
        if link < 0 or row.links[link].creation not in (NOT_SENT, DONE) or row.has_part(link, <Part>self.unclear_parts):
            return -1
        return link

    cdef bytes fields_of(self, key, event):
        data = slot_of(event, DATA)
        cdef bytes fields = None
        if self.columns is not None:
            if type(data) is not bytes:
                data = packed_or_none(self.row.codec, event.data)
            fields = None if data is None else self.columns.packed_fields(data)
        return self.read_fields(key, event) if fields is None else fields

    cdef bint is_known(self, int link) except -1:
        """Whether the given fields are just those of `SettledLink.known`, with equal values."""
        cdef Field* field
        cdef Py_ssize_t index
        for index in range(self.row.field_count):
            field = &self.row.fields[index]
            if field.cells[link].parts & (LACKS | DIFFERS) == LACKS:
                if field.given.size:
                    return False
            elif not (field.given.size and self.row.same(field.given, self.row.known(field, link))):
                return False
        return True


@cython.final
cdef class HashSet:
    """A `set` of unsigned 64-bit hashes, which takes 10 to 20 bytes for each. It probes linearly."""

    cdef uint64_t* slots  # 0 marks a free one
    cdef size_t slot_count, used
    cdef bint has_zero

    def __cinit__(self):
        self.move_to(HASH_SLOTS_MIN)

    def __dealloc__(self):
        PyMem_Free(self.slots)

    def __contains__(self, uint64_t value):
        return self.slot_for(value)[0] == value if value else self.has_zero

    def add(self, uint64_t value):
        if not value:
            self.has_zero = True
            return
        if 5 * self.used >= 4 * self.slot_count:
            self.move_to(2 * self.slot_count)
        cdef uint64_t* slot = self.slot_for(value)
        self.used += slot[0] == 0
        slot[0] = value

    cdef inline uint64_t* slot_for(self, uint64_t value) noexcept:
        """The slot that has the value, or else the free one where it belongs."""
        cdef size_t index = value & (self.slot_count - 1)
        while self.slots[index] and self.slots[index] != value:
            index = (index + 1) & (self.slot_count - 1)
        return &self.slots[index]

    cdef int move_to(self, size_t slot_count) except -1:
        cdef uint64_t* old = self.slots
        cdef uint64_t* slots = <uint64_t*>PyMem_Calloc(slot_count, sizeof(uint64_t))
        cdef size_t index, old_count = self.slot_count
        if slots == NULL:
            raise MemoryError
        self.slots, self.slot_count = slots, slot_count
        for index in range(old_count):
            if old[index]:
                self.slot_for(old[index])[0] = old[index]
        PyMem_Free(old)
        return 0
