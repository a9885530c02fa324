# The map stage for a flow whose key and fields are plain columns. The reference is `FlowMapping.read`.

cdef enum:
    KEY_BYTES_MAX = 180
    REFERENCE_BYTES_MIN = 50  # of `pieces.Reference.text`
    REFERENCE_BYTES_MAX = 64


cdef frozenset SIMPLE = frozenset({type(None), bool, bytes, Datetime, _datetime.date, UUID})


@cython.final
@cython.internal
cdef class Selection:
    """Picks a flow's fields from packed data that has certain columns. `fields` has the index of each one's column."""

    cdef list columns, fields  # their names, packed
    cdef list places  # of each field, in `columns`
    cdef Span* values  # of the columns, in the data that was last searched

    def __cinit__(self, Codec codec not None, columns, dict fields not None):
        self.columns, self.fields = [codec.pack(name) for name in columns], [codec.pack(name) for name in fields]
        self.places = list(fields.values())
        self.values = <Span*>PyMem_Realloc(NULL, len(self.columns) * sizeof(Span))
        if self.values == NULL:
            raise MemoryError

    def __dealloc__(self):
        PyMem_Free(self.values)

    cdef bint find_values(self, bytes packed) except -1:
        """Returns false if the data has other columns. Keep it alive while its values are used."""
        cdef Span rest = span_of(packed), name
        cdef Py_ssize_t count, index
        if not take_count(&rest, MAP, &count) or count != len(self.columns):
            return False
        for index in range(count):
            if not (take_value(&rest, &name) and take_value(&rest, &self.values[index])):
                return False
            if not equal_bytes(name, span_of(self.columns[index])):
                return False
        return True

    cdef inline Span value_of(self, Py_ssize_t field) except *:
        return self.values[<Py_ssize_t>self.places[field]]

    cdef bytes packed_fields(self):
        cdef Buffer out
        cdef Py_ssize_t index
        open_buffer(&out)
        try:
            put_container(&out, MAP, len(self.fields))
            for index in range(len(self.fields)):
                put_span(&out, span_of(self.fields[index]))
                put_span(&out, self.value_of(index))
            return taken(&out)
        finally:
            close_buffer(&out)


@cython.final
cdef class ColumnReader:
    """`columns` has the column of each field, or is None for all but the key's. `finish` says if a record is valid."""

    cdef Codec codec
    cdef object flow, key_column, reading_type, finish
    cdef dict columns
    cdef bint is_typed
    cdef Py_ssize_t bytes_max
    cdef set names  # of the last record that `finish` accepted
    cdef bytes packed_key_column
    cdef Selection selection  # for the columns of the last packed event, if its fields have valid names
    cdef uint32_t simple_codes  # a bit for each extension type that needs no conversion

    def __cinit__(self, Codec codec not None, flow, key_column, dict columns, bint is_typed, Py_ssize_t bytes_max, finish,
                  reading_type):
        self.codec = codec
        self.flow, self.key_column, self.columns, self.is_typed = flow, key_column, columns, is_typed
        self.bytes_max, self.finish, self.reading_type, self.names = bytes_max, finish, reading_type, set()
        self.packed_key_column = codec.pack(key_column)
        self.simple_codes = sum([1 << code for kind, code in codec.codes.items() if kind in SIMPLE or kind is int])

    def read(self, arrival):
        """Return the reading of an ordinary change, or None."""
        event = arrival.event
        data = event.data
        if type(data) is not dict or arrival.duplicate or event.deleted or event.erase or event.error or event.previous:
            return None
        key = plain_key((<dict>data).get(self.key_column))
        values = None if key is None else self.values_of(data)
        return None if values is None else self.reading_type(arrival, self.flow, key, values)

    cdef bint fill(self, Snapshot snapshot, dict data, bytes packed) except -1:
        """Give a snapshot the fields of some data that has its key, and is `packed` already."""
        if self.columns is None and len(packed) <= self.bytes_max and self.is_plain(data, self.key_column):
            snapshot.packed, snapshot.key_column = packed, self.packed_key_column
            return len(data) > 1
        values = self.values_of(data)
        if not values:
            return False
        snapshot.packed, snapshot.key_column = self.codec.pack(values), None
        return True

    cdef bint fill_from_packed(self, Snapshot snapshot, bytes packed) except -1:
        """`fill` without decoding the data, if its fields certainly have valid names and need no conversion."""
        if self.is_typed:
            return False
        if self.selection is None or not self.selection.find_values(packed):
            self.selection = self.selection_for(packed)
            if self.selection is None or not self.selection.find_values(packed):
                return False
        cdef Selection selection = self.selection
        cdef Py_ssize_t index
        for index in range(len(selection.fields)):
            if not self.is_simple(selection.value_of(index)):
                return False
        snapshot.packed, snapshot.key_column = selection.packed_fields(), None
        return len(snapshot.packed) <= self.bytes_max

    cdef Selection selection_for(self, bytes packed):
        """None unless the data has fields, all with names that `finish` has accepted."""
        cdef Span rest = span_of(packed), name, value
        cdef Py_ssize_t count
        cdef dict places = {}, fields
        if not take_count(&rest, MAP, &count):
            return None
        for index in range(count):
            if not (take_value(&rest, &name) and is_text(name) and take_value(&rest, &value)):
                return None
            places[decoded_text(name)] = index
        if self.columns is None:
            fields = {column: place for column, place in places.items() if column != self.key_column}
        else:
            fields = {field: places[column] for field, column in self.columns.items() if column in places}
        if not fields or not self.names.issuperset(fields):
            return None
        return Selection(self.codec, places, fields)

    cdef bint is_simple(self, Span value) noexcept:
        """`is_plain` for one packed value."""
        cdef unsigned char kind = value.data[0], code
        cdef const unsigned char* text
        cdef Time real
        if 0x80 <= kind < 0xA0 or 0xDC <= kind <= 0xDF or kind == 0xC8 or kind == 0xC9:  # containers, long extensions
            return False
        if kind == 0xD9:  # a text of 32 to 255 bytes
            return not may_be_reference(text_in(value))
        if kind == 0xCB:
            return take_time(&value, &real) and real.seconds == real.seconds
        if not (0xD4 <= kind <= 0xD8 or kind == 0xC7):
            return True
        text = value.data + (3 if kind == 0xC7 else 2)
        code = (text - 1)[0]
        if code == self.codec.decimal_code:
            return text[1 if text[0] == c"-" else 0] <= c"9"  # NaN and Infinity start with a letter
        return code < 32 and self.simple_codes >> code & 1

    cdef dict values_of(self, dict data):
        """None if they are not valid."""
        cdef dict values
        if self.columns is None:
            values = data.copy()
            del values[self.key_column]
        else:
            values = {name: data[column] for name, column in self.columns.items() if column in data}
        if not (self.is_plain(values, None) and self.fits(values)):
            if not self.finish(values):
                return None
            self.names = set(values)
        return values

    cdef bint is_plain(self, dict values, left_out) except -1:
        """Whether a record, apart from one name, certainly has valid names and needs no conversion."""
        if self.is_typed:
            return False
        for name, value in values.items():
            kind = type(value)
            if name not in self.names:
                if left_out is None or name != left_out:
                    return False
            elif kind is float:
                if value != value:
                    return False
            elif kind is Decimal:
                if not value.is_finite():
                    return False
            elif kind is str:
                if REFERENCE_BYTES_MIN <= len(<str>value) <= REFERENCE_BYTES_MAX and "large:1:" in <str>value:
                    return False
            elif not (kind is int or kind in SIMPLE):
                return False
        return True

    cdef bint fits(self, dict values) except -1:
        try:
            return len(self.codec.pack(values)) <= self.bytes_max
        except ValueError:
            return False


cdef inline bint may_be_reference(Span text) noexcept:
    """Whether a text looks like the reference to a large value, which no system may send."""
    if not REFERENCE_BYTES_MIN <= text.size <= REFERENCE_BYTES_MAX:
        return False
    return memcmp(text.data, b"large:1:", 8) == 0 or memcmp(text.data, b"pii:1:large:1:", 14) == 0


cdef object plain_key(part):
    """A key that is a small int or printable ASCII text, as text; otherwise None."""
    cdef int overflow
    if type(part) is int:
        PyLong_AsLongLongAndOverflow(part, &overflow)
        return None if overflow else str(part)
    if type(part) is str and 0 < len(<str>part) <= KEY_BYTES_MAX and PyUnicode_IS_ASCII(part) and part.isprintable():
        return part
    return None
