# MessagePack for hub/kit/codec.py. Digests of these bytes are stored, so they must equal those of the msgpack package.

cdef enum:
    NESTING_MAX = 1024  # as in the msgpack package
    HEAD_MAX = 9  # bytes of a type and a length or number
    DATETIME_MAX = 32  # characters of a datetime in UTC with microseconds


cdef inline void put_head(Buffer* out, unsigned char kind, uint64_t number, int width) noexcept:
    """Write a type, and the low `width` bytes of a number in big-endian order."""
    cdef int index
    put_byte(out, kind)
    for index in range(width - 1, -1, -1):
        put_byte(out, <unsigned char>(number >> (8 * index)))


cdef inline void put_integer(Buffer* out, int64_t number) noexcept:
    if -32 <= number < 128:
        put_byte(out, <unsigned char>number)
    elif number > 0:
        if number <= 0xFF:
            put_head(out, 0xCC, number, 1)
        elif number <= 0xFFFF:
            put_head(out, 0xCD, number, 2)
        elif number >> 32 == 0:
            put_head(out, 0xCE, number, 4)
        else:
            put_head(out, 0xCF, number, 8)
    elif number >= -0x80:
        put_head(out, 0xD0, number, 1)
    elif number >= -0x8000:
        put_head(out, 0xD1, number, 2)
    elif number >> 31 == -1:
        put_head(out, 0xD2, number, 4)
    else:
        put_head(out, 0xD3, number, 8)


cdef inline int put_wide_length(Buffer* out, unsigned char kind, Py_ssize_t length) except -1:
    """Write a length of 16 bits as the type `kind`, or one of 32 bits as the next type."""
    if length <= 0xFFFF:
        put_head(out, kind, length, 2)
    elif <uint64_t>length >> 32 == 0:
        put_head(out, kind + 1, length, 4)
    else:
        raise ValueError("The value is too large to store")
    return 0


cdef inline int put_count(Buffer* out, unsigned char short_kind, unsigned char wide_kind, Py_ssize_t count) except -1:
    """Write the head of an array or a map."""
    if count < 16:
        put_byte(out, short_kind | count)
        return 0
    return put_wide_length(out, wide_kind, count)


cdef inline int put_sized(Buffer* out, unsigned char kind, Py_ssize_t length) except -1:
    """Write a length of 8 bits as the type `kind`, or a longer one as one of the next two types."""
    if length <= 0xFF:
        put_head(out, kind, length, 1)
        return 0
    return put_wide_length(out, kind + 1, length)


cdef inline int put_text(Buffer* out, object text) except -1:
    cdef Py_ssize_t size
    cdef const char* data = PyUnicode_AsUTF8AndSize(text, &size)
    return put_utf8(out, data, size)


cdef inline int put_utf8(Buffer* out, const char* data, Py_ssize_t size) except -1:
    reserve(out, HEAD_MAX + size)
    if size < 32:
        put_byte(out, 0xA0 | size)
    else:
        put_sized(out, 0xD9, size)
    put_bytes(out, <const unsigned char*>data, size)
    return 0


cdef int put_extension(Buffer* out, unsigned char code, const char* data, Py_ssize_t size) except -1:
    reserve(out, HEAD_MAX + size)
    if size == 1:
        put_byte(out, 0xD4)
    elif size == 2:
        put_byte(out, 0xD5)
    elif size == 4:
        put_byte(out, 0xD6)
    elif size == 8:
        put_byte(out, 0xD7)
    elif size == 16:
        put_byte(out, 0xD8)
    else:
        put_sized(out, 0xC7, size)
    put_byte(out, code)
    put_bytes(out, <const unsigned char*>data, size)
    return 0


cdef inline int put_extension_text(Buffer* out, unsigned char code, object text) except -1:
    cdef Py_ssize_t size
    cdef const char* data = PyUnicode_AsUTF8AndSize(text, &size)
    return put_extension(out, code, data, size)


cdef inline void set_digits(char* text, int width, unsigned int number) noexcept:
    cdef int index
    for index in range(width - 1, -1, -1):
        text[index] = <char>(48 + number % 10)
        number //= 10


cdef int put_datetime(Buffer* out, unsigned char code, object moment) except -1:
    """Write the text of `datetime.isoformat`, which itself takes several times as long."""
    cdef PyObject* zone = PyDateTime_DATE_GET_TZINFO(moment)
    cdef char text[DATETIME_MAX]
    cdef Py_ssize_t size = 19
    if zone != <PyObject*>None and zone != <PyObject*>UTC:
        return put_extension_text(out, code, moment.isoformat())
    memcpy(text, b"0000-00-00T00:00:00.", 20)
    set_digits(text, 4, datetime_year(moment))
    set_digits(text + 5, 2, datetime_month(moment))
    set_digits(text + 8, 2, datetime_day(moment))
    set_digits(text + 11, 2, datetime_hour(moment))
    set_digits(text + 14, 2, datetime_minute(moment))
    set_digits(text + 17, 2, datetime_second(moment))
    if datetime_microsecond(moment):
        set_digits(text + 20, 6, datetime_microsecond(moment))
        size = 26
    if zone == <PyObject*>UTC:
        memcpy(text + size, b"+00:00", 6)
        size += 6
    return put_extension(out, code, text, size)


@cython.final
cdef class Codec:
    """`pack` and `ext_hook` of crdtsync.hub.kit.codec, for its table of extensions.

    `reference` packs the values that are rare, such as those of subclasses, and raises for those that cannot be stored.
    """

    cdef object reference
    cdef dict codes
    cdef list formatters, parsers
    cdef unsigned char decimal_code, datetime_code

    def __cinit__(self, extensions, reference):
        self.reference = reference
        self.codes = {extension[0]: code for code, extension in enumerate(extensions)}
        self.formatters = [extension[1] for extension in extensions]
        self.parsers = [extension[2] for extension in extensions]
        self.parsers[self.codes[UUID]] = parse_uuid
        self.decimal_code = self.codes[Decimal]
        self.datetime_code = self.codes[Datetime]

    cpdef bytes pack(self, value):
        cdef Buffer out
        open_buffer(&out)
        try:
            self.put_value(&out, value, 0)
            return taken(&out)
        finally:
            close_buffer(&out)

    def ext_hook(self, Py_ssize_t code, payload):
        cdef Py_buffer view
        if not 0 <= code < len(self.parsers):
            raise ValueError(f"The row has a value of the unknown extension type {code}")
        PyObject_GetBuffer(payload, &view, PyBUF_SIMPLE)
        try:
            text = PyUnicode_DecodeASCII(<const char*>view.buf, view.len, NULL)
        finally:
            PyBuffer_Release(&view)
        return self.parsers[code](text)

    cdef int put_value(self, Buffer* out, object value, int depth) except -1:
        cdef int overflow
        cdef int64_t number
        cdef double real
        cdef uint64_t bits
        if depth > NESTING_MAX:
            raise ValueError("recursion limit exceeded.")
        if isinstance(value, str):
            return put_text(out, value)
        reserve(out, HEAD_MAX)
        if value is None:
            put_byte(out, 0xC0)
        elif value is False:
            put_byte(out, 0xC2)
        elif value is True:
            put_byte(out, 0xC3)
        elif type(value) is int:
            number = PyLong_AsLongLongAndOverflow(value, &overflow)
            if overflow:
                return self.put_rare(out, value)
            put_integer(out, number)
        elif isinstance(value, float):
            real = PyFloat_AS_DOUBLE(value)
            memcpy(&bits, &real, 8)
            put_head(out, 0xCB, bits, 8)
        elif type(value) is dict:
            self.put_map(out, <dict>value, depth + 1)
        elif type(value) is list:
            self.put_list(out, <list>value, depth + 1)
        elif type(value) is tuple:
            self.put_tuple(out, <tuple>value, depth + 1)
        elif type(value) is bytes:
            put_sized(out, 0xC4, PyBytes_GET_SIZE(value))
            reserve(out, PyBytes_GET_SIZE(value))
            put_bytes(out, <const unsigned char*>PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        elif type(value) is Decimal:
            put_extension_text(out, self.decimal_code, str(value))
        elif type(value) is Datetime:
            put_datetime(out, self.datetime_code, value)
        elif PyObject_TypeCheck(value, <PyTypeObject*>Struct):
            fields = <tuple>astuple(value)
            if fields and fields[len(fields) - 1] is UNSET:
                fields = fields[:len(fields) - 1]
            self.put_tuple(out, fields, depth + 1)
        elif (code := self.codes.get(type(value))) is not None:
            put_extension_text(out, code, self.formatters[code](value))
        else:
            self.put_rare(out, value)
        return 0

    cdef int put_map(self, Buffer* out, dict items, int depth) except -1:
        put_count(out, 0x80, 0xDE, len(items))
        for key, value in items.items():
            self.put_value(out, key, depth)
            self.put_value(out, value, depth)
        return 0

    cdef int put_list(self, Buffer* out, list items, int depth) except -1:
        put_count(out, 0x90, 0xDC, len(items))
        for item in items:
            self.put_value(out, item, depth)
        return 0

    cdef int put_tuple(self, Buffer* out, tuple items, int depth) except -1:
        put_count(out, 0x90, 0xDC, len(items))
        for item in items:
            self.put_value(out, item, depth)
        return 0

    cdef int put_rare(self, Buffer* out, object value) except -1:
        cdef bytes packed = self.reference(value)
        reserve(out, len(packed))
        put_bytes(out, <const unsigned char*>PyBytes_AS_STRING(packed), len(packed))
        return 0
