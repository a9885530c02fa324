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
            arrays[index].ordinary = column.scalar and not column.generated and column.parser is not json_parser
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
