# Pages of new records as writes, without an object for each. The reference is the planner's `plan` for the same records.

cdef bytes PUBLISHED_START = b"\x97"


cdef struct NewRow:
    Span key  # its text
    int64_t version
    Span time, correlation, values


@cython.final
cdef class NewRows:
    """A sequence of `PackedWrite`s with `only_new` that want no event. They are made only if somebody asks for one.

    `CopyText` and `column_values` read the pages instead.
    """

    cdef ItemBuilder builder
    cdef str flow_id
    cdef object digest
    cdef list kept  # the objects that `rows` points into
    cdef list writes
    cdef NewRow* rows
    cdef Py_ssize_t count

    def __cinit__(self, ItemBuilder builder not None, str flow_id not None, digest):
        self.builder, self.flow_id, self.digest, self.kept = builder, flow_id, digest, []

    def __dealloc__(self):
        PyMem_Free(self.rows)

    cdef NewRow* room_for(self, Py_ssize_t more) except NULL:
        cdef NewRow* rows = <NewRow*>PyMem_Realloc(self.rows, (self.count + more + 1) * sizeof(NewRow))
        if rows == NULL:
            raise MemoryError
        self.rows = rows
        return rows + self.count

    def add_rows(self, dict rows not None):
        """Add settled records, by key. Returns false, and adds nothing, unless all are ordinary."""
        cdef Row row = self.builder.row
        cdef NewRow* new = self.room_for(len(rows))
        cdef Span rest
        rows = rows.copy()
        for key, packed in rows.items():
            rest = span_of(<bytes?>packed)
            if self.writes is not None or not row.read_head(packed, &rest):
                return False
            new.key.data = <const unsigned char*>PyUnicode_AsUTF8AndSize(key, &new.key.size)
            new.version, new.time, new.correlation = row.version, row.time, row.correlation
            if not (take_value(&rest, &new.values) and self.is_ordinary(new)):
                return False
            new += 1
        self.kept.append(rows)
        self.count += len(rows)
        return True

    def add_changes(self, bytes changes not None):
        """Add a page of the change log. Returns false, and adds nothing, unless it has only ordinary creations."""
        cdef Span rest = span_of(changes)
        cdef Py_ssize_t count, index
        if self.writes is not None or not take_count(&rest, ARRAY, &count):
            return False
        cdef NewRow* rows = self.room_for(count)
        for index in range(count):
            if not (take_creation(&rest, &rows[index]) and self.is_ordinary(&rows[index])):
                return False
        self.kept.append(changes)
        self.count += count
        return True

    cdef bint is_ordinary(self, NewRow* row) except -1:
        if self.builder.is_undo(row.correlation) or not row.key.size or equal_bytes(row.key, span_of(self.builder.empty_key)):
            return False
        return len(self.builder.key_columns) == 1 or self.builder.can_spell(decoded_utf8(row.key))

    def __len__(self):
        return self.count

    def __getitem__(self, index):
        return self.as_writes()[index]

    def __iter__(self):
        return iter(self.as_writes())

    cdef list as_writes(self):
        if self.writes is None:
            self.writes = [self.write_of(&self.rows[index]) for index in range(self.count)]
        return self.writes

    cdef object write_of(self, NewRow* new):
        """It holds the row that the record would have if it were expanded, without its provenance."""
        cdef bytes packed = b"".join([
            PUBLISHED_START, self.builder.row.codec.pack(new.version), bytes_of(new.time), bytes_of(new.correlation),
            EXISTS_NOT_ERASED, bytes_of(new.values), bytes_of(NIL_SPAN),
        ])
        self.builder.row.read_published(packed)
        write = self.builder.packed_write(self.builder.row, decoded_utf8(new.key), packed, self.flow_id, self.digest)
        write.is_new, write.only_new, write.wants_event = True, True, False
        return write

    @property
    def first(self):
        """The first write, which shows the columns. Changing it has no effect."""
        return self.write_of(&self.rows[0]) if self.count else None

    cdef Row read(self, Py_ssize_t index):
        """Only the values. The row is valid until the builder's next use."""
        cdef Span rest = self.rows[index].values
        self.builder.row.read_values(&rest)
        return self.builder.row

    cdef list values_of(self, column):
        if column in self.builder.key_columns:
            place = self.builder.key_columns.index(column)
            return [self.builder.key_parts(decoded_utf8(self.rows[index].key))[place] for index in range(self.count)]
        return [self.builder.value_of(self.read(index), decoded_utf8(self.rows[index].key), column) for index in range(self.count)]

    cdef list plain_keys(self, Py_ssize_t place):
        """`plain_numbers` of one of the key's columns."""
        cdef list numbers = []
        cdef uint64_t number
        cdef bint is_composite = len(self.builder.key_columns) > 1
        for index in range(self.count):
            number = plain_digits(part_of_key(self.rows[index].key, place) if is_composite else self.rows[index].key)
            if not number:
                return None
            numbers.append(number)
        return numbers


cdef Span part_of_key(Span key, Py_ssize_t place) noexcept:
    """One part of a composite key's text, with its escapes."""
    cdef Py_ssize_t size = 0
    while size < key.size:
        if key.data[size] != c"/":
            size += 1
        elif place:
            skip_bytes(&key, size + 1)
            place, size = place - 1, 0
        else:
            break
    return Span(key.data, size)


cdef bint take_creation(Span* rest, NewRow* row) noexcept:
    cdef Span key, kind, other, values
    cdef Py_ssize_t count
    if not (
        take_struct(rest, SHORT_CHANGE_FIELDS)
        and take_value(rest, &key)
        and take_integer(rest, &row.version)
        and take_value(rest, &kind)
        and take_value(rest, &row.time)
        and take_value(rest, &other)  # the system
        and take_value(rest, &other)  # the transaction
        and take_value(rest, &row.correlation)
        and take_value(rest, &other)  # the old values
        and take_value(rest, &row.values)
    ):
        return False
    values = row.values
    if not (is_text(key) and equal_bytes(kind, span_of(CREATE)) and take_count(&values, MAP, &count)):
        return False
    row.key = text_in(key)
    return True


cpdef bint is_unread(writes) except -1:
    """Whether these are `NewRows` of which no write has been made, so that none can have been changed."""
    return type(writes) is NewRows and (<NewRows>writes).writes is None
