# The columns of a batch as array literals in SQL. The reference is `_array` in crdtsync.hub.connectors.postgres.rowsets.

from libc.string cimport memchr

cdef enum:
    DECIMAL_MAX = 20  # characters of a 64-bit integer, with its sign
    QUOTED_DATETIME_MAX = 29

cdef tuple AS_IN_JSON = (int, _datetime.date, _datetime.time, Datetime, UUID)  # their JSON needs no escape


cdef struct ArrayLiteral:
    Buffer text
    bint ordinary  # so far, every value could be written
    bint of_integers
    bint of_json
    bint nullable
    Py_ssize_t length_max  # -1: no limit


cdef inline void put_chars(Buffer* out, const char* text, Py_ssize_t size) noexcept:
    put_bytes(out, <const unsigned char*>text, size)


cdef inline int append_chars(Buffer* out, const char* text, Py_ssize_t size) except -1:
    reserve(out, size)
    put_chars(out, text, size)
    return 0


cdef int append_digits(Buffer* out, int64_t number) except -1:
    cdef char text[DECIMAL_MAX]
    cdef int start = DECIMAL_MAX
    cdef uint64_t rest = -<uint64_t>number if number < 0 else <uint64_t>number
    while rest or start == DECIMAL_MAX:
        start -= 1
        text[start] = <char>(48 + rest % 10)
        rest //= 10
    if number < 0:
        start -= 1
        text[start] = c"-"
    return append_chars(out, text + start, DECIMAL_MAX - start)


cdef inline bint needs_escape(const char* text, Py_ssize_t size, unsigned char also) noexcept:
    """Whether text has a character that JSON escapes, or `also`. Without an early exit, the loop is vectorized."""
    cdef unsigned char found = 0, byte
    cdef Py_ssize_t index
    for index in range(size):
        byte = text[index]
        found |= (byte < 32) | (byte == c'"') | (byte == c"\\") | (byte == also)
    return found


cdef bint append_text_element(Buffer* out, object value) except -1:
    """Escape text for the array, and that for the SQL string. Returns False for text that SQL cannot hold."""
    cdef Py_ssize_t size, index
    cdef const char* text = PyUnicode_AsUTF8AndSize(value, &size)
    cdef bint escapes = needs_escape(text, size, c"'")
    reserve(out, 2 + (4 * size if escapes else size))
    put_byte(out, c'"')
    if escapes:
        for index in range(size):
            if text[index] == 0:
                return False
            if text[index] == c"\\":
                put_chars(out, b"\\\\\\", 3)
            elif text[index] == c'"':
                put_chars(out, b"\\\\", 2)
            elif text[index] == c"'":
                put_byte(out, c"'")
            put_byte(out, text[index])
    else:
        put_chars(out, text, size)
    put_byte(out, c'"')
    return True


cdef bint append_datetime_element(Buffer* out, object moment) except -1:
    """Returns False, and writes nothing, for a time zone other than UTC."""
    cdef PyObject* zone = PyDateTime_DATE_GET_TZINFO(moment)
    cdef char* text
    if zone != <PyObject*>None and zone != <PyObject*>UTC:
        return False
    reserve(out, QUOTED_DATETIME_MAX)
    text = <char*>out.data + out.size
    put_chars(out, b'"0000-00-00T00:00:00', 20)
    set_digits(text + 1, 4, datetime_year(moment))
    set_digits(text + 6, 2, datetime_month(moment))
    set_digits(text + 9, 2, datetime_day(moment))
    set_digits(text + 12, 2, datetime_hour(moment))
    set_digits(text + 15, 2, datetime_minute(moment))
    set_digits(text + 18, 2, datetime_second(moment))
    if datetime_microsecond(moment):
        put_chars(out, b".000000", 7)
        set_digits(text + 21, 6, datetime_microsecond(moment))
    if zone == <PyObject*>UTC:
        put_byte(out, c"Z")
    put_byte(out, c'"')
    return True


cdef bint append_element(ArrayLiteral* array, object value, object dumps) except -1:
    """Returns False for a value that is left to the Python code."""
    cdef Buffer* out = &array.text
    cdef const char* text
    cdef Py_ssize_t size
    cdef int64_t number
    cdef int overflow
    cdef bytes encoded
    kind = type(value)
    if array.of_json and (kind is dict or kind is list):
        return append_text_element(out, (<bytes>dumps(value)).decode())
    if array.of_json and not (value is None and array.nullable):
        return False
    if kind is str:
        return not 0 <= array.length_max < len(<str>value) and append_text_element(out, value)
    if value is None:
        append_chars(out, b"null", 4)
        return True
    if array.length_max >= 0:
        return False
    if kind is int:
        number = PyLong_AsLongLongAndOverflow(value, &overflow)
        if not overflow:
            append_digits(out, number)
            return True
    elif value is True:
        append_chars(out, b"true", 4)
        return True
    elif value is False:
        append_chars(out, b"false", 5)
        return True
    elif kind is Datetime and append_datetime_element(out, value):
        return True
    elif kind is Decimal and not array.of_integers:
        digits = str(value)
        text = PyUnicode_AsUTF8AndSize(digits, &size)
        append_chars(out, text, size)
        return text[1 if text[0] == c"-" else 0] <= c"9"  # NaN and Infinity start with a letter
    if kind in AS_IN_JSON or (kind is float and not array.of_integers and isfinite(PyFloat_AS_DOUBLE(value))):
        encoded = dumps(value)
        append_chars(out, PyBytes_AS_STRING(encoded), PyBytes_GET_SIZE(encoded))
        return True
    return False


cdef str finished_literal(Buffer* out):
    """As psycopg2 quotes it: a string with a backslash reads alike whatever `standard_conforming_strings` is."""
    cdef Py_ssize_t start = 0 if memchr(out.data, c"\\", out.size) != NULL else 2
    append_chars(out, b"}'", 2)
    return PyUnicode_DecodeUTF8(<const char*>out.data + start, out.size - start, NULL)


def array_literals(list rows not None, tuple names not None, list columns not None, json_parser, dumps):
    """The literal of each column, without its cast, in one pass over the rows.

    A column that is left to the Python code gets an empty string. Returns None unless all rows have just these names.
    """
    cdef Py_ssize_t count = len(names), index
    cdef bint first = True
    cdef ArrayLiteral* array
    cdef ArrayLiteral* arrays = <ArrayLiteral*>PyMem_Realloc(NULL, count * sizeof(ArrayLiteral))
    if arrays == NULL:
        raise MemoryError
    for index in range(count):
        open_buffer(&arrays[index].text)
        put_chars(&arrays[index].text, b" E'{", 4)
    try:
        for index in range(count):
            column = columns[index]
            arrays[index].ordinary = column.scalar and not column.generated
            arrays[index].of_json, arrays[index].nullable = column.parser is json_parser, column.nullable
            arrays[index].of_integers = column.parser is int
            arrays[index].length_max = -1 if column.length_max is None else column.length_max
        for row in rows:
            if type(row) is not dict or len(<dict>row) != count:
                return None
            for index in range(count):
                value = (<dict>row).get(names[index], MISSING)
                if value is MISSING:
                    return None
                array = &arrays[index]
                if array.ordinary:
                    if not first:
                        append_chars(&array.text, b",", 1)
                    array.ordinary = append_element(array, value, dumps)
            first = False
        return [finished_literal(&arrays[index].text) if arrays[index].ordinary else "" for index in range(count)]
    finally:
        for index in range(count):
            close_buffer(&arrays[index].text)
        PyMem_Free(arrays)


def ok_results(indexes, list events not None, result_type):
    """`Result("ok", "", event)` for each index and its event."""
    cdef Maker results = maker_of(result_type)
    return {index: results.make(("ok", "", event)) for index, event in zip(indexes, events, strict=True)}


# -- The rows of a COPY. See `copy_text` in crdtsync.hub.connectors.postgres.copying.

cdef struct CopyColumn:
    bint of_json
    bint of_integers
    bint of_time_stamps
    bint of_arrays
    bint is_generated
    Py_ssize_t field  # its index in the rows of `CopyText.builder`


cdef int append_copy_text(Buffer* out, const char* text, Py_ssize_t size) except -1:
    cdef Py_ssize_t index
    cdef unsigned char byte
    if not needs_escape(text, size, 0):
        return append_chars(out, text, size)
    reserve(out, 2 * size)
    for index in range(size):
        byte = text[index]
        if byte == c"\\" or byte == c"\t" or byte == c"\n" or byte == c"\r":
            put_byte(out, c"\\")
            byte = c"t" if byte == c"\t" else c"n" if byte == c"\n" else c"r" if byte == c"\r" else byte
        put_byte(out, byte)
    return 0


cdef bint append_extension(Buffer* out, Span value, CopyColumn* column) except -1:
    """Returns False, and writes nothing, unless the value is an extension whose own text is right for the column."""
    cdef Py_ssize_t head = 3 if value.data[0] == 0xC7 else 2 if 0xD4 <= value.data[0] <= 0xD8 else 0
    cdef const char* text = <const char*>value.data + head
    cdef unsigned char code
    if not head:
        return False
    code = value.data[head - 1]
    if code == DECIMAL_CODE:
        if column.of_integers or text[1 if text[0] == c"-" else 0] > c"9":  # NaN and Infinity start with a letter
            return False
    elif not (code == DATE_CODE or code == UUID_CODE or (code == DATETIME_CODE and column.of_time_stamps)):
        return False
    append_chars(out, text, value.size - head)
    return True


@cython.final
cdef class CopyText:
    cdef Buffer out
    cdef Buffer cell  # the text of a document or an array, before it is escaped
    cdef CopyColumn* traits
    cdef list columns
    cdef tuple names
    cdef Py_ssize_t key_count  # the first names are the key's
    cdef object text_of, dumps
    cdef ItemBuilder builder  # of the last row
    cdef list fields  # the packed names of all fields of such a row

    def __cinit__(self, tuple names, Py_ssize_t key_count, list columns, json_parser, time_stamp_parser, text_of, dumps):
        open_buffer(&self.out)
        open_buffer(&self.cell)
        self.names, self.key_count, self.columns, self.text_of, self.dumps = names, key_count, columns, text_of, dumps
        self.traits = <CopyColumn*>PyMem_Realloc(NULL, len(columns) * sizeof(CopyColumn))
        if self.traits == NULL:
            raise MemoryError
        for index, column in enumerate(columns):
            parser = None if column is None else column.parser
            of_arrays = column is not None and column.is_plain_array
            self.traits[index] = CopyColumn(
                parser is json_parser, parser is int, parser == time_stamp_parser, of_arrays, column is None, 0
            )

    def __dealloc__(self):
        close_buffer(&self.out)
        close_buffer(&self.cell)
        PyMem_Free(self.traits)

    cdef int append_value(self, object value, Py_ssize_t place) except -1:
        cdef CopyColumn* column = &self.traits[place]
        cdef const char* text
        cdef Py_ssize_t size
        cdef int64_t number
        cdef int overflow
        cdef bytes encoded
        kind = type(value)
        if kind is int:
            number = PyLong_AsLongLongAndOverflow(value, &overflow)
            if not overflow:
                return append_digits(&self.out, number)
        if column.of_json:
            is_dumped = kind is dict or kind is list
        else:
            is_dumped = kind is bool or (kind is float and not column.of_integers and isfinite(PyFloat_AS_DOUBLE(value)))
        if is_dumped:
            encoded = self.dumps(value)
            return append_copy_text(&self.out, PyBytes_AS_STRING(encoded), PyBytes_GET_SIZE(encoded))
        if not column.of_json and (kind is UUID or (kind is Decimal and not column.of_integers)):
            value = str(value)
        elif kind is Datetime and column.of_time_stamps:
            value = value.isoformat()
        elif column.of_json or not (kind is str or value is None):
            value = self.text_of(value, self.columns[place])
        if value is None:
            return append_chars(&self.out, b"\\N", 2)
        text = PyUnicode_AsUTF8AndSize(value, &size)
        return append_copy_text(&self.out, text, size)

    cdef int append_packed(self, Row row, Span value, Py_ssize_t place) except -1:
        cdef Span text
        cdef int64_t number
        if not self.traits[place].of_json:
            if is_text(value):
                text = text_in(value)
                return append_copy_text(&self.out, <const char*>text.data, text.size)
            if append_extension(&self.out, value, &self.traits[place]):
                return 0
            if self.traits[place].of_arrays and self.find_array_text(value):
                return append_copy_text(&self.out, <const char*>self.cell.data, self.cell.size)
        elif self.find_json_source(value):
            return append_copy_text(&self.out, <const char*>self.cell.data, self.cell.size)
        text = value
        if take_integer(&text, &number):
            return append_digits(&self.out, number)
        return self.append_value(row.decoded(value), place)

    cdef bint find_json_source(self, Span value) except -1:
        """Put the text of an ordinary document into `cell`."""
        cdef unsigned char code
        cdef Span payload
        self.cell.size = 0
        if find_extension(value, &code, &payload):
            return code == JSON_TEXT_CODE and put_json_source(&self.cell, payload)
        return value.data[0] & 0xE0 == MAP and put_as_json(&self.cell, &value, 0)  # a short dict or list

    cdef bint find_array_text(self, Span rest) except -1:
        """Put `values.array_text` of a list into `cell`, if it has only ordinary texts and whole numbers."""
        cdef Buffer* out = &self.cell
        cdef Py_ssize_t count, index
        cdef int64_t number
        cdef Span item
        if not take_count(&rest, ARRAY, &count):
            return False
        out.size = 0
        append_chars(out, b"{", 1)
        for index in range(count):
            if not take_value(&rest, &item):
                return False
            append_chars(out, b",", index > 0)
            if is_text(item):
                if not put_json_string(out, text_in(item)):
                    return False
            elif take_integer(&item, &number):
                append_chars(out, b'"', 1)
                append_digits(out, number)
                append_chars(out, b'"', 1)
            else:
                return False
        append_chars(out, b"}", 1)
        return True

    cdef bint has_known_fields(self, ItemBuilder builder, Row row) except -1:
        cdef Py_ssize_t index
        if builder is not self.builder or row.field_count != len(self.fields):
            return False
        for index in range(row.field_count):
            if not equal_bytes(row.fields[index].name, span_at(self.fields, index)):
                return False
        return True

    cdef bint find_fields(self, ItemBuilder builder, Row row) except -1:
        """Returns False unless the row has just the names."""
        cdef Py_ssize_t index
        cdef Span name
        cdef dict found = {builder.column_of(row.name_of(index)): index for index in range(row.field_count)}
        found.pop(None, None)
        if builder.key_columns != self.names[: self.key_count] or set(found) != set(self.names[self.key_count :]):
            return False
        self.builder, self.fields = builder, []
        for index in range(self.key_count, len(self.names)):
            self.traits[index].field = found[self.names[index]]
        for index in range(row.field_count):
            name = row.fields[index].name
            self.fields.append(PyBytes_FromStringAndSize(<const char*>name.data, name.size))
        return True

    cdef bint append_stored(self, ItemBuilder builder, Row row, Span key) except -1:
        cdef Py_ssize_t place
        cdef list parts = None if self.key_count == 1 and not self.traits[0].of_json else builder.key_parts(decoded_utf8(key))
        if not (self.has_known_fields(builder, row) or self.find_fields(builder, row)):
            return False
        for place in range(len(self.names)):
            if self.traits[place].is_generated:
                continue
            if place >= self.key_count:
                self.append_packed(row, row.fields[self.traits[place].field].value, place)
            elif parts is None:
                append_copy_text(&self.out, <const char*>key.data, key.size)
            else:
                self.append_value(parts[place], place)
            append_chars(&self.out, b"\t", 1)
        return True

    cdef bint append_decoded(self, key_data, data) except -1:
        cdef Py_ssize_t place
        if len(data) != len(self.names) - self.key_count:
            return False
        for place in range(len(self.names)):
            value = (key_data if place < self.key_count else data).get(self.names[place], MISSING)
            if value is MISSING:
                return False
            if self.columns[place] is not None:
                self.append_value(value, place)
                append_chars(&self.out, b"\t", 1)
        return True

    cdef bint append_write(self, write) except -1:
        cdef StoredRecord record
        cdef Span key
        data = slot_of(write, WRITE_DATA)
        if type(data) is not StoredRecord:
            return self.append_decoded(write.key_data, write.data)
        record = <StoredRecord>data
        key.data = <const unsigned char*>PyUnicode_AsUTF8AndSize(record.key, &key.size)
        return self.append_stored(record.builder, record.read(), key)

    def of(self, writes):
        cdef NewRows new = writes if is_unread(writes) else None
        cdef Py_ssize_t index
        for index in range(len(writes)):
            if new is None:
                if not self.append_write(writes[index]):
                    return None
            elif not self.append_stored(new.builder, new.read(index), new.rows[index].key):
                return None
            self.out.data[self.out.size - 1] = c"\n"  # in place of the last tab: some column is always written
        return taken(&self.out)
