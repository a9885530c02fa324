# The map stage for a flow whose key and fields are plain columns. The reference is `FlowMapping.read`.

cdef enum:
    KEY_BYTES_MAX = 180
    REFERENCE_BYTES_MIN = 50  # of `pieces.Reference.text`
    REFERENCE_BYTES_MAX = 64
    PLAIN_DEPTH_MAX = 20  # below `json_null.DEPTH_MAX`

cdef enum FieldType:
    UNTYPED, AS_STRING, AS_INTEGER, AS_FLOAT, AS_DECIMAL, AS_BOOLEAN, AS_DATE, AS_NUMBER, AS_OTHER


cdef frozenset SIMPLE = frozenset({type(None), bool, bytes, Datetime, _datetime.date, UUID})
cdef dict FIELD_TYPES = {
    "string": AS_STRING, "integer": AS_INTEGER, "float": AS_FLOAT, "decimal": AS_DECIMAL, "boolean": AS_BOOLEAN,
    "date": AS_DATE, "sum": AS_NUMBER,
}


cdef struct Choice:
    Py_ssize_t column  # its index
    FieldType type


@cython.final
@cython.internal
cdef class Selection:
    """Picks a flow's fields from packed data that has certain columns. `fields` has the index of each one's column."""

    cdef list columns, fields  # their names, packed
    cdef list names  # of the fields
    cdef Choice* choices  # for each field
    cdef Span* values  # of the columns, in the data that was last searched

    def __cinit__(self, Codec codec not None, columns, dict fields not None, dict types not None):
        self.columns, self.fields = [codec.pack(name) for name in columns], [codec.pack(name) for name in fields]
        self.names = list(fields)
        self.values = <Span*>PyMem_Realloc(NULL, len(self.columns) * sizeof(Span))
        self.choices = <Choice*>PyMem_Realloc(NULL, len(fields) * sizeof(Choice))
        if self.values == NULL or self.choices == NULL:
            raise MemoryError
        for index, (name, column) in enumerate(fields.items()):
            self.choices[index] = Choice(column, FIELD_TYPES.get(types[name], AS_OTHER) if name in types else UNTYPED)

    def __dealloc__(self):
        PyMem_Free(self.values)
        PyMem_Free(self.choices)

    cdef bint find_values(self, bytes packed) except -1:
        """Returns false if the data has other columns. Keep it alive while its values are used."""
        cdef Span rest = span_of(packed), name
        cdef Py_ssize_t count, index
        if not take_count(&rest, MAP, &count) or count != len(self.columns):
            return False
        for index in range(count):
            if not (take_value(&rest, &name) and take_value(&rest, &self.values[index])):
                return False
            if not equal_bytes(name, span_at(self.columns, index)):
                return False
        return True


@cython.final
cdef class ColumnReader:
    """`columns` has the column of each field, or is None for all but the key's. `types` has those of the typed fields.

    What it cannot do itself it asks of `mapping`, a `FlowMapping`.
    """

    cdef Codec codec
    cdef object mapping, flow, unpack, reading_type
    cdef tuple key_columns
    cdef list packed_key_columns
    cdef dict columns, types
    cdef Py_ssize_t bytes_max
    cdef set names  # of the last record that the mapping accepted
    cdef Selection selection  # for the columns of the last packed event, if its fields have valid names
    cdef unsigned char date_code, uuid_code

    def __cinit__(self, Codec codec not None, unpack, mapping, tuple key_columns not None, dict columns,
                  dict types not None, Py_ssize_t bytes_max, reading_type):
        self.codec, self.unpack, self.mapping, self.flow = codec, unpack, mapping, mapping.flow
        self.key_columns, self.columns, self.types = key_columns, columns, types
        self.bytes_max, self.reading_type, self.names = bytes_max, reading_type, set()
        self.packed_key_columns = [codec.pack(name) for name in key_columns]
        self.date_code, self.uuid_code = codec.codes[_datetime.date], codec.codes[UUID]

    def read(self, arrival):
        """Return the reading of an ordinary change, or None."""
        event = arrival.event
        data = event.data
        if type(data) is not dict or arrival.duplicate or event.deleted or event.erase or event.error or event.previous:
            return None
        key = self.key_of(data)
        values = None if key is None else self.values_of(data)
        return None if values is None else self.reading_type(arrival, self.flow, key, values)

    # -- keys

    cdef object key_of(self, dict data):
        """None if it has no valid key."""
        key = plain_key(data.get(self.key_columns[0])) if len(self.key_columns) == 1 else None
        return self.mapping.valid_key(data) if key is None else key

    cdef object key_of_packed(self, bytes packed):
        """`key_of`, which decodes at most the key's columns."""
        cdef Span value
        cdef bint is_composite = len(self.key_columns) > 1
        if not is_composite and find_value(packed, self.packed_key_columns[0], &value):
            key = self.key_part(value)
            if key is not None and len(<str>key) <= KEY_BYTES_MAX:
                return key
        cdef list parts = []
        cdef dict data = {}
        for name in self.packed_key_columns if is_composite else ():
            part = self.key_part(value) if find_value(packed, name, &value) else None
            if part is None or "/" in <str>part or "%" in <str>part:
                break
            parts.append(part)
        if len(parts) == len(self.key_columns) and len(key := "/".join(parts)) <= KEY_BYTES_MAX:
            return key
        for column, name in zip(self.key_columns, self.packed_key_columns):
            if find_value(packed, name, &value):
                data[column] = self.unpack(bytes_of(value))
        return self.mapping.valid_key(data)

    cdef str key_part(self, Span value):
        """`spelling.key_text` of an int that is not negative, a UUID, a date or printable ASCII; otherwise None."""
        cdef Span text
        cdef int64_t number
        cdef unsigned char code
        cdef Py_ssize_t index
        if is_text(value):
            text = text_in(value)
        elif find_extension(value, &code, &text):
            if code != self.uuid_code and code != self.date_code:
                return None
        else:
            return f"{<long long>number:d}" if take_integer(&value, &number) else None
        for index in range(text.size):
            if not c" " <= text.data[index] <= c"~":
                return None
        return PyUnicode_DecodeASCII(<const char*>text.data, text.size, NULL) if text.size else None

    # -- packed fields

    cdef bytes packed_fields(self, bytes packed):
        """The fields of some data that has its key. None if they are not valid, or too large for one row.

        A value is decoded only if it may need a conversion.
        """
        if self.selection is None or not self.selection.find_values(packed):
            self.selection = self.selection_for(packed)
            if self.selection is None or not self.selection.find_values(packed):
                return None
        cdef Selection selection = self.selection
        cdef Py_ssize_t index
        cdef Span value
        cdef Buffer out
        open_buffer(&out)
        try:
            put_container(&out, MAP, len(selection.fields))
            for index in range(len(selection.fields)):
                put_span(&out, span_at(selection.fields, index))
                value = selection.values[selection.choices[index].column]
                if self.is_final(value, selection.choices[index].type):
                    put_span(&out, value)
                elif not self.put_converted(&out, selection.names[index], value):
                    return None
            return taken(&out) if out.size <= self.bytes_max else None
        finally:
            close_buffer(&out)

    cdef Selection selection_for(self, bytes packed):
        """None unless the data is a dict whose fields have valid names."""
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
            fields = {column: place for column, place in places.items() if column not in self.key_columns}
        else:
            fields = {field: places[column] for field, column in self.columns.items() if column in places}
        if not self.mapping.finishes(dict.fromkeys(fields)):
            return None
        return Selection(self.codec, places, fields, self.types)

    cdef bint put_converted(self, Buffer* out, name, Span value) except -1:
        """Returns false if the value is not valid."""
        cdef dict values = {name: self.unpack(bytes_of(value))}
        if not self.mapping.finishes(values):
            return False
        self.codec.put_value(out, values[name], 1)
        return True

    cdef bint is_final(self, Span value, FieldType type) noexcept:
        """Whether a value is certainly valid, and stays as it is in a field of this type."""
        cdef unsigned char kind = value.data[0], code
        cdef Span text
        cdef Time real
        if kind == NIL:
            return type != AS_OTHER
        if is_text(value):
            return (type == UNTYPED or type == AS_STRING) and not may_be_reference(text_in(value))
        if type == UNTYPED:
            return self.take_plain(&value, 0)
        if type == AS_NUMBER:
            return self.is_final(value, AS_INTEGER) or self.is_final(value, AS_DECIMAL) or self.is_final(value, AS_FLOAT)
        if type == AS_DECIMAL or type == AS_DATE:
            if not find_extension(value, &code, &text):
                return False
            return code == self.date_code if type == AS_DATE else code == self.codec.decimal_code and is_number(text)
        if type == AS_INTEGER:
            return kind < 0x80 or kind >= 0xE0 or 0xCC <= kind <= 0xD3
        if type == AS_FLOAT:
            return kind == 0xCB and take_time(&value, &real) and isfinite(real.seconds)
        return type == AS_BOOLEAN and (kind == 0xC2 or kind == 0xC3)

    cdef bint take_plain(self, Span* rest, int depth) noexcept:
        """Pass over a value. Returns false unless `values.plain` certainly leaves it as it is."""
        cdef unsigned char kind, code
        cdef bint is_map
        cdef Py_ssize_t count
        cdef Span value, text
        cdef Time real
        if not rest.size:
            return False
        kind = rest.data[0]
        if 0x80 <= kind < 0xA0 or 0xDC <= kind <= 0xDF:
            is_map = kind < 0x90 or kind >= 0xDE
            if depth >= PLAIN_DEPTH_MAX or not take_count(rest, MAP if is_map else ARRAY, &count):
                return False
            for _ in range(count):
                if (is_map and not (take_value(rest, &value) and is_text(value))) or not self.take_plain(rest, depth + 1):
                    return False
            return True
        if not take_value(rest, &value):
            return False
        if kind == 0xCB:
            return take_time(&value, &real) and real.seconds == real.seconds
        if find_extension(value, &code, &text):
            return code != self.codec.decimal_code or is_number(text)
        return True

    # -- decoded fields

    cdef dict values_of(self, dict data):
        """None if they are not valid."""
        cdef dict values
        if self.columns is None:
            values = data.copy()
            for name in self.key_columns:
                values.pop(name, None)
        else:
            values = {name: data[column] for name, column in self.columns.items() if column in data}
        if not (self.is_plain(values) and self.fits(values)):
            if not self.mapping.finishes(values):
                return None
            self.names = set(values)
        return values

    cdef bint is_plain(self, dict values) except -1:
        """Whether a record certainly has valid names and needs no conversion."""
        if self.types:
            return False
        for name, value in values.items():
            kind = type(value)
            if name not in self.names:
                return False
            if kind is float:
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


cdef inline bytes bytes_of(Span value):
    return PyBytes_FromStringAndSize(<const char*>value.data, value.size)


cdef bint find_value(bytes packed, bytes packed_name, Span* value) noexcept:
    """Find the value under a name in a packed dict."""
    cdef Span rest = span_of(packed), name
    cdef Py_ssize_t count
    if take_count(&rest, MAP, &count):
        while take_value(&rest, &name) and take_value(&rest, value):
            if equal_bytes(name, span_of(packed_name)):
                return True
    return False


cdef inline bint find_extension(Span value, unsigned char* code, Span* text) noexcept:
    """The code and the text of a value of an extension type. Returns false for any other value."""
    cdef unsigned char kind = value.data[0]
    cdef Py_ssize_t head = 2
    if 0xC7 <= kind <= 0xC9:
        head += 1 << (kind - 0xC7)
    elif not 0xD4 <= kind <= 0xD8:
        return False
    code[0], text[0] = value.data[head - 1], Span(value.data + head, value.size - head)
    return True


cdef inline bint is_number(Span text) noexcept:
    """Whether the text of a decimal is that of a finite one. NaN and Infinity start with a letter."""
    cdef Py_ssize_t first = text.size > 0 and text.data[0] == c"-"
    return first < text.size and c"0" <= text.data[first] <= c"9"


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
